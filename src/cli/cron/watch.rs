//! Notices that the crontab has been saved.

use std::fs::Metadata;
use std::mem;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};

use super::crontab::read_file;
use crate::cli::output::report;
use crate::cli::start_directory::resolve;

/// A file counts as saved once two checks in a row find the same text.
const CHECK_EVERY: Duration = Duration::from_secs(3);
const YEAR_2000: i64 = 946_684_800;

/// What was found at the crontab's path.
#[derive(Clone, PartialEq)]
pub(super) struct Version {
    /// Its text, or why it cannot be read.
    pub(super) text: Result<Vec<u8>, String>,
    /// By this machine's clock.
    pub(super) changed_at: Option<SystemTime>,
}

/// Watches one file for the next version.
pub(super) struct FileWatch {
    path: PathBuf,
    /// Where the path led at first.
    target: Option<PathBuf>,
    /// The version that was last loaded or refused, unless a later one is waiting for its check to pass.
    known: Option<Version>,
}

/// What has become of a file that was saved.
pub(super) enum Saved {
    Ready(Version),
    /// Why a job would fail. The file is checked again until it passes.
    Waiting(String),
}

impl Version {
    pub(super) fn read(path: &Path) -> Self {
        let changed_at = changed_at(&resolve(path));
        Self { text: read_file(path), changed_at }
    }

    /// Fails if the writer may have been cut off, as by a full disk.
    pub(super) fn check_complete(&self, path: &Path) -> Result<(), String> {
        match &self.text {
            Ok(text) if text.trim_ascii().is_empty() => {
                Err(format!("{} is empty; to remove all jobs, send SIGHUP", path.display()))
            }
            Ok(text) if !text.ends_with(b"\n") => Err(format!(
                "{} lacks its last newline, so it may be cut off; add one, or send SIGHUP",
                path.display()
            )),
            _ => Ok(()),
        }
    }
}

impl FileWatch {
    pub(super) fn new(path: PathBuf, known: Version) -> Self {
        Self { target: target(&path), path, known: Some(known) }
    }

    /// Sends the file once it has changed, has stopped changing, and passes the `check`. Returns then, or once `cancelled` is
    /// disconnected.
    pub(super) fn follow(
        mut self,
        check: impl Fn(&[u8]) -> Result<(), String>,
        saved: &Sender<Saved>,
        cancelled: &Receiver<()>,
    ) {
        let mut reported_failure = None;
        let mut previous = None;
        let mut has_reported_link = false;
        while cancelled.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
            // A pipe can be read only once.
            if resolve(&self.path).metadata().is_ok_and(|found| !found.is_file()) {
                continue;
            }
            let version = Version::read(&self.path);
            let is_settled = previous.replace(version.clone()).as_ref() == Some(&version);
            if !is_settled || self.known.as_ref().is_some_and(|known| known.text == version.text) {
                continue;
            }

            // The rest of a deploy, such as a migration, may have to come first.
            if self.is_link_moved() {
                if !mem::replace(&mut has_reported_link, true) {
                    report(&format!(
                        "{} leads to another file, but the old jobs go on; send SIGHUP to reload it",
                        self.path.display()
                    ));
                }
                continue;
            }

            // A send fails if the main thread has loaded the file again.
            let Ok(Err(failure)) = version.text.as_deref().map(&check) else {
                saved.send(Saved::Ready(version)).ok();
                return;
            };
            self.known = None;
            if reported_failure.replace(failure.clone()).as_ref() != Some(&failure) {
                saved.send(Saved::Waiting(failure)).ok();
            }
        }
    }

    fn is_link_moved(&self) -> bool {
        let targets = self.target.as_ref().zip(target(&self.path));
        targets.is_some_and(|(first, now)| *first != now)
    }
}

/// Where a path leads. Kubernetes saves a mounted file by moving a link to a directory such as `..2027_01_10_12_00_00.42`, so
/// those do not count.
fn target(path: &Path) -> Option<PathBuf> {
    let target = resolve(path).canonicalize().ok()?;
    Some(target.iter().filter(|part| !part.as_encoded_bytes().starts_with(b"..")).collect())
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
