//! The chores that only the leader does: it moves delayed and failed tasks to the stream when they are due, adds periodic
//! ones, collects the timings, decides the capacity, deletes consumers that are gone and old dead letters, and migrates
//! the legacy queue. It does so for all [`queues`] of the group, whether it serves them or not.
//!
//! They are the leader work of the election, so that they never run twice at once. What an old leader still sends
//! changes nothing, see [`term`].
//!
//! A *term* lasts from this instance's election until it loses the lead. The chores of the whole group and of this instance's
//! main queue run on the calling thread. Each other queue gets a thread of its own.
//!
//! The leader learns of new work from a notification, and polls every few seconds in case one is lost.
//!
//! | Chore | When |
//! |---|---|
//! | Enqueue delayed tasks | when due; every 2 s for those from Go |
//! | Enqueue retries and periodic tasks | when due |
//! | Collect timings and predict the wait | `measure_every` |
//! | Set the number of workers | `decide_every` |
//! | Sample each queue's depth for its history | every minute |
//! | Delete idle consumers | every 10 minutes |
//! | Delete old dead letters | every minute |
//! | Migrate the old default stream | every 1 to 5 s while it exists, otherwise every minute |
//!
//! The leader can change in the middle of any chore without harm:
//!
//! - **Delayed tasks.** One script checks the lease, the token and the due time, and moves the task.
//! - **Retries.** The move is atomic. Followers move due retries too, because a Go leader does not.
//! - **Periodic tasks and timings.** See `leader/periodic.rs` and `leader/timings.rs`.
//! - **The number of workers.** A decision carries the token and a sequence number, and never replaces a later one.
//! - **Samples.** Each interval of the history keeps its highest sample, so a repeat is harmless.
//! - **Deletions.** One script selects and deletes. It skips consumers that have pending tasks.
//! - **Migration.** One script moves each batch. On a cluster, batches are numbered, and the target ignores repeats.

mod autoscale;
mod backlog;
mod cancellations;
mod capacity;
pub(crate) mod closures;
mod delayed;
mod migrator;
mod periodic;
mod planner;
mod pruner;
mod queues;
mod refused;
mod sweeper;
pub(crate) mod term;
#[cfg(test)]
mod tests;
mod threads;
mod timings;
mod upcoming;

use std::sync::Arc;
use std::time::Duration;
use std::{iter, thread};

use self::autoscale::AutoscaleChore;
use self::capacity::PublishedCapacity;
use self::delayed::DelayedScheduler;
use self::migrator::Migrator;
use self::queues::QueueChores;
use self::term::{Chores, LeaderTerm};
use self::threads::QueueThreads;
use self::timings::CollectedTimings;
use super::error::{Error, ErrorKind};
use super::settings::Settings;
use super::shared::chores::{Chore, ChoreLoop, WakeReason};
use super::shared::timings::{RunTimes, TimingReporter};
use super::store::{ChoreError, DelayedSet, Session, Topic};
use crate::base::Instant;
use crate::election::{Leadership, LockoutWatch, is_connect_error};

/// How long a leader to which the system refuses a connection tries again before it steps down.
const CONNECT_LIMIT: Duration = Duration::from_secs(1);
/// How often the scheduler's own timings are reported.
const REPORT_EVERY: Duration = Duration::from_secs(1);

impl Chores {
    /// Does the chores until the term ends. If the system refuses a connection, this instance steps down: another one may get
    /// one.
    pub(crate) fn run(&self, leadership: &Leadership) {
        let mut connection = self.store.connection(&self.exiting, self.settings.call_limit);
        let schedule_times = RunTimes::default();
        thread::scope(|scope| {
            let threads = QueueThreads::new(scope, self, leadership, &schedule_times);
            self.run_term(leadership, self.store.session(&mut connection), &schedule_times, threads);
        });

        if leadership.is_valid() && connection.is_refused_for(CONNECT_LIMIT) {
            return self.give_up(leadership);
        }
        // The loop also ends when the runner stops. The leader work lasts until the term is over.
        leadership.lost().recv().ok();
    }

    /// Reports that the system refuses a connection, and steps down.
    fn give_up(&self, leadership: &Leadership) {
        let what = format!(
            "could not open a connection for the leader's work in group {:?}, so this instance steps down; raise the limit \
             of open files",
            self.store.keys.group,
        );
        let error = Error::new(ErrorKind::System, what);
        self.callbacks.report(error.clone());
        leadership.fail(error);
    }

    /// Ends the term if a chore keeps failing to connect, while a standby can. `errors` are those of one thread's chores.
    fn make_way_if_locked_out<'a>(
        &self,
        leadership: &Leadership,
        lockout: &mut LockoutWatch,
        mut errors: impl Iterator<Item = &'a Error>,
    ) {
        let cause = errors.find(|error| is_connect_error(*error));
        if lockout.should_make_way(leadership, cause)
            && let Some(cause) = cause
        {
            leadership.fail(format!("{}: {cause}", LockoutWatch::MESSAGE));
        }
    }

    /// Does the chores until the term ends, or the system has refused a connection for too long.
    fn run_term<'a>(
        &'a self,
        leadership: &'a Leadership,
        session: Session<'a>,
        schedule_times: &'a RunTimes,
        threads: QueueThreads<'_, '_>,
    ) {
        // The instance's id is set just after the elector has started, so this may wait for a moment.
        let (_group, id) = self.identity.wait();
        let mut state = TermState {
            main: QueueChores::new(LeaderTerm::new(self, session, leadership), schedule_times),
            threads,
            delayed: DelayedScheduler::of(DelayedSet::Shared),
            schedule_name: self.store.keys.schedule_timing().into(),
            // A new reporter in each term, since it numbers its reports from 1.
            reporter: TimingReporter::new(format!("{}:{}", id.as_str(), leadership.token())),
            collected: CollectedTimings::default(),
            published: PublishedCapacity::default(),
            autoscale: self.settings.autoscale.clone().map(AutoscaleChore::new),
            migrator: Migrator::default(),
        };

        let Self { settings, wakeups, callbacks, exiting, .. } = self;
        let mut chores = ChoreLoop { chores: TermState::chores(settings), wakeups, callbacks, exiting };
        let mut lockout = LockoutWatch::default();
        while leadership.is_valid() && !state.main.term.session.connection.is_refused_for(CONNECT_LIMIT) {
            if leadership.take_restore() {
                state.published.forget();
            }
            chores.run_all_due(&mut state);
            self.make_way_if_locked_out(leadership, &mut lockout, chores.errors());
            // It sleeps until a chore is due. Any other reason to wake means that the lead is lost or the runner stops.
            if !matches!(chores.wait(leadership.lost()), WakeReason::Chore) {
                break;
            }
        }

        // These two report in batches, so the last batch may still be unreported.
        state.main.report_remaining();
        state.migrator.log_progress(self);
    }
}

/// What the chores of the whole group and of the main queue remember during one term.
struct TermState<'a, 'scope, 'env> {
    main: QueueChores<'a>,
    threads: QueueThreads<'scope, 'env>,
    delayed: DelayedScheduler,
    /// The name under which the time spent moving delayed tasks is reported.
    schedule_name: Arc<str>,
    reporter: TimingReporter,
    collected: CollectedTimings,
    published: PublishedCapacity,
    autoscale: Option<AutoscaleChore>,
    migrator: Migrator,
}

impl<'a> AsMut<QueueChores<'a>> for TermState<'a, '_, '_> {
    fn as_mut(&mut self) -> &mut QueueChores<'a> {
        &mut self.main
    }
}

impl TermState<'_, '_, '_> {
    /// The chores of a term that begins now, in the order in which they run.
    fn chores(settings: &Settings) -> Vec<Chore<Self>> {
        let now = Instant::now();
        let first = [
            Chore::new(now, Self::move_shared_delayed).woken_by(Topic::DelayedAdded),
            Chore::new(now, Self::start_threads).woken_by(Topic::QueuesChanged),
        ];
        let last = [
            Chore::new(now, Self::decide_capacity),
            Chore::new(now + settings.measure_every, Self::measure),
            Chore::new(now + REPORT_EVERY, Self::report_schedule_times),
            Chore::new(now, Self::migrate),
        ];
        first.into_iter().chain(QueueChores::chores()).chain(last).collect()
    }

    fn move_shared_delayed(&mut self) -> Result<Instant, ChoreError> {
        self.delayed.run(&mut self.main.term, self.main.schedule_times)
    }

    fn start_threads(&mut self) -> Result<Instant, ChoreError> {
        self.threads.start_missing(&mut self.main.term.session)
    }

    fn decide_capacity(&mut self) -> Result<Instant, ChoreError> {
        let term = &mut self.main.term;
        match &mut self.autoscale {
            Some(autoscale) => autoscale.run(term, &mut self.collected, &mut self.published),
            None => capacity::decide(term, &mut self.collected, &mut self.published),
        }
    }

    fn measure(&mut self) -> Result<Instant, ChoreError> {
        timings::measure(&mut self.main.term, &mut self.collected)?;
        Ok(Instant::now() + self.main.term.chores.settings.measure_every)
    }

    /// Reports the time spent moving delayed tasks as if that were a task.
    fn report_schedule_times(&mut self) -> Result<Instant, ChoreError> {
        let times = iter::once((&self.schedule_name, self.main.schedule_times));
        self.reporter.report(&mut self.main.term.session, times)?;
        Ok(Instant::now() + REPORT_EVERY)
    }

    fn migrate(&mut self) -> Result<Instant, ChoreError> {
        self.migrator.run(&mut self.main.term)
    }
}
