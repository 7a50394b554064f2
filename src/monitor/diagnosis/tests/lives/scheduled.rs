//! Generated lives of a scheduled job, through the real planner, record and diagnosis, in virtual time.
//!
//! The judge knows only when the job was due and when it succeeded.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::job::{Behavior, Bug, SimulatedJob};
use super::{HOUR, MINUTE, pick, search, seeds};
use crate::base::between;
use crate::jobs::planner::Timetable;
use crate::records::RunOutcome;
use crate::runner::ProblemKind;
use crate::schedule::{Missed, Schedule};

/// Why a job stops succeeding.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    EveryRun(Behavior),
    /// The runs differ, but none succeeds.
    AnyRun,
    NoMachine,
    /// The machines are away at each due time, which is then skipped.
    AwayWhenDue,
}

const BAD_BEHAVIORS: [Behavior; 5] =
    [Behavior::Fails, Behavior::TimesOut, Behavior::Hangs, Behavior::IsInterrupted, Behavior::Crashes];

/// A job, and the random source of what happens to it.
struct Life {
    job: SimulatedJob,
    interval: Duration,
    /// How long a successful run takes.
    usual: Duration,
    tick: Duration,
    random: StdRng,
}

impl Life {
    fn new(seed: u64, bug: Bug) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let interval = pick(&mut random, &[MINUTE, 5 * MINUTE, HOUR, 24 * HOUR]);
        let tick = interval / 6;
        let usual = pick(&mut random, &[Duration::ZERO, interval / 2, 2 * interval]).min(30 * MINUTE);
        let timetable = Timetable {
            schedule: Schedule::every(interval),
            missed: pick(&mut random, &[Missed::Once, Missed::Skip, Missed::All]),
            max_late: pick(&mut random, &[None, Some(tick)]),
            retries: pick(&mut random, &[0, 2, 20]),
            retry_delay: pick(&mut random, &[Duration::ZERO, HOUR, 100 * HOUR]),
        };
        Self { job: SimulatedJob::new(timetable, bug), interval, usual, tick, random }
    }

    /// Lets the job work, with what operators and deploys do to a healthy one. No setback follows another before a success.
    fn work(&mut self, ticks: u32) -> Result<(), String> {
        let retries_at_once = self.job.timetable.retries > 0 && self.job.timetable.retry_delay.is_zero();
        let mut setbacks = vec![Behavior::IsInterrupted, Behavior::Crashes];
        setbacks.extend(retries_at_once.then_some(Behavior::Fails));

        for _ in 0..ticks {
            match self.random.random_range(0..40) {
                // A pause would leave a setback unrepaired.
                0 if self.job.has_just_succeeded() => self.job.pause(),
                1..5 => self.job.resume(),
                5..8 if self.job.is_idle() => self.job.restart_machine(),
                8 if self.job.is_idle() && self.job.has_just_succeeded() => self.job.run_by_hand_and_abort(),
                _ => {}
            }
            let has_setback = self.job.has_just_succeeded() && self.random.random_ratio(1, 4);
            let behavior = if has_setback { pick(&mut self.random, &setbacks) } else { Behavior::Succeeds };
            self.job.advance(self.tick, [behavior, Behavior::Succeeds, Behavior::Succeeds], self.usual);

            if let Some(problem) = self.job.critical_problem() {
                return Err(format!("a healthy job is critical: {problem:?}"));
            }
            if !self.job.notifications.is_empty() {
                return Err(format!("a healthy job has notified: {:?}", self.job.notifications));
            }
        }
        self.job.resume();
        Ok(())
    }

    /// Keeps a fault going until long after its bound.
    fn fail_with(&mut self, fault: Fault) -> Result<(), String> {
        let is_attended = !matches!(fault, Fault::NoMachine | Fault::AwayWhenDue);
        let mut late_ticks = 0;
        while late_ticks < 30 || is_attended && self.job.notifications.is_empty() {
            let behavior = match fault {
                Fault::EveryRun(behavior) => behavior,
                _ => pick(&mut self.random, &BAD_BEHAVIORS),
            };
            let is_almost_due = between(self.job.now, self.job.due_after(self.job.now)) <= self.tick;
            let is_away = fault == Fault::NoMachine || fault == Fault::AwayWhenDue && is_almost_due;
            self.job.set_away(is_away);
            self.job.advance(self.tick, [behavior; 3], self.usual);

            let is_hung = self.job.hangs_since().is_some_and(|at| at + self.hang_limit() < self.job.now);
            if is_hung
                && self.job.has_succeeded
                && self.job.problems().iter().all(|problem| problem.kind != ProblemKind::LongRun)
            {
                return Err(format!("a hung run is not reported: {fault:?}"));
            }

            let undone_for = between(self.job.due_after(self.job.done_at), self.job.now);
            // A run that begins just before the bound may hang, and is notified only as that.
            if is_attended && undone_for > 2 * self.bound() && self.job.notifications.is_empty() {
                return Err(format!("stopped work is not notified: {fault:?}"));
            }
            if undone_for >= self.bound() {
                late_ticks += 1;
                if self.job.critical_problem().is_none() {
                    return Err(format!("stopped work is not reported: {fault:?}"));
                }
            }
        }

        let notifications = &self.job.notifications;
        match notifications.iter().filter(|detail| detail.contains("has still not succeeded")).count() {
            0 | 1 => Ok(()),
            _ => Err(format!("stopped work is notified again: {notifications:?}")),
        }
    }

    /// How long after its first undone due time the job must be critical.
    fn bound(&self) -> Duration {
        self.hang_limit().max(2 * self.interval) + self.tick
    }

    fn hang_limit(&self) -> Duration {
        let hang = if self.job.has_succeeded { (3 * self.usual).max(10 * MINUTE) } else { HOUR };
        // A run ends with a tick, so it can be recorded as that much longer.
        hang + 3 * self.tick
    }

    /// An operator pauses the job while looking for the cause.
    fn pause(&mut self) -> Result<(), String> {
        self.job.set_away(false);
        self.job.pause();
        for _ in 0..8 {
            self.job.advance(self.tick, [Behavior::Fails; 3], self.usual);
            if let Some(problem) = self.job.critical_problem() {
                return Err(format!("a paused job is critical: {problem:?}"));
            }
        }
        self.job.resume();
        Ok(())
    }

    /// After a repair, the next success clears everything.
    fn recover(&mut self) -> Result<(), String> {
        self.job.set_away(false);
        self.job.restart_machine();
        self.job.ask_for_run();
        let stopped_at = self.job.done_at;
        for _ in 0..200 {
            self.job.advance(self.tick, [Behavior::Succeeds; 3], self.usual);
            if self.job.done_at > stopped_at {
                return self
                    .job
                    .critical_problem()
                    .map_or(Ok(()), |it| Err(format!("it stays critical: {it:?}")));
            }
        }
        Err("the job never succeeds again".to_owned())
    }
}

fn live(seed: u64, bug: Bug) -> Result<(), String> {
    let mut life = Life::new(seed, bug);
    let healthy_ticks = pick(&mut life.random, &[0, 20, 100]);
    life.work(healthy_ticks)?;

    let faults =
        [&BAD_BEHAVIORS.map(Fault::EveryRun)[..], &[Fault::AnyRun, Fault::NoMachine, Fault::AwayWhenDue]];
    let fault = pick(&mut life.random, &faults.concat());
    life.fail_with(fault)?;
    if life.random.random() {
        life.pause()?;
    }
    life.recover()
}

#[test]
#[ignore = "slow"]
fn stopped_work_is_critical_until_it_succeeds_and_healthy_work_never_is() -> Result<(), String> {
    search(seeds(), |seed| live(seed, |_| {}))
}

#[test]
#[ignore = "slow"]
fn a_restart_with_a_new_schedule_restarts_the_clock_and_one_with_the_same_does_not() {
    let timetable = Timetable {
        schedule: Schedule::every(MINUTE),
        missed: Missed::Once,
        max_late: None,
        retries: 2,
        retry_delay: 100 * HOUR,
    };
    let mut job = SimulatedJob::new(timetable, |_| {});
    for _ in 0..15 {
        job.advance(MINUTE, [Behavior::Fails; 3], Duration::ZERO);
    }
    job.restart_machine();
    assert!(job.critical_problem().is_some());

    job.timetable.schedule = Schedule::every(2 * MINUTE);
    job.restart_machine();
    assert_eq!(job.critical_problem().map(|problem| problem.kind), None);
}

#[test]
#[ignore = "slow"]
fn a_job_that_is_resumed_without_a_machine_is_critical_even_if_its_last_run_was_by_hand() -> Result<(), String>
{
    let mut life = Life::new(1, |_| {});
    life.job.run_by_hand_and_abort();
    life.job.restart_machine();
    life.job.pause();
    life.job.advance(2 * life.interval, [Behavior::Succeeds; 3], life.usual);
    life.job.resume();
    life.fail_with(Fault::NoMachine)
}

#[test]
#[ignore = "slow"]
fn the_judge_notices_planted_bugs() {
    let bugs: [(Bug, &str); 5] = [
        // A new leader, a skip and a repeat each restart the clock.
        (|job| job.status.job.resumed_at = job.status.leader_since, "not reported"),
        (|job| job.runs.retain(|run| run.outcome != RunOutcome::Skipped), "not reported"),
        (
            |job| job.status.last_success = job.status.last_run.as_ref().map(|run| run.started_at),
            "not reported",
        ),
        // A pause does not.
        (|job| job.status.job.resumed_at = None, "healthy job is critical"),
        // No leader seems to obey a pause.
        (|job| job.status.job.declared = None, "paused job is critical"),
    ];
    for (number, (bug, verdict)) in bugs.into_iter().enumerate() {
        let found = search(1..1000, |seed| live(seed, bug)).expect_err("the bug is noticed");
        assert!(found.contains(verdict), "bug {number}: {found}");
    }
}
