//! Keeps the metrics of jobs ready, so that no HTTP request waits for Redis.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use std::{io, thread};

use crate::base::{locked, named_thread};
use crate::election::{Error, Shards, join_metrics};
use crate::jobs::RunLog;

/// The pause after each pass over the jobs, and after each failed read.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between two jobs, which bounds the load that a long crontab puts on Redis.
const READ_PAUSE: Duration = Duration::from_millis(50);

/// Each job's metrics, by its name.
type Pages = BTreeMap<String, String>;

/// Empty until the first successful read. In an outage it keeps the last values, so that their age keeps growing.
#[derive(Default)]
pub(super) struct JobMetrics(Arc<Mutex<Pages>>);

impl JobMetrics {
    /// Follows the one job of `taskrunner run`.
    pub(super) fn of_command(log: RunLog) -> io::Result<Self> {
        Self::watch(|| BTreeSet::from([String::new()]), move |_| Ok(log.status()?.metrics()))
    }

    /// Follows all jobs in this machine's file, whichever machine holds them.
    pub(super) fn of_crontab(shards: &Arc<Shards>, log: RunLog) -> io::Result<Self> {
        // The last handle stops the instance when it is dropped, so the thread must not keep one.
        let shards = Arc::downgrade(shards);
        let names = move || shards.upgrade().iter().flat_map(|shards| shards.names()).collect();
        Self::watch(names, move |name| Ok(log.of_job(name).status()?.job_metrics()))
    }

    pub(super) fn text(&self) -> String {
        let pages = locked(&self.0).clone();
        join_metrics(pages.values())
    }

    /// The thread ends within one interval after the result is dropped.
    fn watch(
        names: impl Fn() -> BTreeSet<String> + Send + 'static,
        read: impl Fn(&str) -> Result<String, Error> + Send + 'static,
    ) -> io::Result<Self> {
        let metrics = Self::default();
        let pages = Arc::downgrade(&metrics.0);
        named_thread("tr-job-metrics").spawn(move || {
            while pages.strong_count() > 0 {
                refresh(&pages, &names(), &read);
                thread::sleep(REFRESH_INTERVAL);
            }
        })?;
        Ok(metrics)
    }
}

/// Reads each of these jobs once, and forgets all others.
fn refresh(
    pages: &Weak<Mutex<Pages>>,
    names: &BTreeSet<String>,
    read: impl Fn(&str) -> Result<String, Error>,
) {
    if let Some(pages) = pages.upgrade() {
        locked(&pages).retain(|name, _| names.contains(name));
    }

    let mut pause = Duration::ZERO;
    for name in names {
        thread::sleep(pause);
        let Some(pages) = pages.upgrade() else { return };
        pause = match read(name) {
            Ok(page) => {
                locked(&pages).insert(name.clone(), page);
                READ_PAUSE
            }
            Err(error) => {
                // The election already warns about this server.
                log::debug!("{error}");
                REFRESH_INTERVAL
            }
        };
    }
}
