//! Which sorted sets hold a queue's delayed tasks. Go knows only the one that the group shares.
//!
//! The *registry* lists the group's queues, and which of them are a runner's *main* queue.

use crate::runner::model::DelayedMessage;
use crate::runner::store::{DelayedSet, QueueStore, Registry};

/// The set for a new task without headers: the shared one if that is safe, so that a Go leader moves it too.
///
/// A Go leader moves the whole shared set to its own stream, so only the group's single main queue may use that. While no
/// runner is registered, the client's main queue is taken for it; `is_clients_main` says whether `store` is that queue.
pub(crate) fn set_for_plain_tasks(
    store: &QueueStore,
    registry: &Registry,
    is_clients_main: bool,
) -> DelayedSet {
    let is_shared = match registry.main_queues()[..] {
        [] => is_clients_main && store.suits_go() && uses_shared_set(store, registry),
        [only] => only == &*store.name,
        _ => false,
    };
    if is_shared { DelayedSet::Shared } else { DelayedSet::Own }
}

/// The keys that hold this queue's delayed tasks.
pub(in crate::runner::store) fn delayed_keys(store: &QueueStore, registry: &Registry) -> Vec<String> {
    let sets = DelayedSet::ALL.into_iter();
    let used = sets.filter(|set| *set != DelayedSet::Shared || uses_shared_set(store, registry));
    used.map(|set| store.keys.delayed_set(set)).collect()
}

/// Whether a member of the group's shared set names another queue.
pub(in crate::runner::store) fn is_for_other_queue(store: &QueueStore, member: &[u8]) -> bool {
    DelayedMessage::parse(member).is_ok_and(|message| !message.belongs_to(&store.name))
}

/// Whether the shared set can have tasks for this queue: it has been a runner's main queue or, if none has, it could be.
fn uses_shared_set(store: &QueueStore, registry: &Registry) -> bool {
    let main_queues = registry.past_main_queues();
    if main_queues.is_empty() {
        let is_only_queue = registry.names().all(|name| name == &*store.name);
        return store.suits_go() || is_only_queue;
    }
    main_queues.contains(&&*store.name)
}
