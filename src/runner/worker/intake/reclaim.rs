//! Taking over pending entries: from instances that are gone, from earlier failed runs, and those that others have
//! returned or [refused](super::refused).
//!
//! Entries are first claimed and then read, so that an entry that is too large to arrive is known by its id.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::refused::RefusedSearch;
use crate::base::Instant;
use crate::base::text::counted;
use crate::redis::{CallError, Outcome};
use crate::runner::backoff::ChoreTimer;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{Entry, LONGEST_OFFER_MS, RetryLimits, first_gap};
use crate::runner::shared::fetched::{Confirmation, EntryBatch};
use crate::runner::store::{
    BatchSizer, BoundedConnection, Claim, ClaimRoom, Claimant, ClaimedEntry, MAX_IDS, Moved, Topic,
    WithCancelled, may_lack_group, on_one_server, unless_polled,
};
use crate::runner::worker::holding::returns::return_withdrawn;
use crate::runner::worker::instance::queue::QueueState;
use crate::runner::worker::instance::{Delivery, Instance};
use crate::runner::worker::running::crashes::excuse_suspects;
use crate::runner::worker::running::expiry::uncount_expiring;
use crate::runner::worker::running::handler::Handler;

/// The longest time between two looks, in case a notification is lost.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// The shortest one, however many notifications arrive.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
/// How long a fetched entry may wait for a worker before it is handed back, since another instance may be idle.
const STALL: Duration = Duration::from_millis(500);

/// The thread `tr-reclaim`: reclaims a queue's entries, and hands back those that cannot start, until the task runner stops.
pub(crate) fn reclaim(instance: &Instance, queue: &QueueState, connection: &mut BoundedConnection) {
    let mut reclaimer = Reclaimer::new(instance, queue);
    let mut timer = ChoreTimer::starting_at(Instant::now());
    let mut looked_at = Instant::now();

    while !instance.stopping.is_set() {
        let until_excuse = excuse_suspects(instance, queue);
        if reclaimer.has_new_turn() {
            timer.request();
        }

        let now = Instant::now();
        let has_returned = queue.has_returned.load(Ordering::Relaxed) && queue.takes_entries();
        let is_look_due = timer.next() <= now
            || instance.pool.is_stalled_for(queue.index, STALL)
            || (has_returned && reclaimer.idle_workers() > 0);
        if is_look_due {
            timer.begin(now, SHORTEST_PAUSE);
            match reclaimer.look(connection) {
                Ok(pause) => timer.succeeded(Instant::now() + pause),
                Err(error) => {
                    queue.has_returned.store(false, Ordering::Relaxed);
                    timer.failed(Instant::now());
                    instance.report_unless(&instance.stopping, error);
                }
            }
            looked_at = Instant::now();
            continue;
        }

        // Short tasks free their workers soon after a look, and long ones need few checks.
        let until_check = if has_returned {
            looked_at.elapsed().clamp(SHORTEST_PAUSE / 100, SHORTEST_PAUSE)
        } else {
            STALL / 2
        };
        let until_look = timer.next().saturating_duration_since(now);
        let pause = until_check.min(until_excuse).min(until_look);

        let is_woken = queue.wakeups.of(Topic::EntriesReturned).wait(&instance.stopping, pause);
        if is_woken {
            timer.request();
        }
    }
}

/// Claims the entries of one queue.
pub(crate) struct Reclaimer<'a> {
    instance: &'a Instance,
    queue: &'a QueueState,
    consumer: Arc<str>,
    /// The longest time between two searches for idle entries.
    longest_pause: Duration,
    /// How many claimed entries to read at once.
    sizes: BatchSizer,
    /// When the last look had room for an entry.
    searched_at: Option<Instant>,
    /// The last entry that was reclaimed although no worker was idle.
    extra: Weak<EntryBatch>,
    /// How many suspects had started here when the next one's turn last came.
    suspect_starts: u64,
    /// No claim has asked for a suspect since then.
    has_unused_turn: bool,
    refused: RefusedSearch,
}

/// A [`Claim`] whose entries the workers have got.
struct Taken {
    count: usize,
    has_more: bool,
    pause: Option<Duration>,
    last_batch: Option<Arc<EntryBatch>>,
}

impl<'a> Reclaimer<'a> {
    pub(crate) fn new(instance: &'a Instance, queue: &'a QueueState) -> Self {
        Self {
            instance,
            queue,
            consumer: queue.store.keys.consumer(&instance.host, 0).into(),
            longest_pause: (queue.store.options.reclaim_delay / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE),
            sizes: BatchSizer::new(instance.settings.largest_batch().min(MAX_IDS as u32)),
            searched_at: None,
            extra: Weak::new(),
            suspect_starts: 0,
            has_unused_turn: false,
            refused: RefusedSearch::new(),
        }
    }

    /// Claims up to `room` entries, and gives them to the workers. With `takes_extra`, it claims one more if that is idle.
    ///
    /// Returns how many it has claimed, and the time until the next search.
    pub(crate) fn claim(
        &mut self,
        connection: &mut BoundedConnection,
        room: u32,
        takes_extra: bool,
    ) -> Result<(usize, Duration), Error> {
        let Self { instance, queue, .. } = *self;
        // It asks only once for each turn, or a suspect that needs a longer gap would keep coming back.
        let takes_suspect =
            room > 0 && (std::mem::take(&mut self.has_unused_turn) || instance.suspects.is_empty());

        let error =
            match self.claim_and_read(connection, ClaimRoom { entries: room, takes_extra, takes_suspect }) {
                Ok(claimed) => return Ok(claimed),
                Err(error) => error,
            };

        queue.has_returned.store(false, Ordering::Relaxed);
        if may_lack_group(&error) {
            instance.create_group(queue, connection)?;
            return Ok((0, self.longest_pause));
        }
        Err(Error::call(format!("reclaim entries of the stream {:?}", queue.store.keys.stream), error))
    }

    /// Makes the calls for [`claim`](Self::claim).
    fn claim_and_read(
        &mut self,
        connection: &mut BoundedConnection,
        room: ClaimRoom,
    ) -> Result<(usize, Duration), CallError> {
        let Self { instance, queue, longest_pause, .. } = *self;
        let known = instance.handlers.keys().map(|name| &**name);
        let last_attempt = highest_limits(instance, queue).last_attempt();

        let consumer = Arc::clone(&self.consumer);
        let Taken { count, has_more, pause, last_batch } = self.take(connection, |connection| {
            let running_for = queue.custody.since.elapsed();
            let claimant = Claimant { consumer: &consumer, running_for, longest_pause, last_attempt };
            queue.store.session(connection).pending().claim(claimant, room, known.clone())
        })?;
        if let Some(batch) = last_batch
            && room.takes_extra
        {
            self.extra = Arc::downgrade(&batch);
        }
        queue.has_returned.store(has_more, Ordering::Relaxed);

        // It searches a little later than the server suggests, so that a late heartbeat comes first.
        let pause = pause.map_or(longest_pause, |pause| (pause + SHORTEST_PAUSE).min(longest_pause));
        Ok((count, pause))
    }

    /// Takes up to `room` tasks whose payload only other instances could not read, and gives them to the workers.
    fn take_refused(&mut self, connection: &mut BoundedConnection, room: u32) -> Result<(), CallError> {
        let Self { instance, queue, .. } = *self;
        let tasks = self.refused.find(instance, queue, connection, room)?;
        if tasks.is_empty() {
            return Ok(());
        }

        let consumer = Arc::clone(&self.consumer);
        self.take(connection, |connection| {
            let claimed = queue.store.session(connection).retries().take_refused(&consumer, &tasks)?;
            Ok(Claim { claimed, deleted: Vec::new(), has_more: false, pause: None, grace: None })
        })?;
        Ok(())
    }

    /// Lets `claim` make entries pending for this consumer, reads them, and gives them to the workers.
    fn take(
        &mut self,
        connection: &mut BoundedConnection,
        claim: impl Fn(&mut BoundedConnection) -> Result<Claim, CallError>,
    ) -> Result<Taken, CallError> {
        let Self { instance, queue, .. } = *self;
        let stream = &queue.store.keys.stream;
        let (claim, ids, confirmation) = on_one_server(connection, stream, |connection, generation| {
            let _turn = queue.custody.take_turn(connection)?;
            let confirmation = queue.confirmation(generation);
            let claim = claim(connection)?;

            // Until they are read, the entries are in no batch, and a recovery would hand them back.
            let ids = Vec::from_iter(claim.claimed.iter().map(|entry| Arc::clone(&entry.id)));
            queue.custody.add_unread(&ids);
            Ok::<_, CallError>((claim, ids, confirmation))
        })?;

        let Claim { claimed, deleted, has_more, pause, grace } = claim;
        if let Some(grace) = grace {
            queue.log_outage_grace(grace.outage_began, grace.length);
        }
        for id in &deleted {
            instance.report_deleted(queue, id);
        }

        let last_batch = self.read_claimed(connection, claimed, confirmation);
        queue.custody.remove_unread(&ids);
        Ok(Taken { count: ids.len(), has_more, pause, last_batch: last_batch? })
    }

    /// Reads claimed entries, in replies of a bounded size, and gives them to the workers. Returns the last batch.
    fn read_claimed(
        &mut self,
        connection: &mut BoundedConnection,
        mut claimed: Vec<ClaimedEntry>,
        confirmation: Confirmation,
    ) -> Result<Option<Arc<EntryBatch>>, CallError> {
        let Self { instance, queue, .. } = *self;
        let mut last_batch = None;

        while !claimed.is_empty() {
            if instance.stopping.is_set() {
                let unread =
                    claimed.iter().map(|entry| (Arc::clone(&entry.id), entry.deliveries.saturating_sub(1)));
                queue.fetched.return_later(&self.consumer, unread.collect());
                break;
            }

            let asked = claimed.len().min(self.sizes.next() as usize);
            let read =
                queue.store.session(connection).pending().read_claimed(&self.consumer, &claimed[..asked]);
            let WithCancelled { reply: entries, cancelled } = match read {
                Ok(reply) => reply,
                // The reply may have been too large to arrive in time. The read is repeated with fewer entries.
                Err(error) if error.outcome() == Outcome::Unknown => {
                    self.sizes.failed(u32::try_from(asked).unwrap_or(u32::MAX));
                    if asked <= 1 {
                        self.skip_unread(connection, &claimed.remove(0), error);
                    }
                    continue;
                }
                Err(error) => return Err(error),
            };
            claimed.drain(..entries.len());
            self.sizes.record(entries.len(), entries.iter().flatten().map(Entry::size).sum());

            let (deleted, entries): (Vec<_>, Vec<_>) =
                entries.into_iter().flatten().partition(|entry| entry.fields.is_empty());
            for entry in &deleted {
                instance.report_deleted(queue, &entry.id);
            }
            if !entries.is_empty() {
                uncount_expiring(queue, connection, &self.consumer, &entries);
                last_batch =
                    instance.accept(queue, &self.consumer, Delivery { entries, confirmation }, &cancelled);
            }
        }
        Ok(last_batch)
    }

    /// Leaves an entry pending that did not arrive even by itself, or gives it up at its last delivery.
    fn skip_unread(&self, connection: &mut BoundedConnection, entry: &ClaimedEntry, error: CallError) {
        let Self { instance, queue, ref consumer, .. } = *self;
        let ClaimedEntry { ref id, deliveries, .. } = *entry;
        queue.leave_pending(id);

        let is_counted = deliveries <= 1
            || queue.store.session(connection).pending().count_delivery(consumer, id, deliveries).is_ok();
        if is_counted && deliveries >= highest_limits(instance, queue).last_delivery() {
            give_up_unread(instance, queue, connection, consumer, id, deliveries);
        } else {
            let action = format!("read the entry {id} of the stream {:?}", queue.store.keys.stream);
            instance.report_unless(&instance.stopping, Error::call(action, error));
        }
    }

    /// Whether the turn of the next suspect has come since the last call.
    fn has_new_turn(&mut self) -> bool {
        let gap = first_gap(self.instance.pool.target());
        let Some(starts) = self.instance.suspects.starts_if_open(gap) else { return false };
        if starts == self.suspect_starts {
            return false;
        }

        self.suspect_starts = starts;
        self.has_unused_turn = true;
        true
    }

    /// How many idle workers this thread may claim entries for.
    fn idle_workers(&self) -> u32 {
        let is_idle = |queue: &QueueState| queue.is_empty.load(Ordering::Relaxed) || queue.is_paused();
        let may_be_blocked = self.instance.settings.fetchers > 1 || self.instance.queues.iter().all(is_idle);
        // A fetcher claims handed-back entries in their queue's turn, unless it is blocked on empty queues.
        if !may_be_blocked && self.queue.has_returned.load(Ordering::Relaxed) {
            return 0;
        }

        let idle = u32::try_from(self.instance.pool.idle()).unwrap_or(0);
        self.queue.room_for(idle)
    }

    /// Hands back the entries that cannot start here, and claims others for idle workers. Returns the time until the next
    /// look.
    fn look(&mut self, connection: &mut BoundedConnection) -> Result<Duration, Error> {
        let Self { instance, queue, .. } = *self;
        return_stalled(instance, queue, connection)?;

        queue.prepare(connection)?;
        if queue.is_paused() {
            // This hands back what dead instances have left, so that a purge reaches it.
            let (_, pause) = self.claim(connection, 0, true)?;
            // A longer pause would look like an outage.
            return Ok(pause.max(STALL.min(self.longest_pause)));
        }
        if !queue.takes_entries() {
            return Ok(LONGEST_PAUSE);
        }

        let idle = self.idle_workers();
        let has_returned = queue.has_returned.load(Ordering::Relaxed);
        // If new entries keep all workers busy, one extra entry at a time is reclaimed, or it would wait for ever.
        let takes_extra = idle == 0
            && self.searched_at.is_none_or(|at| at.elapsed() >= self.longest_pause / 2)
            && !self.extra.upgrade().is_some_and(|batch| batch.has_waiting());
        let mut may_have_refused = false;
        if (idle > 0 || takes_extra) && !has_returned {
            self.searched_at = Some(Instant::now());
            may_have_refused = move_retries(instance, queue, connection);
        }

        let (claimed, pause) = self.claim(connection, idle, takes_extra)?;
        let room = if may_have_refused { idle.saturating_sub(claimed as u32) } else { 0 };
        let stream = &queue.store.keys.stream;
        self.take_refused(connection, room)
            .map_err(|error| Error::call(format!("take refused tasks of the stream {stream:?}"), error))?;

        let pause = pause.min(self.refused.pause());
        Ok(if pause < LONGEST_PAUSE { pause } else { unless_polled(&queue.store, pause) })
    }
}

/// Withdraws a queue's waiting entries from the pool if it is paused or they have stalled, and hands back all
/// withdrawn ones.
fn return_stalled(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
) -> Result<(), Error> {
    if queue.is_paused() || instance.pool.is_stalled_for(queue.index, STALL) {
        queue.is_returning.store(true, Ordering::SeqCst);
        queue.has_returned.store(true, Ordering::Relaxed);
        for shared in instance.pool.take_waiting(|shared| shared.can_return_to(queue.index)) {
            queue.fetched.withdraw(&shared.batch);
        }
    }

    let returned = return_withdrawn(instance, queue, connection);
    let was_returning = queue.is_returning.swap(false, Ordering::SeqCst);
    if was_returning {
        instance.wake_fetcher.wake();
    }
    returned
}

/// Moves failed tasks that are due back to the stream. Usually the leader has done so already, but one of an earlier version
/// or a Go instance does not. Returns whether others are due so soon that they may be refused tasks.
fn move_retries(instance: &Instance, queue: &QueueState, connection: &mut BoundedConnection) -> bool {
    while !instance.stopping.is_set() {
        match queue.store.session(connection).retries().move_due(Duration::from_millis(LONGEST_OFFER_MS)) {
            Ok(Some(Duration::ZERO)) => {}
            Ok(next) => return next.is_some(),
            Err(error) => {
                instance.report_unless(&instance.stopping, error);
                break;
            }
        }
    }
    false
}

/// The limits of the task that has the most retries on this instance.
fn highest_limits(instance: &Instance, queue: &QueueState) -> RetryLimits {
    instance.retry_limits(queue, instance.handlers.values().map(Handler::retries).max().unwrap_or(0))
}

/// Moves an entry to the dead letters that is too large to arrive here.
fn give_up_unread(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    consumer: &str,
    id: &str,
    attempts: u32,
) {
    let why = format!(
        "the entry {id} was delivered {}, and never arrived within the call limit ({:?}); raise call_limit, or put less into \
         a task",
        counted(attempts, "time"),
        connection.call_limit(),
    );

    match queue.store.session(connection).dead_letters().add_unread(id, attempts, consumer, &why) {
        // The entry stays pending.
        Ok(None) => instance.report_unless(&instance.stopping, Error::new(ErrorKind::Transient, why)),
        Ok(Some(Moved::To(id))) => instance.report_dead_letter(queue, None, &id, &why),
        // The next instance that reclaims a deleted entry reports it.
        Ok(Some(Moved::NotPending | Moved::Deleted)) => {}
        Err(error) => {
            let action = format!("move the entry {id} to the stream {:?}", queue.store.keys.dead_letters);
            instance.report_unless(&instance.stopping, Error::call(action, error));
        }
    }
}
