//! Keeping what this instance holds in step with what the server shows, through pauses, lost replies and failovers.
//!
//! A delivery is confirmed for one [generation](crate::redis::Generation) of the connections, and until a deadline. A task starts only
//! within both, and is settled only within the generation. Otherwise a heartbeat first confirms it again (`confirm.rs`). In
//! the other direction, a recovery hands back the entries that the server shows under this instance's name although it does
//! not hold them (`returns.rs`).

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::base::{Instant, locked};
use crate::redis::CallError;
use crate::runner::store::BoundedConnection;

/// When a recovery is repeated. The first one misses an entry if the old primary's reply to its acknowledgement is still
/// being processed, or if the server has not yet noticed that a blocked read was abandoned.
const RECOVER_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// What an instance knows about its entries of one queue, besides the batches that it holds.
pub(crate) struct Custody {
    /// A lock with a timeout. Without it, a heartbeat or a claim could confirm an entry that a recovery is about to hand back.
    lock: (Sender<()>, Receiver<()>),
    recovered: Mutex<LastRecovery>,
    /// The entries that stay pending on purpose, each until its reclaim delay has passed.
    left: Mutex<VecDeque<(Instant, Arc<str>)>>,
    /// The entries that are claimed and not read yet.
    unread: Mutex<HashSet<Arc<str>>>,
    since: Instant,
}

#[derive(Clone, Copy)]
struct LastRecovery {
    /// How many interruptions there had been by then.
    interruptions: u64,
    repeat_at: Instant,
}

/// The right to confirm, claim or recover a queue's entries, until it is dropped.
pub(crate) struct CustodyGuard<'a>(&'a Receiver<()>);

impl Default for Custody {
    fn default() -> Self {
        Self {
            lock: bounded(1),
            recovered: Mutex::new(LastRecovery { interruptions: 0, repeat_at: Instant::NEVER }),
            left: Mutex::default(),
            unread: Mutex::default(),
            since: Instant::now(),
        }
    }
}

impl Custody {
    /// When this instance began to serve the queue. Older deliveries went to an earlier process with the same host.
    pub(crate) fn since(&self) -> Instant {
        self.since
    }

    /// Whether a recovery is due: the count of interruptions has changed since the last one, or it is time to repeat that.
    pub(super) fn needs_recovery(&self, interruptions: u64) -> bool {
        let last = *locked(&self.recovered);
        last.interruptions != interruptions || last.repeat_at <= Instant::now()
    }

    /// Records a recovery. The first one after an interruption is repeated once.
    pub(super) fn set_recovered(&self, interruptions: u64) {
        let mut last = locked(&self.recovered);
        let is_repetition = last.interruptions == interruptions;
        let repeat_at = if is_repetition { Instant::NEVER } else { Instant::now() + RECOVER_AGAIN_AFTER };
        *last = LastRecovery { interruptions, repeat_at };
    }

    /// Makes a recovery due now.
    pub(super) fn request_recovery(&self) {
        locked(&self.recovered).repeat_at = Instant::now();
    }

    /// Keeps a recovery from handing back an entry that should stay pending for this long.
    pub(crate) fn leave_pending(&self, id: &Arc<str>, time: Duration) {
        let mut left = locked(&self.left);
        let now = Instant::now();

        let expired = left.partition_point(|(until, _)| *until < now);
        left.drain(..expired);
        left.push_back((now + time, Arc::clone(id)));
    }

    /// Keeps a recovery from handing back these claimed entries while they are being read.
    pub(crate) fn entries_claimed(&self, ids: &[Arc<str>]) {
        locked(&self.unread).extend(ids.iter().cloned());
    }

    /// These claimed entries are in a batch by now, or could not be read.
    pub(crate) fn reading_ended(&self, ids: &[Arc<str>]) {
        let mut unread = locked(&self.unread);
        for id in ids {
            unread.remove(id);
        }
    }

    /// The entries that a recovery leaves alone although they are in no batch.
    pub(super) fn exempt_from_recovery(&self) -> HashSet<Arc<str>> {
        let mut ids = locked(&self.unread).clone();
        let now = Instant::now();

        for (until, id) in locked(&self.left).iter() {
            if *until >= now {
                ids.insert(Arc::clone(id));
            }
        }
        ids
    }

    /// Waits until no other thread confirms, claims or recovers entries, for as long as a call on this connection may take.
    ///
    /// The lock is a channel with room for one message, since a mutex has no timeout.
    pub(crate) fn lock(&self, connection: &BoundedConnection) -> Result<CustodyGuard<'_>, CallError> {
        let (sender, receiver) = &self.lock;
        match sender.send_timeout((), connection.remaining()) {
            Ok(()) => Ok(CustodyGuard(receiver)),
            Err(_) => {
                Err(CallError::not_sent("an earlier heartbeat or claim is still waiting for the server"))
            }
        }
    }
}

impl Drop for CustodyGuard<'_> {
    fn drop(&mut self) {
        self.0.try_recv().ok();
    }
}
