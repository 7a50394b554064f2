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

use crate::clock::Instant;
use crate::panics::locked;
use crate::redis::CallError;
use crate::runner::store::BoundedConnection;

/// When a recovery is repeated. The first one misses an entry if the old primary's reply to its acknowledgement is still
/// being processed.
const RECOVER_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// What an instance knows about its entries of one queue, besides the batches that it holds.
pub(crate) struct Custody {
    /// A lock with a timeout. Without it, a heartbeat or a claim could confirm an entry that a recovery is about to hand back.
    turn: (Sender<()>, Receiver<()>),
    /// The interruptions up to the last recovery, and when to repeat that.
    recovered: Mutex<(u64, Instant)>,
    /// The entries that stay pending on purpose, each until its reclaim delay has passed.
    left: Mutex<VecDeque<(Instant, Arc<str>)>>,
    /// The entries that are claimed and not read yet.
    unread: Mutex<HashSet<Arc<str>>>,
    /// Older deliveries went to an earlier process with the same host.
    pub(super) since: Instant,
}

pub(super) struct Turn<'a>(&'a Receiver<()>);

impl Default for Custody {
    fn default() -> Self {
        Self {
            turn: bounded(1),
            recovered: Mutex::new((0, Instant::NEVER)),
            left: Mutex::default(),
            unread: Mutex::default(),
            since: Instant::now(),
        }
    }
}

impl Custody {
    /// Whether a recovery is due after this many interruptions.
    pub(super) fn needs_recovery(&self, interruptions: u64) -> bool {
        let (seen, repeat_at) = *locked(&self.recovered);
        seen != interruptions || repeat_at <= Instant::now()
    }

    pub(super) fn set_recovered(&self, interruptions: u64) {
        let mut recovered = locked(&self.recovered);
        let is_repetition = recovered.0 == interruptions;
        *recovered = (
            interruptions,
            if is_repetition { Instant::NEVER } else { Instant::now() + RECOVER_AGAIN_AFTER },
        );
    }

    /// Keeps a recovery from handing back an entry that should stay pending for this long.
    pub(super) fn leave_pending(&self, id: &Arc<str>, time: Duration) {
        let (mut left, now) = (locked(&self.left), Instant::now());
        let expired = left.partition_point(|(until, _)| *until < now);
        left.drain(..expired);
        left.push_back((now + time, Arc::clone(id)));
    }

    pub(super) fn set_unread(&self, ids: &[Arc<str>], is_unread: bool) {
        let mut unread = locked(&self.unread);
        ids.iter()
            .for_each(|id| _ = if is_unread { unread.insert(Arc::clone(id)) } else { unread.remove(id) });
    }

    /// The entries that a recovery leaves alone although they are in no batch.
    pub(super) fn spared(&self) -> HashSet<Arc<str>> {
        let (mut ids, now) = (locked(&self.unread).clone(), Instant::now());
        ids.extend(
            locked(&self.left).iter().filter(|(until, _)| *until >= now).map(|(_, id)| Arc::clone(id)),
        );
        ids
    }

    pub(super) fn take_turn(&self, connection: &BoundedConnection) -> Result<Turn<'_>, CallError> {
        let waited = self.turn.0.send_timeout((), connection.remaining());
        waited
            .map(|()| Turn(&self.turn.1))
            .map_err(|_| CallError::not_sent("an earlier heartbeat or claim is still waiting for the server"))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.try_recv().ok();
    }
}
