//! `--cron` and `--every`: the leader runs the command at each due time.
//!
//! All progress is in Redis, and all times are by its clock. A due time is marked as done in the write that records the
//! run's result, so the next leader repeats a run that has none.

use std::time::{Duration, SystemTime};

use taskrunner::election::{Error, ErrorKind, RunOutcome};
use taskrunner::runner::Schedule;

use super::candidate::Candidate;
use super::exit::{EarlyExit, Ending};
use super::job::Job;
use super::progress::{Progress, Step, TICK};
use super::signals::Signals;
use super::term::Term;
use crate::lines::rfc3339;
use crate::output::report;

/// The server's clock may drift or jump, so it is read at least this often.
const LONGEST_SLEEP: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(super) fn run(
    candidate: &Candidate<'_>,
    job: &mut Job<'_>,
    schedule: &Schedule,
) -> Result<Ending, EarlyExit> {
    loop {
        let term = candidate.next_term()?;
        match lead(&term, job, schedule)? {
            TermEnd::Demoted => {}
            TermEnd::HandOver(pause) => term.hand_over(pause),
            TermEnd::Stopped(ending) => return Ok(ending),
        }
    }
}

enum TermEnd {
    Demoted,
    /// A run has failed, and the next one may succeed on another machine.
    HandOver(Duration),
    Stopped(Ending),
}

/// Follows the schedule for one term.
fn lead(term: &Term<'_>, job: &mut Job<'_>, schedule: &Schedule) -> Result<TermEnd, EarlyExit> {
    let (leadership, signals) = (&term.leadership, job.signals);
    // Since when this instance has been free to start a run. Earlier due times were missed.
    let mut idle_since = None;
    let (mut has_failed, mut is_announced) = (false, false);
    while leadership.is_valid() {
        signals.check()?;
        let Some(status) = retry(term, signals, || job.log.status())? else { break };
        let Step { due, done_until, skipped } =
            Progress::from(&status).step(schedule, *idle_since.get_or_insert(status.now));
        if let Some(first) = skipped {
            report(&format!("skipping the runs missed since {}", rfc3339(first)));
        }
        if let Some(due) = due {
            let Some(ending) = run_due(term, job, due, done_until)? else { break };
            if let Ending::Stopped(_) = ending {
                return Ok(TermEnd::Stopped(ending));
            }
            (idle_since, has_failed) = (None, ending.is_failure());
            continue;
        }
        let next = schedule.next_after(done_until);
        let has_changed = (status.last_due, status.next_due) != (Some(done_until), next);
        if has_changed
            && retry(term, signals, || job.log.set_due(leadership, Some(done_until), next))?.is_none()
        {
            break;
        }
        let left = next.map_or(LONGEST_SLEEP, |next| next.duration_since(status.now).unwrap_or_default());
        if has_failed {
            // A machine that is alone must be back in time.
            return Ok(TermEnd::HandOver(job.options.lease.wait.min(left / 4)));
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
    Ok(TermEnd::Demoted)
}

/// Runs the command for a due time, and records it. Returns `None` if the term ended before the start.
fn run_due(
    term: &Term<'_>,
    job: &mut Job<'_>,
    due: SystemTime,
    done_until: SystemTime,
) -> Result<Option<Ending>, EarlyExit> {
    let Some(record) = retry(term, job.signals, || job.log.start(&term.leadership, Some(due)))? else {
        return Ok(None);
    };
    let ending = job.execute(term, Some(due))?;
    let run = format!("the run due at {}", rfc3339(due));
    if ending.outcome() == RunOutcome::Interrupted {
        report(&format!("{run} was interrupted and will be repeated: {ending}"));
        job.finish(term, &record, ending);
        if !matches!(ending, Ending::Stopped(_)) {
            job.signals.wait(term.leadership.lost(), RETRY_PAUSE)?;
        }
        return Ok(Some(ending));
    }
    if ending.is_failure() {
        report(&format!("{run} failed: {ending}"));
    }
    let recorded = retry(term, job.signals, || {
        job.log.complete(&record, ending.outcome(), &ending.to_string(), done_until)
    });
    if !matches!(recorded, Ok(Some(()))) {
        report(&format!("{run} may be repeated, because its result could not be recorded"));
    }
    recorded.map(|_| Some(ending))
}

/// Calls Redis at least once, and repeats the call until it succeeds. Returns `None` if the term ends first.
fn retry<T>(
    term: &Term<'_>,
    signals: &Signals,
    call: impl Fn() -> Result<T, Error>,
) -> Result<Option<T>, EarlyExit> {
    let mut failures = 0_u64;
    loop {
        match call() {
            Ok(value) => return Ok(Some(value)),
            Err(error) if error.kind() == ErrorKind::Permanent => return Err(error.into()),
            Err(_) if !term.leadership.is_valid() => return Ok(None),
            // A single failure may be just an idle connection that the server has closed.
            Err(error) if failures == 1 => report(&format!("the schedule is waiting for Redis: {error}")),
            Err(_) => {}
        }
        failures += 1;
        signals.wait(term.leadership.lost(), RETRY_PAUSE)?;
    }
}
