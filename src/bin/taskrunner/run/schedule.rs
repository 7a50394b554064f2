//! `--cron` and `--every`: the leader runs the command at each due time.
//!
//! All progress is in Redis, and all times are by its clock. A due time is marked as done in the write that records the
//! run's result, so the next leader repeats a run that has none.

use std::time::{Duration, SystemTime};

use taskrunner::election::{Error, RunOutcome};
use taskrunner::runner::Schedule;

use super::candidate::Candidate;
use super::exit::{EarlyExit, Ending};
use super::job::Job;
use super::progress::{Progress, Step, TICK};
use super::protocol::now;
use super::term::Term;
use crate::lines::rfc3339;
use crate::output::report;

/// The server's clock may drift or jump, so it is read at least this often.
const LONGEST_SLEEP: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A keeper that is killed in this many runs in a row is the command's doing, as with `kill -9 0`.
const MAX_KILLED_KEEPERS: u32 = 3;

pub(super) fn run(
    candidate: &Candidate<'_>,
    job: &mut Job<'_>,
    schedule: &Schedule,
) -> Result<Ending, EarlyExit> {
    let mut past = PastRuns::default();
    loop {
        let term = candidate.next_term()?;
        match lead(&term, job, schedule, &mut past)? {
            ScheduleEnd::Demoted => {}
            ScheduleEnd::HandOver(pause) => term.hand_over(pause),
            ScheduleEnd::Stopped(ending) => return Ok(ending),
        }
    }
}

/// What this process remembers across terms.
#[derive(Default)]
struct PastRuns {
    /// The last run, if its result did not reach Redis.
    unrecorded: Option<FinishedRun>,
    killed_keepers: u32,
}

#[derive(Clone, Copy)]
struct FinishedRun {
    due: SystemTime,
    done_until: SystemTime,
    ending: Ending,
    outcome: RunOutcome,
}

enum ScheduleEnd {
    Demoted,
    /// A run has failed, and the next one may succeed on another machine.
    HandOver(Duration),
    Stopped(Ending),
}

/// Follows the schedule for one term.
fn lead(
    term: &Term<'_>,
    job: &mut Job<'_>,
    schedule: &Schedule,
    past: &mut PastRuns,
) -> Result<ScheduleEnd, EarlyExit> {
    let (leadership, signals) = (&term.leadership, job.signals);
    let wait = job.options.lease.wait;
    // A machine that is alone must be back in time for the next run.
    let hand_over = |left: Duration| ScheduleEnd::HandOver(wait.min(left / 4));
    // Since when this instance has been free to start a run. Earlier due times were missed.
    let mut idle_since = None;
    let (mut has_failed, mut is_announced) = (false, false);
    while leadership.is_valid() {
        signals.check()?;
        let Some(status) = retry(term, job, || job.log.status())? else { break };
        let Step { due, done_until, skipped } =
            Progress::from(&status).step(schedule, *idle_since.get_or_insert(status.now));
        if let Some(first) = skipped {
            report(&format!("skipping the runs missed since {}", rfc3339(first)));
        }
        if let Some(due) = due {
            if has_failed {
                return Ok(hand_over(time_until(schedule.next_after(due), due)));
            }
            if status.next_due != Some(due)
                && retry(term, job, || job.log.set_due(leadership, None, Some(due)))?.is_none()
            {
                break;
            }
            let Some(ending) = run_due(term, job, due, done_until, past)? else { break };
            if let Ending::Stopped(_) = ending {
                return Ok(ScheduleEnd::Stopped(ending));
            }
            (idle_since, has_failed) = (None, ending.may_succeed_elsewhere());
            continue;
        }
        let next = schedule.next_after(done_until);
        let has_changed = (status.last_due, status.next_due) != (Some(done_until), next);
        if has_changed && retry(term, job, || job.log.set_due(leadership, Some(done_until), next))?.is_none()
        {
            break;
        }
        let left = time_until(next, status.now);
        if has_failed {
            return Ok(hand_over(left));
        }
        match next {
            Some(next) if !is_announced => {
                report(&format!("this instance leads; the next run is due at {}", rfc3339(next)));
            }
            None if has_changed => report("the schedule has no further due time"),
            _ => {}
        }
        is_announced = true;
        signals.wait(leadership.lost(), left.min(LONGEST_SLEEP) + TICK)?;
    }
    Ok(ScheduleEnd::Demoted)
}

fn time_until(next: Option<SystemTime>, from: SystemTime) -> Duration {
    next.map_or(LONGEST_SLEEP, |next| next.duration_since(from).unwrap_or_default())
}

/// Runs the command for a due time, and records it. Returns `None` if the term ended before the start.
fn run_due(
    term: &Term<'_>,
    job: &mut Job<'_>,
    due: SystemTime,
    done_until: SystemTime,
    past: &mut PastRuns,
) -> Result<Option<Ending>, EarlyExit> {
    let Some(record) = retry(term, job, || job.log.start(&term.leadership, Some(due)))? else {
        return Ok(None);
    };
    let name = format!("the run due at {}", rfc3339(due));
    let (run, detail) = if let Some(run) = past.unrecorded.take().filter(|run| run.due == due) {
        (run, format!("{}; recorded late", run.ending))
    } else {
        let ending = job.execute(term, Some(due))?;
        past.killed_keepers =
            if ending == Ending::KeeperKilled { past.killed_keepers.saturating_add(1) } else { 0 };
        let outcome =
            if past.killed_keepers < MAX_KILLED_KEEPERS { ending.outcome() } else { RunOutcome::Failed };
        if outcome == RunOutcome::Interrupted {
            report(&format!("{name} was interrupted and will be repeated: {ending}"));
            job.finish(term, &record, ending);
            if !matches!(ending, Ending::Stopped(_)) {
                job.signals.wait(term.leadership.lost(), RETRY_PAUSE)?;
            }
            return Ok(Some(ending));
        }
        if outcome != RunOutcome::Succeeded {
            report(&format!("{name} failed: {ending}"));
        }
        (FinishedRun { due, done_until, ending, outcome }, ending.to_string())
    };
    let recorded = retry(term, job, || job.log.complete(&record, run.outcome, &detail, run.done_until));
    if !matches!(recorded, Ok(Some(()))) {
        report(&format!("{name} may be repeated, because its result could not be recorded"));
        past.unrecorded = Some(run);
    }
    recorded.map(|_| Some(run.ending))
}

/// Calls Redis at least once, and repeats the call until it succeeds. Returns `None` if the term ends first.
///
/// No error is fatal: these settings have won the lease, so even a rejected login or permission may be restored.
fn retry<T>(
    term: &Term<'_>,
    job: &Job<'_>,
    call: impl Fn() -> Result<T, Error>,
) -> Result<Option<T>, EarlyExit> {
    let give_up_at = now() + job.options.lease.ttl;
    let mut failures = 0_u64;
    loop {
        match call() {
            Ok(value) => return Ok(Some(value)),
            Err(_) if !term.leadership.is_valid() => return Ok(None),
            // Renewals succeed, so nothing else would let another machine try.
            Err(error) if now() >= give_up_at => {
                report(&format!("stepping down, because the schedule cannot continue: {error}"));
                term.leadership.step_down();
                return Ok(None);
            }
            // A single failure may be just an idle connection that the server has closed.
            Err(error) if failures == 1 => report(&format!("the schedule is waiting for Redis: {error}")),
            Err(_) => {}
        }
        failures += 1;
        job.signals.wait(term.leadership.lost(), RETRY_PAUSE)?;
    }
}
