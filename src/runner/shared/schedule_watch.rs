//! Logs that Redis has lost stored schedules, which no instance can restore by itself.
//!
//! The leader adds each queue in which it finds some. The instance's upkeep checks them from then on, since a loss of data also
//! ends the term, and the next leader may never have seen them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::{Instant, locked, log};
use crate::runner::store::{BoundedConnection, QueueStore, Session, StoredProbe};

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The limit of a call, and the time after which a check begins no further queue. A node that hangs must not hold up other chores.
const CHECK_LIMIT: Duration = Duration::from_secs(1);

/// The queues in which this instance has seen stored schedules, by name. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct ScheduleWatch(Arc<Mutex<HashMap<Arc<str>, WatchedQueue>>>);

#[derive(Clone)]
struct WatchedQueue {
    store: Arc<QueueStore>,
    term_key: String,
    last: StoredProbe,
    checked_at: Instant,
}

impl ScheduleWatch {
    /// Starts to watch this session's queue, unless it does so already.
    pub(crate) fn add(&self, session: &mut Session<'_>, term_key: &str) {
        let store = session.store;
        let is_watched = locked(&self.0).contains_key(&store.name);
        if !is_watched && let Ok(store) = store.sibling(&store.options) {
            let queue = WatchedQueue {
                store: Arc::new(store),
                term_key: term_key.to_owned(),
                last: StoredProbe::default(),
                checked_at: Instant::now(),
            };
            self.check(session, queue);
        }
    }

    /// Checks the queues in turn. Returns when to run again.
    pub(crate) fn run(&self, connection: &mut BoundedConnection) -> Instant {
        let began = Instant::now();
        let mut queues = Vec::from_iter(locked(&self.0).values().cloned());
        queues.sort_by_key(|queue| queue.checked_at);
        for queue in queues.into_iter().take_while(|_| began.elapsed() < CHECK_LIMIT) {
            let store = Arc::clone(&queue.store);
            self.check(&mut store.session(connection), queue);
        }
        Instant::now() + CHECK_EVERY
    }

    fn check(&self, session: &mut Session<'_>, mut queue: WatchedQueue) {
        match session.schedules().probe_stored(&queue.term_key, &queue.last, CHECK_LIMIT) {
            Ok(probe) => {
                queue.log_change(&probe);
                if probe.sample.is_none() && probe.damaged_key.is_none() {
                    locked(&self.0).remove(&queue.store.name);
                    return;
                }
                queue.last = probe;
            }
            // The leader reports keys that it cannot read.
            Err(error) => log::debug!("{error}"),
        }
        queue.checked_at = Instant::now();
        locked(&self.0).insert(Arc::clone(&queue.store.name), queue);
    }
}

impl WatchedQueue {
    fn log_change(&self, probe: &StoredProbe) {
        let group = &self.store.keys.group;
        let queue = &self.store.name;
        if probe.shows_loss_since(&self.last) {
            log::warn!(
                "group {group:?}: the stored schedules of queue {queue:?} are gone; unless they were removed or moved, \
                 Redis has lost its data, so set them again, and turn on persistence"
            );
        } else if let (Some(key), None) = (&probe.damaged_key, &self.last.damaged_key) {
            log::warn!(
                "group {group:?}: the stored schedules of queue {queue:?} are damaged: {key:?} was evicted or deleted; \
                 set them all again, and use `maxmemory-policy noeviction`"
            );
        }
    }
}
