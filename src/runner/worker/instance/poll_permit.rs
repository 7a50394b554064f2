//! Keeps a poll from writing the instance's record again after a stop has deleted it.

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

/// Each poll borrows it, and a stop takes it for good. Unlike a mutex, it limits the wait.
pub(crate) struct PollPermit {
    put: Sender<()>,
    take: Receiver<()>,
}

impl PollPermit {
    pub(crate) fn new() -> Self {
        let (put, take) = bounded(1);
        put.try_send(()).expect("the channel is empty");
        Self { put, take }
    }

    /// Runs `poll`, unless the permit was revoked.
    pub(crate) fn with<T>(&self, poll: impl FnOnce() -> T) -> Option<T> {
        self.take.try_recv().ok()?;
        let reply = poll();
        // There is room, since this is the only permit.
        self.put.try_send(()).ok();
        Some(reply)
    }

    /// Waits for a poll in flight, and allows no more. Gives up after `limit`.
    pub(crate) fn revoke(&self, limit: Duration) {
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
}
