//! Loading the crontab while jobs may be running.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, mem};

use crossbeam_channel::{Receiver, Sender, bounded, never};

use super::crontab::{CronJob, Crontab};
use super::lint::report_warnings;
use super::refusals;
use super::watch::{FileWatch, Version};
use crate::base::named_thread;
use crate::cli::args::CronOptions;
use crate::cli::output::{CliError, announce, io_error, report, usage};
use crate::cli::process::Reaper;
use crate::cli::release_link::{DirectoryWatch, WorkingDirectory, is_other_directory, is_working_directory};

/// How long the check of the commands may hold up the jobs. It then goes on beside them.
const LINT_WAIT: Duration = Duration::from_secs(1);

pub(super) struct CrontabFile<'a> {
    options: &'a CronOptions,
    reaper: Arc<Reaper>,
    /// The path by which the working directory was entered, if that has a link which a deploy may switch.
    link: Option<PathBuf>,
    /// Dropping it ends the thread that watches the file.
    watching: Option<Sender<()>>,
    /// That thread sends the file once it has been saved.
    saved: Receiver<Version>,
    /// Why a job must name its directory, if it must.
    missing_directory: Option<String>,
    /// A reload keeps this, unless it enters another directory.
    directory: WorkingDirectory,
    directory_watch: Option<DirectoryWatch>,
}

impl<'a> CrontabFile<'a> {
    pub(super) fn new(options: &'a CronOptions, reaper: Arc<Reaper>) -> Self {
        Self {
            options,
            reaper,
            link: link_to_working_directory(&options.file),
            watching: None,
            saved: never(),
            missing_directory: refusals::missing_directory(),
            directory: WorkingDirectory::find(),
            directory_watch: None,
        }
    }

    /// Reads the file, and prints its warnings.
    pub(super) fn load(&mut self) -> Result<Crontab, CliError> {
        self.load_version(None)
    }

    /// The file, if it has been saved since the last load.
    pub(super) fn take_saved(&self) -> Option<Version> {
        self.saved.try_recv().ok()
    }

    /// Like [`load`](Self::load), but first follows a switched link that leads to the crontab. After an error, the old directory stays.
    ///
    /// A `saved` version is not read again, since another write may have begun.
    pub(super) fn reload(&mut self, saved: Option<Version>) -> Result<Crontab, CliError> {
        let Some(link) = self.link.clone().filter(|link| is_other_directory(link)) else {
            return self.load_version(saved);
        };
        // A crontab from elsewhere may be written for the old directory.
        let crontab = link.join(&self.options.file);
        if !crontab.starts_with(&link) || !crontab.exists() {
            report(&format!(
                "{} leads to another directory, but jobs stay in the old one until a restart",
                link.display()
            ));
            return self.load_version(saved);
        }

        let old = File::open(".").map_err(|error| io_error("cannot open the working directory", &error))?;
        env::set_current_dir(&link)
            .map_err(|error| io_error(&format!("cannot enter {}", link.display()), &error))?;

        let old_paths = mem::replace(&mut self.directory, WorkingDirectory::find());
        let loaded = self.load_version(saved);
        if loaded.is_ok() {
            announce(&format!(
                "{} leads to another directory, in which jobs start from now on",
                link.display()
            ));
        } else if let Err(error) = rustix::process::fchdir(&old) {
            report(&format!("cannot return to the old working directory: {error}"));
        } else {
            self.directory = old_paths;
        }
        loaded
    }

    fn load_version(&mut self, saved: Option<Version>) -> Result<Crontab, CliError> {
        let path = &self.options.file;
        // An operator's signal leaves no doubt that the file is complete.
        let complete = saved.as_ref().map_or(Ok(()), |saved| saved.check_complete(path));
        let version = saved.unwrap_or_else(|| Version::read(path));
        let crontab = complete.map_err(usage).and_then(|()| self.parse(&version));

        let jobs = crontab.as_ref().map(|it| it.jobs.clone()).unwrap_or_default();
        if self.options.check && !jobs.is_empty() && version.check_complete(path).is_err() {
            report(&format!(
                "{} lacks its last newline, so a running machine loads it only after SIGHUP; add one",
                path.display()
            ));
        }
        let changed_at = version.changed_at;
        let linted = self.lint_and_watch(jobs, version);
        // Each question to a shell has a time limit of its own.
        let will_fail = linted.recv_timeout(if self.options.check { Duration::MAX } else { LINT_WAIT });
        let mut crontab = crontab?;
        crontab.changed_at = changed_at;
        crontab.will_fail |= will_fail == Ok(true);

        self.directory_watch = None;
        if !self.options.check && crontab.jobs.iter().any(|job| job.directory().is_none()) {
            let remedy = "restart taskrunner, or set TASKRUNNER_DIRECTORY in the crontab to the path that you deploy to";
            self.directory_watch = Some(self.directory.clone().watch(remedy));
        }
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
        let watch =
            FileWatch::new(self.link.as_ref().map_or_else(|| path.clone(), |link| link.join(&path)), version);
        let follow = move || {
            // The main thread may have timed out, or have loaded the file again.
            linting.send(report_warnings(&path, &jobs, notify.as_deref(), &reaper)).ok();
            drop(jobs);
            if let Some(version) = watch.next_version(&cancelled) {
                saving.send(version).ok();
            }
        };
        if let Err(error) = named_thread("tr-file").spawn(follow) {
            report(&format!("the file is not checked or watched: cannot start a thread: {error}"));
        }
        linted
    }
}

/// A shell leaves that path in `PWD`. Without a shell, it may be the start of the crontab's path.
fn link_to_working_directory(crontab: &Path) -> Option<PathBuf> {
    let from_shell = env::var_os("PWD").map(PathBuf::from);
    let mut paths = from_shell.as_deref().into_iter().chain(crontab.ancestors());
    let has_link = |path: &Path| path.ancestors().any(Path::is_symlink);
    paths.find(|path| path.is_absolute() && has_link(path) && is_working_directory(path)).map(Path::to_owned)
}
