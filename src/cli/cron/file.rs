//! Loading the crontab while jobs may be running.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, never};

use super::crontab::{CronJob, Crontab};
use super::lint::{LoadedJobs, report_warnings};
use super::refusals;
use super::watch::{FileWatch, Saved, Version};
use crate::base::named_thread;
use crate::cli::args::CronOptions;
use crate::cli::output::{CliError, report, usage};
use crate::cli::process::Reaper;
use crate::jobs::crontab::absences::Completeness;

/// How long the check of the commands may hold up the jobs. It then goes on beside them.
const LINT_WAIT: Duration = Duration::from_secs(1);

pub(super) struct CrontabFile<'a> {
    options: &'a CronOptions,
    reaper: Arc<Reaper>,
    /// Dropping it ends the thread that watches the file.
    watching: Option<Sender<()>>,
    /// That thread sends the file once it has been saved.
    saved: Receiver<Saved>,
    loaded: Arc<LoadedJobs>,
    /// Why a job must name its directory, if it must.
    missing_directory: Option<String>,
}

impl<'a> CrontabFile<'a> {
    pub(super) fn new(options: &'a CronOptions, reaper: Arc<Reaper>) -> Self {
        Self {
            options,
            reaper,
            watching: None,
            saved: never(),
            loaded: Arc::default(),
            missing_directory: refusals::missing_directory(),
        }
    }

    /// Reads the file, and prints its warnings.
    pub(super) fn load(&mut self) -> Result<Crontab, CliError> {
        self.reload(None)
    }

    /// The file, if it has been saved since the last load.
    pub(super) fn take_saved(&self) -> Option<Saved> {
        self.saved.try_recv().ok()
    }

    /// Like [`load`](Self::load), but a `saved` version is not read again, since another write may have begun.
    pub(super) fn reload(&mut self, saved: Option<Version>) -> Result<Crontab, CliError> {
        let path = &self.options.file;
        // An operator's signal leaves no doubt that the file is complete.
        let complete = saved.as_ref().map_or(Ok(()), |saved| saved.check_complete(path));
        let completeness = if saved.is_some() { Completeness::Assumed } else { Completeness::Certain };
        let version = saved.unwrap_or_else(|| Version::read(path));
        let crontab = complete.map_err(usage).and_then(|()| self.parse(&version));

        let jobs = crontab.as_ref().map(|it| it.jobs.clone()).unwrap_or_default();
        if self.options.check && !jobs.is_empty() && version.check_complete(path).is_err() {
            report(&format!(
                "{} lacks its last newline, so a running machine loads it only after SIGHUP; add one",
                path.display()
            ));
        }
        if crontab.is_ok() {
            self.loaded = Arc::new(LoadedJobs::new(&jobs));
        }
        let changed_at = version.changed_at;
        let linted = self.lint_and_watch(jobs, version);
        // Each question to a shell has a time limit of its own.
        let will_fail = linted.recv_timeout(if self.options.check { Duration::MAX } else { LINT_WAIT });
        let mut crontab = crontab?;
        crontab.changed_at = changed_at;
        crontab.completeness = completeness;
        crontab.will_fail |= will_fail == Ok(true);
        Ok(crontab)
    }

    fn parse(&self, version: &Version) -> Result<Crontab, CliError> {
        let crontab = Crontab::load(version.text.as_ref().map_err(usage)?, self.options)?;
        refusals::check(&crontab, self.options, self.missing_directory.as_deref(), &self.reaper)?;
        Ok(crontab)
    }

    /// Starts a thread that checks the commands, sends whether any will fail, and then waits for the next version.
    fn lint_and_watch(&mut self, jobs: Vec<CronJob>, version: Version) -> Receiver<bool> {
        let (linting, linted) = bounded(1);
        let (watching, cancelled) = bounded(0);
        let (saving, saved) = bounded(1);
        self.watching = (!self.options.check).then_some(watching);
        self.saved = saved;

        let (path, notify, reaper) =
            (self.options.file.clone(), self.options.notify.clone(), Arc::clone(&self.reaper));
        let watch = FileWatch::new(path.clone(), version);
        let loaded = Arc::clone(&self.loaded);
        let follow = move || {
            // The main thread may have timed out, or have loaded the file again.
            linting.send(report_warnings(&path, &jobs, notify.as_deref(), &reaper)).ok();
            drop(jobs);

            let check = |text: &[u8]| {
                // The main thread reports an invalid file.
                let failure =
                    Crontab::jobs_in(text).and_then(|jobs| loaded.first_new_failure(&jobs, &reaper));
                failure.map_or(Ok(()), |(line, why)| Err(format!("{}:{line}: {why}", path.display())))
            };
            watch.follow(check, &saving, &cancelled);
        };
        if let Err(error) = named_thread("tr-file").spawn(follow) {
            report(&format!("the file is not checked or watched: cannot start a thread: {error}"));
        }
        linted
    }
}
