//! Keeps a job's metrics ready, so that no HTTP request waits for Redis.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{io, thread};

use taskrunner::election::RunLog;

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// Empty until the first successful read. In an outage it keeps the last values, so that their age keeps growing.
#[derive(Default)]
pub(super) struct JobMetrics(Arc<Mutex<String>>);

impl JobMetrics {
    /// The thread ends within one interval after the result is dropped.
    pub(super) fn watch(runs: RunLog) -> io::Result<Self> {
        let metrics = Self::default();
        let text = Arc::downgrade(&metrics.0);
        thread::Builder::new().name("tr-job-metrics".to_owned()).spawn(move || {
            while let Some(text) = text.upgrade() {
                match runs.status() {
                    Ok(status) => *text.lock().unwrap_or_else(PoisonError::into_inner) = status.metrics(),
                    // The elector already warns about this server.
                    Err(error) => log::debug!("{error}"),
                }
                thread::sleep(REFRESH_INTERVAL);
            }
        })?;
        Ok(metrics)
    }

    pub(super) fn text(&self) -> String {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
