//! The user's code for a task, with its payload type erased.

use std::error::Error as StdError;
use std::sync::{Arc, Once};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::metrics::TaskMetricsByQueue;
use crate::panics::caught;
use crate::runner::client::{BareHandler, Context, Hooks, TaskResult};
use crate::runner::model::{AnyTask, NextAttempt, Retry, Task, TextError};
use crate::runner::shared::timings::RunTimes;

/// A task with the user's code that runs it.
pub(crate) struct Handler {
    pub(crate) task: AnyTask,
    run: Box<RunTask>,
    /// For a test client, which has its own middleware.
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
    /// The payload cannot be read as the type that the task takes. Trying again does not help.
    Payload(serde_json::Error),
    Failed(TextError, NextAttempt),
    Panicked(TextError, NextAttempt),
}

impl Handler {
    pub(crate) fn new<P, E>(
        task: Task<P>,
        run: impl Fn(&Context, P) -> Result<(), E> + Send + Sync + 'static,
    ) -> Self
    where
        P: DeserializeOwned,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        let user_code = Arc::new(run);

        let shared = Arc::clone(&user_code);
        let bare = move |context: &Context, json: &RawValue| -> TaskResult {
            let payload = serde_json::from_str(json.get()).map_err(Retry::never)?;
            shared(context, payload).map_err(Into::into)
        };

        let run = move |hooks: &Hooks, context: &Context, json: &RawValue| {
            // This is outside the middleware, which could otherwise discard a task that another version can read.
            let payload = serde_json::from_str(json.get()).map_err(RunError::Payload)?;

            // The middleware sees a panic as an error.
            let mut has_panicked = false;
            let result = hooks.run(context, json.get(), || {
                let result = caught(|| user_code(context, payload).map_err(Into::into));
                has_panicked |= result.is_err();
                result
            });

            let failure = if has_panicked { RunError::Panicked } else { RunError::Failed };
            result.map_err(|error| failure(TextError::new(&*error), NextAttempt::of(&*error)))
        };

        let read = |payload: &RawValue| serde_json::from_str::<P>(payload.get()).map(drop);
        Self {
            task: task.into(),
            run: Box::new(run),
            bare: Arc::new(bare),
            read,
            times: RunTimes::default(),
            metrics: TaskMetricsByQueue::default(),
            queue: Arc::default(),
            other_queue_warning: Once::new(),
            missing_limits_warning: Once::new(),
        }
    }

    /// Whether the task can read this payload.
    pub(crate) fn check_payload(&self, payload: &RawValue) -> Result<(), serde_json::Error> {
        (self.read)(payload)
    }

    /// Warns once if a limited task arrives in another queue than its own.
    pub(crate) fn check_queue(&self, queue: &str) {
        if *self.queue != *queue {
            self.other_queue_warning.call_once(|| {
                crate::log::warn!(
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
            crate::log::warn!(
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

    /// Reads the payload, and runs the user's code inside the middleware. It catches any panic of either.
    pub(crate) fn run(&self, hooks: &Hooks, context: &Context, payload: &RawValue) -> Result<(), RunError> {
        caught(|| (self.run)(hooks, context, payload))
            .unwrap_or_else(|panic| Err(RunError::Panicked(TextError(panic), NextAttempt::ByBackoff)))
    }
}
