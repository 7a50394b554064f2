//! The user's code for a task, with its payload type erased.
//!
//! `Hooks` has the user's *middleware*, which wraps each run.

use std::error::Error as StdError;
use std::sync::{Arc, Once};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::metrics::TaskMetricsByQueue;
use crate::base::caught;
use crate::runner::client::{BareHandler, Context, Hooks, TaskResult};
use crate::runner::model::{
    AnyTask, LONGEST_TIMEOUT, NextAttempt, Retry, Task, TaskMessage, TextError, read_json,
};
use crate::runner::shared::timings::RunTimes;

/// A task with the user's code that runs it.
pub(crate) struct Handler {
    pub(crate) task: AnyTask,
    run: Box<RunTask>,
    /// The user's code without middleware, for a test client, which has its own.
    pub(crate) bare: Arc<BareHandler>,
    /// Tries to read a payload as the type that the task takes.
    read: fn(&RawValue) -> Result<(), serde_json::Error>,
    pub(crate) times: RunTimes,
    pub(crate) metrics: TaskMetricsByQueue,
    /// The name of the queue to which this instance would dispatch the task.
    pub(crate) queue: Arc<str>,
    other_queue_warning: Once,
    missing_limits_warning: Once,
}

type RunTask = dyn Fn(&Hooks, &Context, &RawValue) -> Result<(), RunError> + Send + Sync;

/// Why a run did not succeed.
#[derive(Debug)]
pub(crate) enum RunError {
    /// The payload cannot be read as the type that the task takes. Another version of the program may read it.
    Payload(serde_json::Error),
    Failed(TextError, NextAttempt),
    Panicked(TextError, NextAttempt),
}

impl Handler {
    /// Wraps the user's code in closures that take the payload as JSON, so that all tasks have the same type of handler.
    pub(crate) fn new<P, E>(
        task: Task<P>,
        run: impl Fn(&Context, P) -> Result<(), E> + Send + Sync + 'static,
    ) -> Self
    where
        P: DeserializeOwned,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        let user_code = Arc::new(run);

        // A test client calls `bare`, inside its own middleware. Workers call `run`.
        let bare_code = Arc::clone(&user_code);
        let bare = move |context: &Context, json: &RawValue| -> TaskResult {
            let payload = read_json(json.get()).map_err(Retry::never)?;
            bare_code(context, payload).map_err(Into::into)
        };

        let run = move |hooks: &Hooks, context: &Context, json: &RawValue| {
            // The payload is read outside the middleware, which could otherwise discard a task that another version of the
            // program can read.
            let payload = read_json(json.get()).map_err(RunError::Payload)?;

            // The middleware sees a panic as an ordinary error, so only this flag tells the two apart afterwards.
            let mut has_panicked = false;
            let result = hooks.run(context, json.get(), || {
                let result = caught(|| user_code(context, payload).map_err(Into::into));
                has_panicked |= result.is_err();
                result
            });

            let run_error = if has_panicked { RunError::Panicked } else { RunError::Failed };
            result.map_err(|error| run_error(TextError::new(&*error), NextAttempt::of(&*error)))
        };

        let read = |payload: &RawValue| read_json::<P>(payload.get()).map(drop);
        Self {
            task: task.into(),
            run: Box::new(run),
            bare: Arc::new(bare),
            read,
            times: RunTimes::default(),
            metrics: TaskMetricsByQueue::default(),
            // The builder sets this when the task runner starts.
            queue: Arc::default(),
            other_queue_warning: Once::new(),
            missing_limits_warning: Once::new(),
        }
    }

    /// Fails if the task cannot read this payload.
    pub(crate) fn check_payload(&self, payload: &RawValue) -> Result<(), serde_json::Error> {
        (self.read)(payload)
    }

    /// Whether the task can read this payload. Also true if reading panics: the run then fails as a panic, instead of waiting
    /// for an instance that can read the payload.
    pub(crate) fn can_deserialize(&self, payload: &RawValue) -> bool {
        caught(|| self.check_payload(payload).is_ok()).unwrap_or(true)
    }

    /// Warns once if `queue`, where the task has arrived, is not its own. Call it only for a task with limits.
    pub(crate) fn check_queue(&self, queue: &str) {
        if *self.queue != *queue {
            self.other_queue_warning.call_once(|| {
                crate::base::log::warn!(
                    "task {:?} has arrived in queue {queue:?} instead of {:?}, and each queue counts its limits \
                     separately; dispatch it to one queue, and name that with Task::queue",
                    self.task.name(),
                    self.queue,
                );
            });
        }
    }

    /// Warns once of a task that was admitted under limits, although it has none here.
    pub(crate) fn warn_of_missing_limits(&self) {
        self.missing_limits_warning.call_once(|| {
            crate::base::log::warn!(
                "task {:?} was dispatched with limits but has none on this instance, so they lapse within seconds; \
                 outside a deploy, give it the same limits in producers and workers",
                self.task.name(),
            );
        });
    }

    pub(crate) fn retries(&self) -> u32 {
        self.task.retries()
    }

    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.task.timeout()
    }

    /// The retries of a task with this message. A bare name takes those of the producer.
    pub(crate) fn retries_of(&self, message: &TaskMessage<'_>) -> u32 {
        message.max_retries.filter(|_| self.task.is_bare()).unwrap_or(self.retries())
    }

    /// The same for its timeout.
    pub(crate) fn timeout_of(&self, message: &TaskMessage<'_>) -> Option<Duration> {
        let sent = message.timeout_ms.filter(|_| self.task.is_bare());
        sent.map(|ms| Duration::from_millis(ms.get()).min(LONGEST_TIMEOUT)).or(self.timeout())
    }

    /// Reads the payload, and runs the user's code inside the middleware. It catches any panic of either.
    pub(crate) fn run(&self, hooks: &Hooks, context: &Context, payload: &RawValue) -> Result<(), RunError> {
        caught(|| (self.run)(hooks, context, payload))
            .unwrap_or_else(|panic| Err(RunError::Panicked(TextError(panic), NextAttempt::ByBackoff)))
    }
}
