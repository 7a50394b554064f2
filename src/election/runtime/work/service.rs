//! A service: leader work that is made of a start and a stop.

use std::error::Error as StdError;
use std::sync::Arc;
use std::thread;

use super::WorkFunction;
use crate::base::{message_of, with_causes};
use crate::election::leadership::Leadership;
use crate::election::model::WorkResult;

/// The leader work that runs a service for the length of each term. `start` gets the shard's name.
///
/// `S` is the running service. The compiler infers `StartKind` and `StopKind`, which select how the start's error `E`
/// and the stop's result `R` are converted.
pub(crate) fn service_work<S, E, R, StartKind, StopKind>(
    start: impl Fn(&str, Leadership) -> Result<S, E> + Send + Sync + 'static,
    stop: impl Fn(S) -> R + Send + Sync + 'static,
) -> WorkFunction
where
    E: ServiceError<StartKind>,
    R: StopResult<StopKind>,
{
    Arc::new(move |shard, leadership| {
        // Start no service for a term that has already ended.
        leadership.check()?;

        // The heartbeat, if one is set, detects a job that hangs. This thread only starts and stops the service, so it
        // must not count as one of the job's threads.
        leadership.with_heartbeat(|heartbeat| heartbeat.forget_work_thread());
        // Rebalancing can interrupt only a `start` that keeps checking its term, so `start_service` counts the checks.
        let service = match leadership.start_service(|leadership| start(shard, leadership)) {
            Ok(service) => service,
            Err(error) => return error.into_work_result(&leadership),
        };
        // A finished start counts as progress, so the service's threads get a full heartbeat period to report theirs.
        leadership.with_heartbeat(|heartbeat| heartbeat.progress());

        leadership.wait_until_ended();
        leadership.wait_until_end_is_logged();
        // If `stop` panics, the service may still be running. `stop_job` records that for the health check.
        let stopped = leadership.stop_job("the service's stop", || stop(service));
        stopped.into_work_result(&leadership)
    })
}

// Users cannot name the following items, so they are free to change. The compiler infers `Kind`. It is there because no single
// conversion accepts both `Box<dyn Error>` and `Box<dyn Error + Send + Sync>`, and two would count as overlapping.

/// The error of a service's start or stop.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the error of a service",
    note = "use a type that implements `std::error::Error + Send + Sync`, a `Box<dyn Error>`, an `anyhow::Error` or a string"
)]
pub trait ServiceError<Kind> {
    /// Converts the error to the result of the leader work, where an `Err` can fail the term.
    fn into_work_result(self, leadership: &Leadership) -> WorkResult;
}

#[derive(Debug)]
pub enum Sendable {}

#[derive(Debug)]
pub enum NotSendable {}

impl<E: Into<Box<dyn StdError + Send + Sync>>> ServiceError<Sendable> for E {
    fn into_work_result(self, _: &Leadership) -> WorkResult {
        Err(self.into())
    }
}

/// This error is not `Send`, so only its text can reach the driver.
impl ServiceError<NotSendable> for Box<dyn StdError> {
    fn into_work_result(self, leadership: &Leadership) -> WorkResult {
        // An error from `leadership.check()?` is not a failure. Only its type shows that, so test for it before the
        // error is reduced to text.
        if leadership.only_says_term_ended(&*self) {
            return Ok(());
        }
        Err(with_causes(&self.to_string(), self.source()).into())
    }
}

/// What a service's stop returns.
#[diagnostic::on_unimplemented(
    message = "the stop of a service must return `()`, a `Result<(), E>` or the result of joining a thread, not `{Self}`",
    note = "if the `Ok` has a value, discard it, as in `child.wait().map(drop)`",
    note = "if this is a future, block on it: the service must have stopped when the function returns"
)]
pub trait StopResult<Kind> {
    /// Converts the stop's result to that of the leader work, so that a failed stop is reported.
    fn into_work_result(self, leadership: &Leadership) -> WorkResult;
}

impl StopResult<()> for () {
    fn into_work_result(self, _: &Leadership) -> WorkResult {
        Ok(())
    }
}

impl<E: ServiceError<Kind>, Kind> StopResult<Kind> for Result<(), E> {
    fn into_work_result(self, leadership: &Leadership) -> WorkResult {
        self.or_else(|error| error.into_work_result(leadership))
    }
}

#[derive(Debug)]
pub struct Joined<Kind>(Kind);

/// For a stop that joins a thread, as in `|handle| handle.join()`.
impl<R: StopResult<Kind>, Kind> StopResult<Joined<Kind>> for thread::Result<R> {
    fn into_work_result(self, leadership: &Leadership) -> WorkResult {
        match self {
            Ok(result) => result.into_work_result(leadership),
            Err(panic) => Err(format!("the service's thread panicked: {}", message_of(&*panic)).into()),
        }
    }
}

/// For a closure that always panics, and so has the result type `!`.
impl StopResult<()> for <fn() -> ! as Function>::Output {
    fn into_work_result(self, _: &Leadership) -> WorkResult {
        self
    }
}

/// Stable Rust can name the type `!` only as a function's result.
pub trait Function {
    type Output;
}

impl<T> Function for fn() -> T {
    type Output = T;
}
