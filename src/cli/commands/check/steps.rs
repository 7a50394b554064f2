//! The tasks that `check --tasks` tries, and what must become of each. It calls the queue as a user's program would.
//!
//! Each payload is a label, under which the task's runs are counted.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::text::counted;
use crate::base::{Instant, locked};
use crate::redis::{CallError, ErrorCode};
use crate::runner::{
    Builder, Client, Completion, Context, DeadLetterFilter, Error, ErrorKind, Task, TaskResult,
    TaskWithResult,
};

/// The delay, the backoff and the period of the rate limit.
const PAUSE: Duration = Duration::from_millis(400);
/// How long a lock or a result is kept.
const LIFETIME: Duration = Duration::from_secs(60);
const PLANNED_FAILURE: &str = "this task fails on purpose";
const UNIQUE_TASK: &str = "check-unique";

/// One feature of the queue.
pub(super) struct CheckStep {
    pub(super) subject: &'static str,
    /// What to print if it has worked.
    pub(super) success: &'static str,
    /// How often each label must run.
    runs: &'static [(&'static str, usize)],
    /// Returns the id that `verify` needs.
    pub(super) dispatch: fn(&Producer<'_>) -> Result<String, Error>,
    /// Checks the outcome, once the tasks have run.
    pub(super) verify: fn(&Producer<'_>, &Sent) -> TaskResult,
}

pub(super) struct Producer<'a> {
    pub(super) client: &'a Client,
    pub(super) group: &'a str,
    pub(super) observed: &'a ObservedRuns,
}

pub(super) struct Sent {
    pub(super) id: String,
    /// When the dispatch began.
    pub(super) at: Instant,
}

/// What the handlers have done.
#[derive(Default)]
pub(super) struct ObservedRuns {
    runs: Mutex<Vec<(String, Instant)>>,
    has_dead_letter: AtomicBool,
    /// No task starts while this is locked.
    gate: Mutex<()>,
}

pub(super) const STEPS: [CheckStep; 9] = [
    CheckStep {
        subject: "plain",
        success: "a task ran once",
        runs: &[("plain", 1)],
        dispatch: |producer| plain().dispatch(producer.client, "plain"),
        verify: |_, _| Ok(()),
    },
    CheckStep {
        subject: "delayed",
        success: "a task ran once, after its delay",
        runs: &[("delayed", 1)],
        dispatch: |producer| Ok(plain().dispatch_after(producer.client, "delayed", PAUSE)?.id().to_owned()),
        verify: |producer, sent| producer.observed.has_waited("delayed", sent, PAUSE),
    },
    CheckStep {
        subject: "retry",
        success: "a task failed, and succeeded after its backoff",
        runs: &[("retried", 2)],
        dispatch: |producer| plain().dispatch(producer.client, "retried"),
        verify: |producer, sent| producer.observed.has_waited("retried", sent, PAUSE),
    },
    CheckStep {
        subject: "unique",
        success: "a duplicate was refused until the first task had ended",
        runs: &[("unique", 1)],
        dispatch: dispatch_twice,
        verify: |producer, _| Ok(unique(producer.group).dispatch(producer.client, "unlocked").map(drop)?),
    },
    CheckStep {
        subject: "rate_limit",
        success: "three tasks ran once each, no faster than their limit",
        runs: &[("limited 1", 1), ("limited 2", 1), ("limited 3", 1)],
        dispatch: |producer| {
            limited().dispatch(producer.client, "limited 1")?;
            limited().dispatch(producer.client, "limited 2")?;
            limited().dispatch(producer.client, "limited 3")
        },
        verify: |producer, sent| producer.observed.has_waited("limited", sent, 2 * PAUSE),
    },
    CheckStep {
        subject: "follow_up",
        success: "a task and its follow-up ran once each",
        runs: &[("parent", 1), ("follow-up", 1)],
        dispatch: |producer| plain().dispatch(producer.client, "parent"),
        verify: |_, _| Ok(()),
    },
    CheckStep {
        subject: "batch",
        success: "two members and their final task ran once each",
        runs: &[("member 1", 1), ("member 2", 1), ("final", 1)],
        dispatch: dispatch_batch,
        verify: |producer, sent| match producer.client.batch_info(&sent.id)? {
            Some(batch) if batch.is_finished && batch.succeeded == 2 => Ok(()),
            other => Err(format!("expected a finished batch with 2 successes, and found {other:?}").into()),
        },
    },
    CheckStep {
        subject: "result",
        success: "a task's result reached the caller",
        runs: &[("echo", 1)],
        dispatch: |producer| echo().dispatch(producer.client, "echo"),
        verify: |producer, sent| match echo().wait(producer.client, &sent.id, PAUSE)? {
            Some(Completion::Succeeded(value)) if value == "echo" => Ok(()),
            Some(other) => Err(format!("the result is wrong: {other:?}").into()),
            None => Err("the task ran, but no result arrived".into()),
        },
    },
    CheckStep {
        subject: "dead_letter",
        success: "a task failed both attempts and became a dead letter",
        runs: &[("failing", 2)],
        dispatch: |producer| plain().dispatch(producer.client, "failing"),
        verify: |producer, _| verify_dead_letter(producer),
    },
];

pub(super) fn register(builder: Builder, observed: &Arc<ObservedRuns>) -> Builder {
    let observed = Arc::clone(observed);
    let run = move |context: &Context, label: String| observed.run(context, &label);
    builder
        .task(plain(), run.clone())
        // Only the producer needs the key.
        .task(unique(""), run.clone())
        .task(limited(), run.clone())
        .task_with_result(echo(), move |context, label: String| run(context, label.clone()).map(|()| label))
}

pub(super) fn is_planned(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Failed | ErrorKind::Lost) && error.to_string().contains(PLANNED_FAILURE)
}

/// The name of the unique task's lock.
pub(super) fn lock_name(group: &str) -> String {
    format!("{UNIQUE_TASK}:{group}")
}

impl ObservedRuns {
    /// Fails unless each task of the step has run exactly as often as it should.
    pub(super) fn count_runs(&self, step: &CheckStep) -> Result<(), String> {
        for &(label, expected) in step.runs {
            match self.runs_of(label) {
                count if count == expected => {}
                0 => return Err(format!("task {label:?} did not run")),
                count => {
                    return Err(format!(
                        "task {label:?} ran {} instead of {expected}",
                        counted(count, "time")
                    ));
                }
            }
        }
        Ok(())
    }

    /// Whether a task of the step has run too often, which no wait can undo.
    pub(super) fn has_repeats(&self, step: &CheckStep) -> bool {
        step.runs.iter().any(|&(label, expected)| self.runs_of(label) > expected)
    }

    /// Takes the runner's report of a planned failure.
    pub(super) fn record_failure(&self, error: &Error) {
        self.has_dead_letter.fetch_or(error.kind() == ErrorKind::Lost, Ordering::Relaxed);
    }

    fn runs_of(&self, label: &str) -> usize {
        locked(&self.runs).iter().filter(|(ran, _)| ran == label).count()
    }

    fn run(&self, context: &Context, label: &str) -> TaskResult {
        drop(locked(&self.gate));
        locked(&self.runs).push((label.to_owned(), Instant::now()));
        match (label, context.attempt()) {
            ("retried", 1) | ("failing", _) => Err(PLANNED_FAILURE.into()),
            ("parent", _) => Ok(context.then(plain(), "follow-up")?),
            _ => Ok(()),
        }
    }

    /// Fails if all runs whose label has this prefix came too soon.
    fn has_waited(&self, prefix: &str, sent: &Sent, wait: Duration) -> TaskResult {
        // The server rounds its times, and the nodes of a cluster have different clocks.
        let earliest = sent.at + wait * 3 / 4;
        match locked(&self.runs).iter().any(|(label, at)| label.starts_with(prefix) && *at >= earliest) {
            true => Ok(()),
            false => Err(format!("task {prefix:?} ran too early: it should have waited {wait:?}").into()),
        }
    }
}

fn plain() -> Task<String> {
    Task::new("check").retries(1).backoff(|_| PAUSE)
}

/// All groups share the names of locks, so the key is the group's name.
fn unique(group: &str) -> Task<String> {
    let key = group.to_owned();
    Task::new(UNIQUE_TASK).unique_by(LIFETIME, move |_| key.clone())
}

fn limited() -> Task<String> {
    Task::new("check-limited").rate_limit(1, PAUSE)
}

fn echo() -> TaskWithResult<String, String> {
    Task::new("check-echo").returning(LIFETIME)
}

/// A duplicate that is accepted shows up as a second run.
fn dispatch_twice(producer: &Producer<'_>) -> Result<String, Error> {
    let _gate = locked(&producer.observed.gate);
    let task = unique(producer.group);
    let id = task.dispatch(producer.client, "unique")?;
    match task.dispatch(producer.client, "unique") {
        Err(error) if error.kind() != ErrorKind::Duplicate => Err(error),
        _ => Ok(id),
    }
}

fn dispatch_batch(producer: &Producer<'_>) -> Result<String, Error> {
    let mut batch = producer.client.batch(plain(), "final")?;
    batch.add(plain(), "member 1")?;
    batch.add(plain(), "member 2")?;
    batch.seal()?;
    Ok(batch.id().to_owned())
}

fn verify_dead_letter(producer: &Producer<'_>) -> TaskResult {
    if !producer.observed.has_dead_letter.load(Ordering::Relaxed) {
        return Err("the task failed, but did not become a dead letter".into());
    }
    match producer.client.dead_letters(&DeadLetterFilter::all(), 100) {
        Ok(letters) if letters.len() == 1 => Ok(()),
        Ok(letters) => Err(format!("found {} dead letters instead of 1", letters.len()).into()),
        // A runner needs no permission to read them.
        Err(error) if CallError::code_in(&error).is_some_and(ErrorCode::is_denial) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
