//! Keeps a poll from writing the instance's record again after a stop has deleted it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

/// Each poll borrows it, and a stop takes it for good. Unlike a mutex, it limits the wait.
pub(crate) struct PollPermit {
    put: Sender<()>,
    take: Receiver<()>,
    is_revoked: AtomicBool,
}

impl PollPermit {
    pub(crate) fn new() -> Self {
        let (put, take) = bounded(1);
        put.try_send(()).expect("the channel is empty");
        Self { put, take, is_revoked: AtomicBool::new(false) }
    }

    /// Runs `poll`, unless the permit was revoked.
    pub(crate) fn with<T>(&self, poll: impl FnOnce() -> T) -> Option<T> {
        if self.is_revoked.load(Ordering::Relaxed) {
            return None;
        }
        self.take.try_recv().ok()?;
        let reply = poll();
        // There is room, since this is the only permit.
        self.put.try_send(()).ok();
        Some(reply)
    }

    /// Allows no more polls, and waits up to `limit` for one in flight.
    pub(crate) fn revoke(&self, limit: Duration) {
        self.is_revoked.store(true, Ordering::Relaxed);
        // A record that a late poll writes is outdated soon, as after a crash.
        self.take.recv_timeout(limit).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_run_until_the_permit_is_revoked() {
        let permit = PollPermit::new();
        assert_eq!([permit.with(|| 1), permit.with(|| 2)], [Some(1), Some(2)]);
        permit.revoke(Duration::ZERO);
        assert_eq!(permit.with(|| 3), None);
    }

    #[test]
    fn a_poll_that_outlasts_the_wait_is_the_last() {
        let permit = PollPermit::new();
        assert_eq!(permit.with(|| permit.revoke(Duration::ZERO)), Some(()));
        assert_eq!(permit.with(|| 1), None);
    }
}
