//! What the health check needs to know beyond the running tasks.

use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use crate::base::{Instant, caught, locked};
use crate::runner::error::Error;

#[derive(Debug, Default)]
pub(crate) struct HealthState {
    /// The first panic that ended one of the runner's threads.
    thread_panic: OnceLock<Error>,
    /// The start time of each callback that a worker is running.
    callbacks: Mutex<Vec<Instant>>,
}

impl HealthState {
    /// Keeps the error of the first thread that panics.
    pub(super) fn thread_panicked(&self, error: &Error) {
        self.thread_panic.get_or_init(|| error.clone());
    }

    pub(crate) fn thread_panic(&self) -> Option<&Error> {
        self.thread_panic.get()
    }

    /// Runs a user's callback on the calling worker, and keeps its start time meanwhile so that the health check can
    /// see it hang. Returns the callback's result, or the message of its panic.
    pub(crate) fn call<T>(&self, callback: impl FnOnce() -> T) -> Result<T, String> {
        let began = Instant::now();
        self.callbacks().push(began);
        let result = caught(callback);

        let mut callbacks = self.callbacks();
        if let Some(index) = callbacks.iter().position(|other| *other == began) {
            callbacks.swap_remove(index);
        }
        result
    }

    /// How many workers have been in a callback for longer than this.
    pub(crate) fn hung_callbacks(&self, limit: Duration) -> usize {
        self.callbacks().iter().filter(|began| began.elapsed() > limit).count()
    }

    fn callbacks(&self) -> MutexGuard<'_, Vec<Instant>> {
        locked(&self.callbacks)
    }
}
