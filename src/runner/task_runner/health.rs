//! Whether a task runner needs a restart.

use super::TaskRunner;
use crate::runner::error::{Error, ErrorKind};

/// # Health checks
impl TaskRunner {
    /// Whether this process should keep running, for a liveness probe. It does not call Redis, and blocks for at most two
    /// seconds, usually for microseconds.
    ///
    /// A Redis outage, a backlog and a pause are not failures, because a restart would not fix them. The
    /// [metrics](Self::metrics) show those.
    ///
    /// # Errors
    ///
    /// - [`Overrun`](ErrorKind::Overrun) while every worker is hung: its task ignores its timeout or cancellation, or has
    ///   no timeout and has run for [too long](crate::runner::Builder::hung_after).
    /// - [`System`](ErrorKind::System) if one of the runner's own threads has panicked.
    /// - Either of them if the [elector is unhealthy](crate::election::Elector::health).
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::TaskRunner;
    ///
    /// /// Returns the status and the body for your HTTP server to send.
    /// fn respond(runner: &TaskRunner, path: &str) -> (u16, String) {
    ///     match path {
    ///         "/livez" => match runner.health() {
    ///             Ok(()) => (200, "ok".to_owned()),
    ///             Err(error) => (503, error.to_string()),
    ///         },
    ///         "/metrics" => (200, runner.metrics()),
    ///         _ => (404, String::new()),
    ///     }
    /// }
    /// ```
    #[doc(alias = "liveness")]
    pub fn health(&self) -> Result<(), Error> {
        if let Some(error) = self.instance.health.thread_panic() {
            return Err(error.clone());
        }
        self.instance.elector.health()?;
        let HungWorkers { count, example } = self.hung_workers();
        if count < self.instance.pool.threads().max(1) {
            return Ok(());
        }
        let what = format!(
            "every worker is hung, for example in {}; restart the process, or raise the timeout or hung_after if this is expected{}",
            example.as_deref().unwrap_or("on_failed_task or on_dead_letter"),
            self.explain_blocking_calls(),
        );
        Err(Error::new(ErrorKind::Overrun, what))
    }

    /// The end of a message about tasks that still run. It is empty unless one of them is in `interruptible`.
    pub(super) fn explain_blocking_calls(&self) -> String {
        let stage = self.instance.running().filter_map(|(_, fetched)| fetched.run()?.call_stage()).max();
        stage.map(|stage| format!("; {}", stage.explanation())).unwrap_or_default()
    }

    pub(super) fn hung_workers(&self) -> HungWorkers {
        let limit = self.instance.settings.hung_after;
        let mut hung = HungWorkers { count: self.instance.health.hung_callbacks(limit), example: None };
        for (queue, fetched) in self.instance.running() {
            let Some(run) = fetched.run() else { continue };
            let age = run.began.elapsed();
            if run.is_hung(limit) {
                hung.count += 1;
                hung.example.get_or_insert_with(|| {
                    format!("{} for {} s", fetched.describe(&run.task, &queue.store.name), age.as_secs())
                });
            }
        }
        hung
    }
}

pub(super) struct HungWorkers {
    pub(super) count: usize,
    /// Describes one of their tasks.
    example: Option<String>,
}
