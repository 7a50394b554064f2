//! Loading the crontab while jobs may be running, and noticing an edit that nobody has loaded.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::crontab::{Crontab, read_file};
use super::lint::report_warnings;
use crate::cli::args::CronOptions;
use crate::cli::output::{CliError, report};
use crate::cli::process::Reaper;

/// How long the check of the commands may hold up the jobs. It then goes on beside them.
const LINT_WAIT: Duration = Duration::from_secs(1);
const CHECK_EVERY: Duration = Duration::from_secs(3);
const YEAR_2000: i64 = 946_684_800;

pub(super) struct CrontabFile<'a> {
    options: &'a CronOptions,
    reaper: Arc<Reaper>,
    /// Dropping it ends the thread that watches the file.
    watching: Option<Sender<()>>,
}

impl<'a> CrontabFile<'a> {
    pub(super) fn new(options: &'a CronOptions, reaper: Arc<Reaper>) -> Self {
        Self { options, reaper, watching: None }
    }

    /// Reads the file, and prints its warnings.
    pub(super) fn load(&mut self) -> Result<Crontab, CliError> {
        let (path, reaper) = (self.options.file.clone(), Arc::clone(&self.reaper));
        let (changed_at, bytes) = (changed_at(&path), read_file(&path)?);
        let crontab = Crontab::load(&bytes, self.options);
        let jobs = crontab.as_ref().map(|it| it.jobs.clone()).unwrap_or_default();
        let ((linting, linted), (watching, replaced)) = (bounded::<()>(0), bounded(0));
        self.watching = (!self.options.check).then_some(watching);
        let follow = move || {
            report_warnings(&path, &jobs, &reaper);
            drop((linting, jobs));
            report_edit(&path, &bytes, &replaced);
        };
        if let Err(error) = thread::Builder::new().name("tr-file".to_owned()).spawn(follow) {
            report(&format!("the commands were not checked: cannot start a thread: {error}"));
        }
        // Each question to a shell has a time limit of its own.
        linted.recv_timeout(if self.options.check { Duration::MAX } else { LINT_WAIT }).ok();
        let mut crontab = crontab?;
        crontab.changed_at = changed_at;
        Ok(crontab)
    }
}

/// When the file was modified, or a link on its path was switched.
fn changed_at(path: &Path) -> Option<SystemTime> {
    let links = path.ancestors().filter_map(|it| it.symlink_metadata().ok()).filter(|it| it.is_symlink());
    let time = |it: Metadata| match it.mtime() < YEAR_2000 {
        // A reproducible build gives every version the same early date.
        true => (it.ctime(), it.ctime_nsec()),
        false => (it.mtime(), it.mtime_nsec()),
    };
    let (seconds, nanos) = links.chain(path.metadata()).map(time).max()?;
    SystemTime::UNIX_EPOCH.checked_add(Duration::new(seconds.try_into().ok()?, nanos.try_into().ok()?))
}

/// It takes two checks in a row, so that a deploy has time to reload.
fn report_edit(path: &Path, loaded: &[u8], replaced: &Receiver<()>) {
    let mut was_edited = false;
    while replaced.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
        // A pipe can be read only once.
        let is_edited = path.is_file() && read_file(path).is_ok_and(|bytes| bytes != loaded);
        if is_edited && was_edited {
            return report(&format!(
                "{} has changed, but the old jobs go on; send SIGHUP to reload it",
                path.display()
            ));
        }
        was_edited = is_edited;
    }
}
