//! The thread that takes over entries: from instances that are gone, from earlier failed runs, and those that others have
//! returned or [refused](super::refused). It also hands back the entries that cannot start here.
//!
//! A *look* is one round of that work. An entry has *stalled* if it has waited too long for a worker. An *extra* entry
//! is claimed although all workers are busy, so that a dead instance's entries do not wait for ever. A *refused* task
//! waits among the retries because an instance could not read its payload.
//!
//! Suspects start with a *gap* between them, so that a crash shows which is to blame. The *allowance* permits one claim
//! of a suspect while another runs here.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::claim::{ClaimOutcome, Claimer};
use super::refused::RefusedSearch;
use super::rules::{LONGEST_LOOK_INTERVAL, LookSchedule, ReclaimDemand, STALL, SuspectAllowance};
use crate::base::Instant;
use crate::runner::error::Error;
use crate::runner::model::{LONGEST_OFFER_MS, first_gap};
use crate::runner::shared::fetched::EntryBatch;
use crate::runner::store::{BoundedConnection, ClaimRoom, Topic, unless_polled};
use crate::runner::worker::holding::returns::{recover, return_withdrawn};
use crate::runner::worker::holding::withdraw_waiting;
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;
use crate::runner::worker::running::crashes::excuse_suspects;

/// The thread `tr-reclaim`: reclaims a queue's entries, and hands back those that cannot start, until the task runner stops.
pub(crate) fn reclaim(instance: &Instance, queue: &QueueState, connection: &mut BoundedConnection) {
    let mut reclaimer = Reclaimer::new(instance, queue, connection);

    while !instance.stopping.is_set() {
        // This thread also tells the server when a running suspect should no longer be blamed for a crash.
        let until_excuse = excuse_suspects(instance, queue);
        reclaimer.allow_next_suspect();

        match reclaimer.sleep_time() {
            Some(time) => reclaimer.sleep(time.min(until_excuse)),
            None => reclaimer.look_and_reschedule(),
        }
    }
}

/// The state of one queue's `tr-reclaim`.
struct Reclaimer<'a> {
    instance: &'a Instance,
    queue: &'a QueueState,
    connection: &'a mut BoundedConnection,
    claimer: Claimer<'a>,
    schedule: LookSchedule,
    suspect_allowance: SuspectAllowance,
    refused: RefusedSearch,
    /// The batch of the last extra entry. While it waits for a worker, no further extra entry is claimed.
    extra: Weak<EntryBatch>,
}

impl<'a> Reclaimer<'a> {
    fn new(instance: &'a Instance, queue: &'a QueueState, connection: &'a mut BoundedConnection) -> Self {
        Self {
            instance,
            queue,
            connection,
            claimer: Claimer::new(instance, queue),
            schedule: LookSchedule::new(queue.store.options.reclaim_delay, Instant::now()),
            suspect_allowance: SuspectAllowance::default(),
            refused: RefusedSearch::new(),
            extra: Weak::new(),
        }
    }

    /// Renews the allowance and requests a look once another suspect could start here: the last one has ended or
    /// outlasted the shortest gap. This happens at most once for each start of a suspect.
    fn allow_next_suspect(&mut self) {
        let gap = first_gap(self.instance.pool.target());
        if let Some(starts) = self.instance.suspects.starts_if_open(gap)
            && self.suspect_allowance.renew(starts)
        {
            self.schedule.request_look();
        }
    }

    /// How long to sleep, or `None` if a look is due.
    fn sleep_time(&self) -> Option<Duration> {
        let intake = &self.queue.intake;
        let has_returned = intake.has_returned() && intake.takes_entries();
        let demand = ReclaimDemand { has_returned, idle_workers: self.idle_workers() };
        self.schedule.sleep_time(demand, self.is_stalled(), Instant::now())
    }

    /// Sleeps for this time, unless a notification requests a look first.
    fn sleep(&mut self, time: Duration) {
        let is_woken = self.queue.wakeups.of(Topic::EntriesReturned).wait(&self.instance.stopping, time);
        if is_woken {
            self.schedule.request_look();
        }
    }

    /// Looks once, and schedules the next look. After an error, it reports that and backs off.
    fn look_and_reschedule(&mut self) {
        self.schedule.look_began(Instant::now());
        match self.look() {
            Ok(until_next) => self.schedule.look_succeeded(until_next, Instant::now()),
            Err(error) => {
                self.queue.intake.claim_failed();
                self.schedule.look_failed(Instant::now());
                self.instance.report_unless(&self.instance.stopping, error);
            }
        }
    }

    /// Hands back the entries that cannot start here, and claims others for idle workers. Returns the time until the next
    /// look.
    fn look(&mut self) -> Result<Duration, Error> {
        let intake = &self.queue.intake;
        self.return_stalled()?;
        intake.prepare(self.connection, &self.instance.callbacks)?;
        recover(self.instance, self.queue, self.connection).map_err(|error| {
            Error::call(format!("reclaim entries of the stream {:?}", self.queue.store.keys.stream), error)
        })?;

        if intake.is_paused() {
            // Without room for an extra entry, the script would not search. The search hands back what dead instances
            // have left, so that a purge reaches it. The next look hands back the extra entry.
            let takes_extra = true;
            let claimed = self.claim_pending(0, takes_extra)?;
            Ok(self.schedule.interval_while_paused(claimed.suggested_interval))
        } else if intake.takes_entries() {
            self.supply_workers()
        } else {
            // Too many outcomes wait to be stored. The settler wakes this thread when it has caught up.
            Ok(LONGEST_LOOK_INTERVAL)
        }
    }

    /// Withdraws the waiting entries from the pool if the queue is paused or they have stalled. Then hands back all withdrawn
    /// entries, including those of an earlier call that failed.
    fn return_stalled(&mut self) -> Result<(), Error> {
        let Self { instance, queue, .. } = *self;
        if queue.intake.is_paused() || self.is_stalled() {
            queue.intake.return_began();
            withdraw_waiting(instance, queue);
        }

        let returned = return_withdrawn(instance, queue, self.connection);
        queue.intake.return_ended(&instance.fetchers);
        returned
    }

    /// Claims pending entries for the idle workers, and refused tasks for any that are left over. Returns the time until the
    /// next look.
    fn supply_workers(&mut self) -> Result<Duration, Error> {
        let Self { instance, queue, .. } = *self;
        let idle_workers = self.idle_workers();
        let demand = ReclaimDemand { has_returned: queue.intake.has_returned(), idle_workers };
        let is_extra_waiting = self.extra.upgrade().is_some_and(|batch| batch.has_waiting());
        let plan = self.schedule.plan(demand, is_extra_waiting, Instant::now());

        let may_have_refused = plan.moves_retries && move_retries(instance, queue, self.connection);
        let claimed = self.claim_pending(idle_workers, plan.takes_extra)?;
        let still_idle = idle_workers.saturating_sub(claimed.count as u32);
        // Called even without room, since each call adjusts the interval of the search for refused tasks.
        self.claim_refused(if may_have_refused { still_idle } else { 0 })?;

        let interval = self.schedule.interval(claimed.suggested_interval).min(self.refused.interval());
        if interval < LONGEST_LOOK_INTERVAL {
            return Ok(interval);
        }
        // Nothing is due soon. Except on a cluster, this thread can sleep much longer: the instance's regular poll of
        // the server wakes it when there is work.
        Ok(unless_polled(&queue.store, interval))
    }

    /// Claims up to one pending entry for each of this many workers, and adds them to the pool. With `takes_extra`, it
    /// may claim one more entry that has been idle for the reclaim delay, and remembers its batch.
    fn claim_pending(&mut self, workers: u32, takes_extra: bool) -> Result<ClaimOutcome, Error> {
        // A suspect needs an idle worker. While another one runs here, it also needs the allowance.
        let takes_suspect =
            workers > 0 && (self.suspect_allowance.take() || self.instance.suspects.is_empty());
        let room = ClaimRoom { entries: workers, takes_extra, takes_suspect };

        let claimed = self.claimer.claim_pending(self.connection, room)?;
        if takes_extra && let Some(batch) = &claimed.last_batch {
            self.extra = Arc::downgrade(batch);
        }
        Ok(claimed)
    }

    /// Claims up to `room` tasks whose payload only other instances could not read.
    fn claim_refused(&mut self, room: u32) -> Result<(), Error> {
        let stream = &self.queue.store.keys.stream;
        let failed = |error| Error::call(format!("take refused tasks of the stream {stream:?}"), error);

        let tasks = self.refused.find(self.instance, self.queue, self.connection, room).map_err(failed)?;
        self.claimer.claim_refused(self.connection, &tasks).map_err(failed)
    }

    /// Whether an entry of this queue has waited too long for a worker.
    fn is_stalled(&self) -> bool {
        self.instance.pool.is_stalled_for(self.queue.index, STALL)
    }

    /// How many idle workers this thread may claim entries for, within the queue's cap. It is 0 while returned entries
    /// are left to the fetcher.
    fn idle_workers(&self) -> u32 {
        // A fetcher that is not blocked claims returned entries itself, in their queue's turn, which respects the
        // weights.
        if !may_have_blocked_fetcher(self.instance) && self.queue.intake.has_returned() {
            return 0;
        }

        let idle = u32::try_from(self.instance.pool.idle()).unwrap_or(0);
        self.queue.room_for(idle)
    }
}

/// Whether a fetcher may be blocked in a read, where it does not notice returned entries. It is about to block
/// when no queue has entries for it.
fn may_have_blocked_fetcher(instance: &Instance) -> bool {
    let has_nothing = |queue: &QueueState| queue.intake.is_empty() || queue.intake.is_paused();
    instance.fetchers.blocked.load(Ordering::SeqCst) > 0 || instance.queues.iter().all(has_nothing)
}

/// Moves failed tasks that are due back to the stream. Usually the leader has done so already, but a Go leader
/// does not.
///
/// Returns whether a search for refused tasks is worthwhile: some retry is due within `LONGEST_OFFER_MS`, the longest
/// that a refused task waits. Returns false at a stop, or after reporting an error.
fn move_retries(instance: &Instance, queue: &QueueState, connection: &mut BoundedConnection) -> bool {
    while !instance.stopping.is_set() {
        match queue.store.session(connection).retries().move_due(Duration::from_millis(LONGEST_OFFER_MS)) {
            // More are due than one call moves.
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
