//! What a [`TestClient`] knows of a runner's builder, and running all tasks by it.

use std::fmt;
use std::sync::Arc;

use serde_json::value::RawValue;

use super::context::Context;
use super::middleware::TaskResult;
use super::testing::TestClient;
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, TasksByName};
use crate::runner::settings::Settings;

/// More rounds than this are taken for tasks that dispatch each other for ever.
const MAX_ROUNDS: usize = 1000;

/// A handler that reads its own payload, without the middleware.
pub(crate) type BareHandler = dyn Fn(&Context, &RawValue) -> TaskResult + Send + Sync;

pub(crate) struct Registration {
    pub(crate) group: String,
    pub(crate) settings: Settings,
    /// With the declared ones.
    pub(crate) tasks: Arc<TasksByName<AnyTask>>,
    pub(crate) handlers: Vec<(AnyTask, Arc<BareHandler>)>,
}

impl Default for Registration {
    fn default() -> Self {
        let (settings, tasks, handlers) = Default::default();
        Self { group: "test".to_owned(), settings, tasks, handlers }
    }
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registration").field("group", &self.group).finish_non_exhaustive()
    }
}

impl TestClient {
    /// Runs all tasks with the handlers of [`Builder::for_test`](crate::runner::Builder::for_test), and then those that they
    /// have dispatched, until none is left. Returns how many have succeeded. Otherwise it is like [`run`](Self::run).
    ///
    /// # Errors
    ///
    /// Those of [`run`](Self::run). [`Permanent`](crate::runner::ErrorKind::Permanent) if a task is in a queue that the
    /// builder lacks, if it has neither a handler nor a declaration, or if tasks are still left after 1,000 rounds.
    pub fn run_all(&self) -> Result<usize, Error> {
        let mut total = 0;
        for _ in 0..MAX_ROUNDS {
            let before = total;
            for (task, run) in &self.registration.handlers {
                self.check_waiting()?;
                total += self.run_any(task, |context, payload: Box<RawValue>| run(context, &payload))?;
            }
            if total == before {
                return self.check_waiting().map(|()| total);
            }
        }
        Err(Error::options(format!(
            "tasks are still left after {MAX_ROUNDS} rounds; run them one by one with run()"
        )))
    }

    /// Fails for a task that would wait for ever on a server.
    fn check_waiting(&self) -> Result<(), Error> {
        let Registration { group, settings, tasks, .. } = &self.registration;
        for waiting in self.queue.dispatched().iter().filter(|task| task.is_waiting()) {
            let (name, queue) = (&waiting.task, &waiting.queue);
            if !tasks.contains_key(name.as_str()) {
                return Err(Error::options(format!(
                    "task {name:?} has no handler; add it with task() or declare()"
                )));
            }
            if settings.queues().all(|served| served.name_in(group) != *queue) {
                return Err(Error::options(format!(
                    "task {name:?} is in queue {queue:?}, which the runner does not serve; add it with add_queue()"
                )));
            }
        }
        Ok(())
    }
}
