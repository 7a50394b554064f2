//! Taking over pending entries: from instances that are gone, from earlier failed runs, and those that others have
//! returned.
//!
//! Entries are first claimed and then read, so that an entry that is too large to arrive is known by its id.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crossbeam_channel::{never, select};

use super::handler::Handler;
use super::instance::Instance;
use super::pool::FetchPause;
use super::returns::return_withdrawn;
use crate::clock::Instant;
use crate::redis::{CallError, Outcome};
use crate::runner::backoff::ChoreTimer;
use crate::runner::error::{Error, ErrorKind, counted};
use crate::runner::model::{Entry, RetryLimits};
use crate::runner::shared::held::EntryBatch;
use crate::runner::store::{
    BatchSizer, BoundedConnection, Claim, ClaimedEntry, MAX_IDS, Moved, Topic, may_lack_group,
};

/// The longest time between two looks, in case a notification is lost.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// The shortest one, however many notifications arrive.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
/// How long a fetched entry may wait for a worker before it is handed back, since another instance may be idle.
const STALL: Duration = Duration::from_millis(500);

/// Reclaims entries as this consumer, and hands back those that cannot start, until the task runner stops.
pub(crate) fn reclaim(instance: &Instance, consumer: &str, connection: &mut BoundedConnection) {
    let mut reclaimer = Reclaimer {
        instance,
        connection,
        consumer: consumer.into(),
        longest_pause: (instance.queue.store.options.reclaim_delay / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE),
        timer: ChoreTimer::starting_at(Instant::now()),
        sizes: BatchSizer::new(instance.settings.batch.min(MAX_IDS as u32)),
        searched_at: None,
        extra: Weak::new(),
        fetch_pause: None,
    };
    while !instance.stopping.is_set() {
        if reclaimer.is_due() {
            reclaimer.timer.begin(Instant::now(), SHORTEST_PAUSE);
            match reclaimer.look() {
                Ok(pause) => reclaimer.timer.succeeded(Instant::now() + pause),
                Err(error) => {
                    reclaimer.fetch_pause = None;
                    reclaimer.timer.failed(Instant::now());
                    instance.report_unless(&instance.stopping, error);
                }
            }
        } else {
            reclaimer.wait();
        }
    }
}

struct Reclaimer<'a> {
    instance: &'a Instance,
    connection: &'a mut BoundedConnection,
    consumer: Arc<str>,
    longest_pause: Duration,
    timer: ChoreTimer,
    sizes: BatchSizer,
    /// When the last look had room for an entry.
    searched_at: Option<Instant>,
    /// The last entry that was reclaimed although no worker was idle.
    extra: Weak<EntryBatch>,
    /// Set while there are entries that were handed back. They are older than new ones, and so run first.
    fetch_pause: Option<FetchPause<'a>>,
}

impl Reclaimer<'_> {
    fn is_due(&self) -> bool {
        let pool = &self.instance.pool;
        self.timer.next() <= Instant::now()
            || pool.is_stalled_for(STALL)
            || self.fetch_pause.is_some() && pool.idle() > 0
    }

    fn wait(&mut self) {
        let (instance, never) = (self.instance, never());
        select! {
            recv(instance.wakeups.receiver(Topic::EntriesReturned)) -> _ => self.timer.request(),
            recv(self.fetch_pause.as_ref().map_or(&never, FetchPause::worker_freed)) -> _ => {}
            recv(instance.stopping.receiver()) -> _ => {}
            default(self.timer.next().saturating_duration_since(Instant::now()).min(STALL / 2)) => {}
        }
    }

    /// Returns the time until the next look.
    fn look(&mut self) -> Result<Duration, Error> {
        let instance = self.instance;
        if instance.pool.is_stalled_for(STALL) {
            self.fetch_pause.get_or_insert_with(|| instance.pool.pause_fetching());
            instance.pool.take_waiting().iter().for_each(|batch| instance.queue.held.withdraw(batch));
        }
        return_withdrawn(instance, self.connection)?;
        let pause = match self.claim() {
            Ok(pause) => pause.min(self.longest_pause),
            Err(error) if may_lack_group(&error) => {
                self.fetch_pause = None;
                instance.create_group(self.connection).map(|()| self.longest_pause)?
            }
            Err(error) => {
                let action = format!("reclaim entries of the stream {:?}", instance.queue.store.keys.stream);
                return Err(Error::call(action, error));
            }
        };
        Ok(if pause < LONGEST_PAUSE { pause } else { instance.queue.store.unless_polled(pause) })
    }

    /// Claims entries for the idle workers. Returns the time until the next entry could be idle for long enough.
    fn claim(&mut self) -> Result<Duration, CallError> {
        let (instance, longest) = (self.instance, self.longest_pause);
        let idle = u32::try_from(instance.pool.idle()).unwrap_or(0);
        // If new entries keep all workers busy, one extra entry at a time is reclaimed, or it would wait for ever.
        let takes_extra = idle == 0
            && self.fetch_pause.is_none()
            && self.searched_at.is_none_or(|at| at.elapsed() >= longest / 2)
            && !self.extra.upgrade().is_some_and(|batch| batch.has_waiting());
        if idle > 0 || takes_extra {
            self.searched_at = Some(Instant::now());
            if self.fetch_pause.is_none() {
                move_retries(instance, self.connection);
            }
        }
        let known = instance.handlers.keys().map(|name| &**name);
        let (room, last) = ((idle, takes_extra), highest_limits(instance).last_attempt());
        let Claim { claimed, deleted, has_more, pause } =
            instance.queue.store.claim(self.connection, &self.consumer, room, longest, last, known)?;
        deleted.iter().for_each(|id| instance.report_deleted(id));
        let accepted = read_claimed(instance, &self.consumer, self.connection, claimed, &mut self.sizes)?;
        if let Some(accepted) = accepted.filter(|_| takes_extra) {
            self.extra = Arc::downgrade(&accepted);
        }
        self.fetch_pause =
            has_more.then(|| self.fetch_pause.take().unwrap_or_else(|| instance.pool.pause_fetching()));
        // A little later, so that a late heartbeat comes first.
        Ok(pause.map_or(longest, |pause| pause + SHORTEST_PAUSE))
    }
}

/// Moves failed tasks that are due back to the stream. Usually the leader has done so already, but one of an earlier version
/// or a Go instance does not.
fn move_retries(instance: &Instance, connection: &mut BoundedConnection) {
    while !instance.stopping.is_set() {
        match instance.queue.store.move_retries(connection) {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => return instance.report_unless(&instance.stopping, error),
        }
    }
}

/// The limits of the task that has the most retries on this instance.
fn highest_limits(instance: &Instance) -> RetryLimits {
    instance.retry_limits(instance.handlers.values().map(Handler::retries).max().unwrap_or(0))
}

/// Reads claimed entries, in replies of a bounded size, and gives them to the workers. Returns the last batch.
fn read_claimed(
    instance: &Instance,
    consumer: &Arc<str>,
    connection: &mut BoundedConnection,
    mut claimed: Vec<ClaimedEntry>,
    sizes: &mut BatchSizer,
) -> Result<Option<Arc<EntryBatch>>, CallError> {
    let mut accepted = None;
    while !claimed.is_empty() {
        if instance.stopping.is_set() {
            let unread = claimed.iter().map(|one| (Arc::clone(&one.id), one.deliveries.saturating_sub(1)));
            instance.queue.held.return_later(consumer, unread.collect());
            break;
        }
        let asked = claimed.len().min(sizes.next() as usize);
        match instance.queue.store.read_claimed(connection, consumer, &claimed[..asked]) {
            Ok((entries, cancelled)) => {
                sizes.record(entries.len(), entries.iter().map(Entry::size).sum());
                let (deleted, entries): (Vec<_>, Vec<_>) =
                    entries.into_iter().partition(|entry| entry.fields.is_empty());
                deleted.iter().for_each(|entry| instance.report_deleted(&entry.id));
                if !entries.is_empty() {
                    accepted = Some(instance.accept(consumer, entries, &cancelled));
                }
                claimed.drain(..asked);
            }
            Err(error) if error.outcome() == Outcome::Unknown => {
                sizes.failed(u32::try_from(asked).unwrap_or(u32::MAX));
                // Reading can be repeated.
                if asked > 1 {
                    continue;
                }
                let ClaimedEntry { id, deliveries, .. } = claimed.remove(0);
                if deliveries >= highest_limits(instance).last_delivery() {
                    give_up_unread(instance, connection, consumer, &id, deliveries);
                } else {
                    let action =
                        format!("read the entry {id} of the stream {:?}", instance.queue.store.keys.stream);
                    instance.report_unless(&instance.stopping, Error::call(action, error));
                }
            }
            Err(error) => return Err(error),
        }
    }
    Ok(accepted)
}

/// Moves an entry to the dead letters that is too large to arrive here.
fn give_up_unread(
    instance: &Instance,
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

    match instance.queue.store.move_unread(connection, id, attempts, consumer, &why) {
        // The entry stays pending.
        Ok(None) => instance.report_unless(&instance.stopping, Error::new(ErrorKind::Transient, why)),
        Ok(Some(Moved::To(id))) => instance.report_dead_letter(&id, &why),
        // The next instance that reclaims a deleted entry reports it.
        Ok(Some(Moved::NotPending | Moved::Deleted)) => {}
        Err(error) => {
            let action =
                format!("move the entry {id} to the stream {:?}", instance.queue.store.keys.dead_letters);
            instance.report_unless(&instance.stopping, Error::call(action, error));
        }
    }
}
