//! The course of `check --tasks`: elect, hand over, run the tasks and clean up, all within a time limit.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};

use super::scratch::ScratchGroup;
use super::steps::{Producer, STEPS, Sent};
use crate::base::{Instant, named_thread};
use crate::checks::Finding;
use crate::cli::output::{CliError, io_error, report, thread_refused};
use crate::cli::process::{EarlyExit, Signals};
use crate::election::RedisStore;
use crate::runner::TaskRunner;

// These count from the start of the command, which must end within 30 s.
/// The look at permissions and settings takes about ten round trips.
pub(super) const FIRST_LOOK_LIMIT: Duration = Duration::from_secs(6);
/// When all waits end, so that there is time left to watch for repeats and to say what is missing.
const WAIT_LIMIT: Duration = Duration::from_secs(20);
const TRIAL_LIMIT: Duration = Duration::from_secs(22);
const TOTAL_LIMIT: Duration = Duration::from_millis(29_500);

/// The longest clean-up, as after an early Ctrl-C.
const CLEAN_UP_LIMIT: Duration = Duration::from_secs(12);
/// The end of the clean-up is reserved for deleting the keys.
const TIME_TO_DELETE: Duration = Duration::from_secs(3);
/// How long one wait lasts after an error that distance does not explain.
const WAIT_LIMIT_AFTER_FAULT: Duration = Duration::from_secs(5);
/// How long to watch for runs that should not happen. A runner repeats a failed call within a second.
const WATCH_FOR_REPEATS: Duration = Duration::from_millis(1500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The text of each step that follows a failed election or handover.
pub(super) const NOT_TRIED: &str = "not tried";

const ACL_ADVICE: &str = "run ACL LOG to see what was refused; this user needs the commands that the guide's page on Redis \
    lists for a task runner, and ~taskrunner:* ~{taskrunner:* &taskrunner:* for the scratch group";
const SERVER_ADVICE: &str = "fix the cause before you rely on this server for tasks";
const SLOW_ADVICE: &str = "the check ran out of time, so the server may only be slow or far away; \
    run it again from a machine near the server";

/// What has worked, or what has not.
type StepResult = Result<&'static str, String>;

/// Tries the queue in a new group of this name, and deletes the group even if a signal ends the trial.
pub(super) fn run(store: &RedisStore, name: &str, start: Instant) -> Result<Vec<Finding>, EarlyExit> {
    let signals = Signals::listen().map_err(|error| io_error("cannot handle signals", &error))?;
    let group = ScratchGroup::start(store, name).map_err(|error| CliError::Runtime(error.to_string()))?;
    let group = Arc::new(group);

    let results = collect_results(&group, &signals, start);
    let is_out_of_time = Instant::now() >= start + WAIT_LIMIT;
    let cleaned = clean_up(&group, (start + TOTAL_LIMIT).min(Instant::now() + CLEAN_UP_LIMIT));
    if let (Err(_), Err(left)) = (&results, &cleaned) {
        report(left);
    }

    let has_fault = group.errors.has_fault() || STEPS.iter().any(|step| group.observed.has_repeats(step));
    let advice = if group.errors.has_denial() {
        ACL_ADVICE
    } else if !has_fault && (is_out_of_time || group.errors.has_timeout()) {
        SLOW_ADVICE
    } else {
        SERVER_ADVICE
    };
    let mut findings = Vec::from_iter(results?.into_iter().map(|(subject, result)| match result {
        Ok(text) => Finding::good(subject, text),
        Err(text) => Finding::problem(subject, text, advice),
    }));
    findings
        .extend(group.errors.all().iter().map(|error| Finding::problem("error", error.to_string(), advice)));
    findings.push(match cleaned {
        Ok(()) => Finding::good("clean_up", "the scratch group was deleted"),
        Err(left) => Finding::problem("clean_up", left, "delete those keys by hand"),
    });
    Ok(findings)
}

/// Returns a result for each subject. Nothing more is tried once the election or the handover has failed.
fn collect_results(
    group: &Arc<ScratchGroup>,
    signals: &Signals,
    start: Instant,
) -> Result<Vec<(&'static str, StepResult)>, EarlyExit> {
    let incoming =
        spawn(group, move |group, results| Trial { group, results, end: start + WAIT_LIMIT }.run())?;

    let end = start + TRIAL_LIMIT;
    let mut results = Vec::new();
    while let Some(result) = signals.wait(&incoming, end.time_left())? {
        results.push(result);
        results.extend(incoming.try_iter());
    }

    let missing = match end.time_left().is_zero() {
        true => format!("no outcome within {WAIT_LIMIT:?}"),
        false => NOT_TRIED.to_owned(),
    };
    let subjects = ["election", "handover"].into_iter().chain(STEPS.map(|step| step.subject));
    Ok(subjects.zip(results.into_iter().chain(std::iter::repeat(Err(missing)))).collect())
}

/// The error says which keys are left.
fn clean_up(group: &Arc<ScratchGroup>, end: Instant) -> Result<(), String> {
    let time_to_stop = || end.time_left().saturating_sub(TIME_TO_DELETE);
    let stops = [0, 1].map(|index| {
        spawn(group, move |group, stopped| {
            group.stop(&group.runners[index]);
            stopped.send(()).ok();
        })
    });
    let stopped = stops.iter().flatten().filter(|stop| stop.recv_timeout(time_to_stop()).is_ok()).count();

    group.delete_keys(end)?;
    if stopped < stops.len() {
        return Err(format!("{}: a runner did not stop in time", group.possible_leftovers()));
    }
    Ok(())
}

/// Runs blocking calls on a thread that is not joined, because their timeouts can add up to more than our limit.
fn spawn<T: Send + 'static>(
    group: &Arc<ScratchGroup>,
    body: impl FnOnce(&ScratchGroup, Sender<T>) + Send + 'static,
) -> Result<Receiver<T>, CliError> {
    let group = Arc::clone(group);
    let (sender, receiver) = unbounded();
    named_thread("tr-check").spawn(move || body(&group, sender)).map_err(thread_refused)?;
    Ok(receiver)
}

struct Trial<'a> {
    group: &'a ScratchGroup,
    /// Takes them in the order of the subjects.
    results: Sender<StepResult>,
    end: Instant,
}

impl Trial<'_> {
    fn run(&self) {
        match self.elect_and_hand_over() {
            Ok(leader) => self.run_tasks(leader),
            Err(failure) => self.send(Err(failure)),
        }
    }

    /// Returns the runner that is left.
    fn elect_and_hand_over(&self) -> Result<&TaskRunner, String> {
        let runners = &self.group.runners;
        let token = |index: usize| Some(runners[index].elector().leadership()?.token());

        let elected = self.wait_for(|| (0..2).find_map(|index| Some((index, token(index)?))));
        let (leader, old_token) = elected.ok_or_else(|| self.not_elected(&runners[0]))?;
        let follower = 1 - leader;
        if runners.iter().all(TaskRunner::is_leader) {
            return Err("both instances became the leader".to_owned());
        }
        self.send(Ok("one of two instances became the leader"));

        self.group.stop(&runners[leader]);
        let new_token =
            self.wait_for(|| token(follower)).ok_or_else(|| self.not_elected(&runners[follower]))?;
        if new_token <= old_token {
            return Err(format!("the new leader's token {new_token} is not greater than {old_token}"));
        }
        self.send(Ok("the leader stopped, and the other instance took over"));
        Ok(&runners[follower])
    }

    fn not_elected(&self, runner: &TaskRunner) -> String {
        match runner.elector().status().last_error {
            Some((error, _)) => format!("nobody became the leader: {error}"),
            None => "nobody became the leader".to_owned(),
        }
    }

    /// Runs all steps side by side, so that one that never ends takes no time from the others.
    fn run_tasks(&self, runner: &TaskRunner) {
        let ScratchGroup { name, observed, errors, .. } = self.group;
        let producer = Producer { client: runner.client(), group: name, observed };
        let dispatches = STEPS.map(|step| {
            let at = Instant::now();
            (step.dispatch)(&producer).map(|id| Sent { id, at }).inspect_err(|error| errors.add(error))
        });

        let mut outcomes = STEPS.map(|_| Err(String::new()));
        self.wait_for(|| {
            let mut is_done = true;
            for ((step, sent), outcome) in STEPS.iter().zip(&dispatches).zip(&mut outcomes) {
                let (Ok(sent), Err(_)) = (sent, &outcome) else { continue };
                let verify = |()| (step.verify)(&producer, sent).map_err(|error| error.to_string());
                *outcome = observed.count_runs(step).and_then(verify);
                is_done &= outcome.is_ok() || observed.has_repeats(step);
            }
            is_done.then_some(())
        });
        thread::sleep(WATCH_FOR_REPEATS);

        let cause =
            errors.first_cause().map(|cause| format!("; the first error was: {cause}")).unwrap_or_default();
        for ((step, sent), outcome) in STEPS.iter().zip(dispatches).zip(outcomes) {
            self.send(match (sent, observed.count_runs(step).and(outcome)) {
                (Err(error), _) => Err(error.to_string()),
                (Ok(_), Err(failure)) => Err(failure + &cause),
                (Ok(_), Ok(())) => Ok(step.success),
            });
        }
    }

    /// Polls until there is a value, or the time is up.
    fn wait_for<T>(&self, mut look: impl FnMut() -> Option<T>) -> Option<T> {
        let end_after_fault = self.end.min(Instant::now() + WAIT_LIMIT_AFTER_FAULT);
        loop {
            let found = look();
            let end = if self.group.errors.has_fault() { end_after_fault } else { self.end };
            if found.is_some() || Instant::now() >= end {
                return found;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn send(&self, result: StepResult) {
        // The command may have stopped waiting.
        self.results.send(result).ok();
    }
}
