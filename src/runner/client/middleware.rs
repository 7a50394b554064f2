//! User code that runs around every task, on a worker or in a test client.

use std::error::Error as StdError;
use std::fmt;

use super::context::Context;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{FailedTask, FollowUpMark};

/// The result of a task, as [middleware](crate::runner::Builder::middleware) sees it.
pub type TaskResult = Result<(), Box<dyn StdError + Send + Sync>>;

/// The rest of the [middleware](crate::runner::Builder::middleware) chain, ending in the task's function.
#[must_use = "the task is skipped unless you call run()"]
pub struct Next<'a> {
    context: &'a Context,
    payload: &'a str,
    rest: &'a [Box<Middleware>],
    task: &'a mut dyn FnMut() -> TaskResult,
}

impl<'a> Next<'a> {
    /// The task's payload as JSON.
    #[must_use]
    pub fn payload(&self) -> &'a str {
        self.payload
    }

    /// Runs the remaining middleware and the task.
    ///
    /// If the task returns a [`Retry`](crate::runner::Retry), its `get_ref()` is the wrapped error. An `anyhow::Error`
    /// hides its outermost type, so only its `source()` chain can be downcast. To leave stops, timeouts and
    /// cancellations out of an error report, check [`is_cancelled`](crate::runner::Context::is_cancelled).
    ///
    /// # Errors
    ///
    /// The error that the task returned, which can be downcast to its original type. If the task panicked, an [`Error`]
    /// of kind [`Panicked`](ErrorKind::Panicked). If it returned `Ok` after it was [asked to end](Context#ending-early), one of
    /// the kind that [`Context::sleep`] returns.
    pub fn run(self) -> TaskResult {
        match self.rest.split_first() {
            Some((middleware, rest)) => middleware(self.context, Self { rest, ..self }),
            None => (self.task)(),
        }
    }
}

impl fmt::Debug for Next<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Next").field("context", self.context).finish_non_exhaustive()
    }
}

type Middleware = dyn Fn(&Context, Next<'_>) -> TaskResult + Send + Sync;
type DeadLetterCallback = dyn Fn(&FailedTask<'_>) + Send + Sync;

#[derive(Default)]
pub(crate) struct Hooks {
    /// Outermost first.
    pub(crate) middleware: Vec<Box<Middleware>>,
    pub(crate) dead_letter: Option<Box<DeadLetterCallback>>,
}

impl Hooks {
    /// Runs a task inside the middleware, without allocating. The outer error of `task` is the message of a panic.
    pub(crate) fn run(
        &self,
        context: &Context,
        payload: &str,
        task: impl FnOnce() -> Result<TaskResult, String>,
    ) -> TaskResult {
        let mut task = Some(task);
        let mut task = || {
            let task = task.take().expect("run() consumes the only Next");
            // Middleware may turn a failure into a success, which must not enqueue half of the follow-ups.
            let kept = if self.middleware.is_empty() {
                FollowUpMark::default()
            } else {
                context.workflow().effects.mark_follow_ups()
            };
            // What middleware has checked says nothing about the handler.
            context.run().may_know_end.set(false);
            let result = task().unwrap_or_else(|panic| Err(Error::new(ErrorKind::Panicked, panic).into()));
            let result = result.and_then(|()| Ok(context.check_finished()?));
            result.inspect_err(|_| context.workflow().effects.discard_follow_ups(kept))
        };
        Next { context, payload, rest: &self.middleware, task: &mut task }.run()
    }
}

impl fmt::Debug for Hooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hooks").field("middleware", &self.middleware.len()).finish_non_exhaustive()
    }
}
