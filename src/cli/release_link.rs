//! Noticing that a deploy has moved a link such as `/srv/shop/current`, or replaced the working directory itself. A process
//! stays in the directory that it has entered.

use std::env;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};

use super::output::report;
use crate::base::named_thread;

const CHECK_EVERY: Duration = Duration::from_secs(2);

/// The paths that led to the working directory when it was entered.
#[derive(Clone)]
pub(super) struct WorkingDirectory {
    /// Without links. `None` if it cannot be read.
    path: Option<PathBuf>,
    link: Option<ReleaseLink>,
}

/// Dropping it ends the thread that watches the working directory.
pub(super) struct DirectoryWatch {
    _watching: Sender<()>,
}

/// A symbolic link to the working directory or a directory above it.
#[derive(Clone)]
struct ReleaseLink {
    path: PathBuf,
    /// Where it led at first.
    release: PathBuf,
}

impl WorkingDirectory {
    pub(super) fn find() -> Self {
        let path = env::current_dir().ok();
        let link = path.as_deref().and_then(ReleaseLink::find);
        Self { path, link }
    }

    /// Warns once if one of the paths leads elsewhere. `remedy` ends the warning.
    pub(super) fn watch(self, remedy: &'static str) -> DirectoryWatch {
        let (watching, dropped) = bounded(0);
        let watch = move || {
            // It takes two checks in a row, so that a deploy has time to restart or reload.
            let mut was_changed = false;
            while dropped.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
                match self.change() {
                    Some(change) if was_changed => return report(&format!("{change}; {remedy}")),
                    change => was_changed = change.is_some(),
                }
            }
        };
        if let Err(error) = named_thread("tr-release").spawn(watch) {
            report(&format!("the working directory is not watched: cannot start a thread: {error}"));
        }
        DirectoryWatch { _watching: watching }
    }

    /// Says which path now leads elsewhere, if any.
    fn change(&self) -> Option<String> {
        if let Some(link) = self.link.as_ref().filter(|link| link.is_moved()) {
            return Some(format!(
                "the link {} now leads to another directory, but commands still run in {}",
                link.path.display(),
                link.release.display()
            ));
        }
        let replaced = self.path.as_ref().filter(|path| is_other_directory(path))?;
        Some(format!(
            "the directory {} was replaced, but commands still run in the old one",
            replaced.display()
        ))
    }
}

impl ReleaseLink {
    /// A shell leaves the link in `PWD`. A supervisor does not, so this also looks for the customary name.
    fn find(directory: &Path) -> Option<Self> {
        let from_shell = PathBuf::from(env::var_os("PWD").unwrap_or_default());
        let customary = directory.ancestors().map(|parent| parent.join("current"));
        let paths = from_shell.ancestors().map(Path::to_owned).chain(customary);
        paths.filter(|path| path.is_symlink()).find_map(|path| {
            let release = path.canonicalize().ok().filter(|release| directory.starts_with(release))?;
            Some(Self { path, release })
        })
    }

    fn is_moved(&self) -> bool {
        self.path.canonicalize().is_ok_and(|release| release != self.release)
    }
}

pub(super) fn is_working_directory(path: &Path) -> bool {
    identity(path) == identity(Path::new("."))
}

/// Whether the path leads to a directory that is not the working directory.
pub(super) fn is_other_directory(path: &Path) -> bool {
    // Reading `.` needs the permission to search it, and reading its full path does not.
    let working = identity(Path::new(".")).or_else(|| identity(&env::current_dir().ok()?));
    path.is_dir() && identity(path) != working
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    path.metadata().ok().map(|it| (it.dev(), it.ino()))
}
