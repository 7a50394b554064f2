//! Loading the crontab while jobs may be running, and noticing an edit that nobody has loaded.

use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{env, mem};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::crontab::{Crontab, read_file};
use super::lint::report_warnings;
use crate::base::named_thread;
use crate::cli::args::CronOptions;
use crate::cli::output::{CliError, announce, io_error, report};
use crate::cli::process::Reaper;
use crate::cli::release_link::{DirectoryWatch, WorkingDirectory, is_other_directory, is_working_directory};

/// How long the check of the commands may hold up the jobs. It then goes on beside them.
const LINT_WAIT: Duration = Duration::from_secs(1);
const CHECK_EVERY: Duration = Duration::from_secs(3);
const YEAR_2000: i64 = 946_684_800;

pub(super) struct CrontabFile<'a> {
    options: &'a CronOptions,
    reaper: Arc<Reaper>,
    /// The path by which the working directory was entered, if that has a link which a deploy may switch.
    link: Option<PathBuf>,
    /// Dropping it ends the thread that watches the file.
    watching: Option<Sender<()>>,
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
            directory: WorkingDirectory::find(),
            directory_watch: None,
        }
    }

    /// Like [`load`](Self::load), but first follows a switched link that leads to the crontab. After an error, the old directory stays.
    pub(super) fn reload(&mut self) -> Result<Crontab, CliError> {
        let Some(link) = self.link.clone().filter(|link| is_other_directory(link)) else {
            return self.load();
        };
        // A crontab from elsewhere may be written for the old directory.
        let crontab = link.join(&self.options.file);
        if !crontab.starts_with(&link) || !crontab.exists() {
            report(&format!(
                "{} leads to another directory, but jobs stay in the old one until a restart",
                link.display()
            ));
            return self.load();
        }

        let old = File::open(".").map_err(|error| io_error("cannot open the working directory", &error))?;
        env::set_current_dir(&link)
            .map_err(|error| io_error(&format!("cannot enter {}", link.display()), &error))?;

        let old_paths = mem::replace(&mut self.directory, WorkingDirectory::find());
        let loaded = self.load();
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

    /// Reads the file, and prints its warnings.
    pub(super) fn load(&mut self) -> Result<Crontab, CliError> {
        let (path, reaper) = (self.options.file.clone(), Arc::clone(&self.reaper));
        let (changed_at, bytes) = (changed_at(&path), read_file(&path)?);
        let crontab = Crontab::load(&bytes, self.options);
        let jobs = crontab.as_ref().map(|it| it.jobs.clone()).unwrap_or_default();
        let ((linting, linted), (watching, replaced)) = (bounded::<()>(0), bounded(0));
        self.watching = (!self.options.check).then_some(watching);
        let watched = self.link.as_ref().map_or_else(|| path.clone(), |link| link.join(&path));
        let notify = self.options.notify.clone();
        let follow = move || {
            report_warnings(&path, &jobs, notify.as_deref(), &reaper);
            drop((linting, jobs));
            report_edit(&watched, &bytes, &replaced);
        };
        if let Err(error) = named_thread("tr-file").spawn(follow) {
            report(&format!("the commands were not checked: cannot start a thread: {error}"));
        }
        // Each question to a shell has a time limit of its own.
        linted.recv_timeout(if self.options.check { Duration::MAX } else { LINT_WAIT }).ok();
        let mut crontab = crontab?;
        crontab.changed_at = changed_at;

        self.directory_watch = None;
        if !self.options.check && crontab.jobs.iter().any(|job| job.variable("HOME").is_none()) {
            let remedy = "restart taskrunner, or set HOME in the crontab to the path that you deploy to";
            self.directory_watch = Some(self.directory.clone().watch(remedy));
        }
        Ok(crontab)
    }
}

/// A shell leaves that path in `PWD`. Without a shell, it may be the start of the crontab's path.
fn link_to_working_directory(crontab: &Path) -> Option<PathBuf> {
    let from_shell = env::var_os("PWD").map(PathBuf::from);
    let mut paths = from_shell.as_deref().into_iter().chain(crontab.ancestors());
    let has_link = |path: &Path| path.ancestors().any(Path::is_symlink);
    paths.find(|path| path.is_absolute() && has_link(path) && is_working_directory(path)).map(Path::to_owned)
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
