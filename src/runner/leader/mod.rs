//! The chores that only the leader does: it moves delayed and failed tasks to the stream when they are due, adds periodic
//! ones, collects the timings, decides the capacity, deletes consumers that are gone and old dead letters, and migrates
//! the legacy queue.
//!
//! They are the leader work of the election, so that they never run twice at once. What an old leader still sends
//! changes nothing, see [`term`].

mod capacity;
pub(crate) mod closures;
mod delayed;
mod migrator;
mod periodic;
mod planner;
mod pruner;
pub(crate) mod term;
#[cfg(test)]
mod tests;

use std::iter;
use std::sync::Arc;
use std::time::Duration;

use self::capacity::{CollectedTimings, PublishedCapacity};
use self::delayed::DelayedScheduler;
use self::migrator::Migrator;
use self::periodic::PeriodicScheduler;
use self::pruner::Pruner;
use self::term::{Chores, LeaderTerm};
use super::backoff::LOOK_FOR_RETRIES_EVERY;
use super::error::{Error, ErrorKind};
use super::settings::Settings;
use super::shared::chores::{Chore, ChoreLoop, WakeReason};
use super::shared::timings::{RunTimes, TimingReporter};
use super::store::{BoundedConnection, ChoreError, FencedStore, Topic};
use crate::clock::Instant;
use crate::election::Leadership;

/// How long a leader to which the system refuses a connection tries again before it steps down.
const CONNECT_LIMIT: Duration = Duration::from_secs(1);
/// How often the scheduler's own timings are reported.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// How often consumers that are gone are deleted.
const CLEAN_UP_EVERY: Duration = Duration::from_secs(60);
/// How long a consumer without pending entries has to be idle before it is deleted.
const CONSUMER_IDLE: Duration = Duration::from_secs(10 * 60);

impl Chores {
    /// Does the chores until the term ends. If the system refuses a connection, this instance steps down: another one may get
    /// one.
    pub(crate) fn run(&self, leadership: &Leadership) {
        let mut connection = self.store.connection(&self.ending, self.settings.call_limit);
        self.run_term(leadership, &mut connection);
        if leadership.is_valid() && connection.is_refused_for(CONNECT_LIMIT) {
            return self.give_up(leadership);
        }
        leadership.lost().recv().ok();
    }

    fn give_up(&self, leadership: &Leadership) {
        let what = format!(
            "could not open a connection for the leader's work in group {:?}, so this instance steps down; raise the limit \
             of open files",
            self.store.keys.group,
        );
        self.callbacks.report(Error::new(ErrorKind::System, what));
        leadership.step_down();
    }

    /// Does the chores until the term ends, or the system has refused a connection for too long.
    fn run_term(&self, leadership: &Leadership, connection: &mut BoundedConnection) {
        let (group, id) = self.identity.wait();
        let term = LeaderTerm { chores: self, fenced: FencedStore::new(&self.store, leadership, group, id) };
        let mut state = TermState {
            term: &term,
            connection,
            delayed: DelayedScheduler::default(),
            periodic: PeriodicScheduler::default(),
            schedule_name: self.store.keys.schedule_timing().into(),
            schedule_times: RunTimes::default(),
            // A new reporter in each term, since it numbers its reports from 1.
            reporter: TimingReporter::new(format!("{}:{}", id.as_str(), term.fenced.token)),
            collected: CollectedTimings::default(),
            published: PublishedCapacity::default(),
            pruner: Pruner::new(self.settings.retention),
            migrator: Migrator::default(),
        };
        let Self { settings, wakeups, callbacks, ending, .. } = self;
        let mut chores = ChoreLoop { chores: TermState::chores(settings), wakeups, callbacks, ending };
        while leadership.is_valid() && !state.connection.is_refused_for(CONNECT_LIMIT) {
            chores.run_all_due(&mut state);
            if !matches!(chores.wait(leadership.lost()), WakeReason::Chore) {
                break;
            }
        }
        state.pruner.report(&term);
        state.migrator.log_progress(&term);
    }
}

/// What the chores remember during one term.
struct TermState<'a> {
    term: &'a LeaderTerm<'a>,
    connection: &'a mut BoundedConnection,
    delayed: DelayedScheduler,
    periodic: PeriodicScheduler,
    /// The name under which the time spent moving delayed tasks is reported.
    schedule_name: Arc<str>,
    schedule_times: RunTimes,
    reporter: TimingReporter,
    collected: CollectedTimings,
    published: PublishedCapacity,
    pruner: Pruner,
    migrator: Migrator,
}

impl TermState<'_> {
    /// The chores of a term that begins now, in the order in which they run.
    fn chores(settings: &Settings) -> Vec<Chore<Self>> {
        let (now, chore) = (Instant::now(), Chore::<Self>::new);
        vec![
            chore(now, |state| state.delayed.run(state.term, state.connection, &state.schedule_times))
                .woken_by(Topic::DelayedAdded),
            chore(now, |state| move_retries(state.term, state.connection)).woken_by(Topic::RetryAdded),
            chore(now, |state| state.periodic.run(state.term, state.connection))
                .woken_by(Topic::SchedulesChanged),
            chore(now, |Self { term, connection, collected, published, .. }| {
                capacity::decide(term, connection, collected.average, published)
            }),
            chore(now + settings.measure_every, |Self { term, connection, collected, .. }| {
                capacity::measure(term, connection, collected)?;
                Ok(Instant::now() + term.chores.settings.measure_every)
            }),
            chore(now + REPORT_EVERY, |state| {
                let times = iter::once((&state.schedule_name, &state.schedule_times));
                state.reporter.report(&state.term.chores.store, state.connection, times)?;
                Ok(Instant::now() + REPORT_EVERY)
            }),
            chore(now + CLEAN_UP_EVERY, |state| {
                state.term.fenced.delete_idle_consumers(state.connection, CONSUMER_IDLE)?;
                Ok(Instant::now() + CLEAN_UP_EVERY)
            }),
            chore(now, |state| state.pruner.run(state.term, state.connection)),
            chore(now, |state| state.migrator.run(state.term, state.connection)),
        ]
    }
}

/// Moves failed tasks whose next attempt is due back to the stream. Returns when to look again.
fn move_retries(term: &LeaderTerm<'_>, connection: &mut BoundedConnection) -> Result<Instant, ChoreError> {
    let began = Instant::now();
    let next = term.fenced.move_retries(connection, LOOK_FOR_RETRIES_EVERY)?;
    // Counted from before the call, so that no task is late for the time that it took.
    Ok(began + next.unwrap_or(term.chores.store.unless_polled(LOOK_FOR_RETRIES_EVERY)))
}
