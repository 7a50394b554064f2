//! The threads of an elector. A thread can find out which elector it belongs to, and what it does for it.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::{JoinableThread, defer_on_this_thread, process_id};
use crate::election::model::Error;

thread_local! {
    static CURRENT: Cell<Option<(ElectorId, ThreadRole)>> = const { Cell::new(None) };
}

/// Which elector a thread belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ElectorId {
    number: u64,
    /// The process that has its threads.
    process: u32,
}

/// What a thread does for its elector. It says which calls of the elector would wait for the thread itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ThreadRole {
    /// The driver, and the threads that talk to the store. They must not wait for the election to go on.
    Engine,
    /// Runs leader work or a spawned job. It must not wait for the work to return.
    LeaderWork,
    /// Calls `on_promote` and `on_demote`. It must not wait for a callback to return.
    Callback,
    /// Calls `on_error` and `on_new_leader`. It must not wait for those.
    Reports,
}

impl ElectorId {
    /// A new id.
    pub(crate) fn new() -> Self {
        static LAST: AtomicU64 = AtomicU64::new(0);
        Self { number: LAST.fetch_add(1, Ordering::Relaxed), process: process_id() }
    }

    /// Fails in the child of a fork, where any wait for the elector's threads would never end.
    pub(crate) fn check_process(self) -> Result<(), Error> {
        if self.process == process_id() { Ok(()) } else { Err(Error::forked()) }
    }

    /// The calling thread's role, if the thread belongs to this elector.
    pub(crate) fn role_of_caller(self) -> Option<ThreadRole> {
        let (owner, role) = CURRENT.get()?;
        (owner == self).then_some(role)
    }

    /// Runs `body` with the calling thread in this role. If `body` calls `stop()` or `step_down()`, they read the role
    /// with [`role_of_caller`](Self::role_of_caller), so that the thread never waits for itself.
    ///
    /// The user's logger and async wakers may block, so their calls are passed to other threads while `body` runs.
    pub(crate) fn run_as<T>(self, role: ThreadRole, body: impl FnOnce() -> T) -> T {
        /// Restores the thread's role, also when `body` panics.
        struct Restore(Option<(ElectorId, ThreadRole)>);
        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0);
            }
        }

        let _restore = Restore(CURRENT.replace(Some((self, role))));
        let _defer_logs_and_wakers = defer_on_this_thread();
        body()
    }
}

/// A thread of an elector.
#[derive(Debug)]
pub(crate) struct Thread {
    pub(crate) role: ThreadRole,
    pub(crate) joinable: JoinableThread,
}

impl Thread {
    /// Starts a thread that belongs to the elector `owner`, and runs `body` in this role.
    pub(crate) fn spawn(
        owner: ElectorId,
        role: ThreadRole,
        name: &str,
        body: impl FnOnce() + Send + 'static,
    ) -> Result<Self, Error> {
        let spawned = JoinableThread::spawn(name, move || owner.run_as(role, body));
        let joinable = spawned.map_err(|error| Error::thread_refused(name, error))?;
        Ok(Self { role, joinable })
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_thread_knows_its_owner_and_its_place_and_forgets_them_also_by_a_panic() {
        let (one, two) = (ElectorId::new(), ElectorId::new());
        assert_ne!(one, two);
        assert_eq!(one.role_of_caller(), None);
        one.run_as(ThreadRole::Callback, || {
            assert_eq!((one.role_of_caller(), two.role_of_caller()), (Some(ThreadRole::Callback), None));
            two.run_as(ThreadRole::LeaderWork, || assert_eq!(one.role_of_caller(), None));
            assert_eq!(one.role_of_caller(), Some(ThreadRole::Callback));
        });
        std::panic::catch_unwind(|| one.run_as(ThreadRole::Engine, || panic!("as planned")))
            .expect_err("panics");
        assert_eq!(one.role_of_caller(), None);
    }
}
