//! Keeping what this instance holds in step with what the server shows, through pauses, lost replies and failovers.
//!
//! A fetch or a heartbeat *confirms* that this instance owns some entries. That holds until a deadline, and for one
//! [generation](crate::redis::Generation): a period in which the connections have reached the same server. A task starts
//! only within both, and is settled only within the generation. Otherwise a heartbeat first confirms its entry again
//! (`confirm.rs`).
//!
//! In the other direction, a *recovery* hands back the entries that the server shows as pending under this instance's name
//! although they are in none of its batches (`returns.rs`). A recovery follows each *interruption*: a replaced connection,
//! a moved cluster slot or a lost reply.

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
    last_recovery: Mutex<LastRecovery>,
    /// The entries that stay pending on purpose, each until its reclaim delay has passed.
    left_pending: Mutex<VecDeque<(Instant, Arc<str>)>>,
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
            // A channel with room for one message serves as the lock, since a mutex has no timeout.
            lock: bounded(1),
            last_recovery: Mutex::new(LastRecovery { interruptions: 0, repeat_at: Instant::NEVER }),
            left_pending: Mutex::default(),
            unread: Mutex::default(),
            // Deliveries under our name before this time went to an earlier process with the same host.
            since: Instant::now(),
        }
    }
}

impl Custody {
    /// When this instance began to serve the queue. Older deliveries went to an earlier process with the same host.
    pub(crate) fn since(&self) -> Instant {
        self.since
    }

    /// Whether a recovery is due: `interruptions`, the total so far, has changed since the last recovery, or the time for
    /// repeating that recovery has come.
    pub(super) fn needs_recovery(&self, interruptions: u64) -> bool {
        let last = *locked(&self.last_recovery);
        last.interruptions != interruptions || last.repeat_at <= Instant::now()
    }

    /// Notes that a recovery has succeeded, and covers this total of interruptions.
    ///
    /// The first recovery after an interruption is repeated once, since it can miss an entry whose read or acknowledgement
    /// was still in flight.
    pub(super) fn set_recovered(&self, interruptions: u64) {
        let mut last = locked(&self.last_recovery);
        let is_repetition = last.interruptions == interruptions;
        let repeat_at = if is_repetition { Instant::NEVER } else { Instant::now() + RECOVER_AGAIN_AFTER };
        *last = LastRecovery { interruptions, repeat_at };
    }

    /// Makes a recovery due now.
    pub(super) fn request_recovery(&self) {
        locked(&self.last_recovery).repeat_at = Instant::now();
    }

    /// Keeps a recovery from handing back an entry during `reclaim_delay`. The entry stays pending on purpose, so that it
    /// is taken over only after that delay.
    pub(crate) fn leave_pending(&self, id: &Arc<str>, reclaim_delay: Duration) {
        let mut left_pending = locked(&self.left_pending);
        let now = Instant::now();

        // The delay is always the same, so the expired exemptions are at the front.
        let expired = left_pending.partition_point(|(until, _)| *until < now);
        left_pending.drain(..expired);
        left_pending.push_back((now + reclaim_delay, Arc::clone(id)));
    }

    /// Keeps a recovery from handing back entries that were just taken over, until `reading_ended`. They are in no batch
    /// while their contents are being read.
    pub(crate) fn entries_claimed(&self, ids: &[Arc<str>]) {
        locked(&self.unread).extend(ids.iter().cloned());
    }

    /// Ends the exemption from recovery that `entries_claimed` gave these entries. They are in a batch by now, or could not
    /// be read.
    pub(crate) fn reading_ended(&self, ids: &[Arc<str>]) {
        let mut unread = locked(&self.unread);
        for id in ids {
            unread.remove(id);
        }
    }

    /// The entries that a recovery leaves alone although they are in no batch: those that are claimed and still being read,
    /// and those that stay pending on purpose.
    pub(super) fn exempt_from_recovery(&self) -> HashSet<Arc<str>> {
        let mut ids = locked(&self.unread).clone();
        let now = Instant::now();

        for (until, id) in locked(&self.left_pending).iter() {
            if *until >= now {
                ids.insert(Arc::clone(id));
            }
        }
        ids
    }

    /// Takes the lock that lets one thread at a time confirm, claim or recover entries. Fails if the wait takes longer than
    /// a call on `connection` may.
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
        // The lock is a channel with room for one message, so taking the message out unlocks it.
        self.0.try_recv().ok();
    }
}
