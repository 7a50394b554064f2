//! Records what the library logs at WARN. A process has only one logger, so such a test runs in a process of its own.

use std::sync::{LockResult, Mutex, MutexGuard};

use log::{Level, LevelFilter, Log, Metadata, Record};
use taskrunner::election::{Elector, MemoryStore};

use super::procfs::our_threads;
use super::wait_until;

struct Warnings(Mutex<Vec<String>>);

impl Log for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.level() == Level::Warn
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            self.0.lock().expect("no panic").push(record.args().to_string());
        }
    }

    fn flush(&self) {}
}

static WARNINGS: Warnings = Warnings(Mutex::new(Vec::new()));

/// Has an elector only because its `stop()` flushes the library's log.
pub struct Logged(Elector);

impl Logged {
    /// The warnings so far, including those that were still queued for the logger.
    pub fn lock(&self) -> LockResult<MutexGuard<'static, Vec<String>>> {
        // The flush has a time limit. Only on Linux can a test see whether the logger's thread has ended.
        let is_logging = || cfg!(target_os = "linux") && our_threads().contains(&"tr-log".to_owned());
        wait_until(|| self.0.stop().is_ok() && !is_logging());
        WARNINGS.0.lock()
    }

    /// Those of the warnings so far that contain this text.
    pub fn with(&self, part: &str) -> Vec<String> {
        self.lock().expect("no panic").iter().filter(|warning| warning.contains(part)).cloned().collect()
    }
}

/// Records all warnings from now on.
pub fn warnings() -> &'static Logged {
    let elector = Elector::builder(MemoryStore::new(), "log").candidate(false).start().expect("it starts");
    elector.stop().expect("it holds nothing");
    log::set_logger(&WARNINGS).expect("the process has no other logger");
    log::set_max_level(LevelFilter::Warn);
    Box::leak(Box::new(Logged(elector)))
}
