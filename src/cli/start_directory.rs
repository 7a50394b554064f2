//! The directory in which commands start. A process stays in the one that it has entered, but a deploy may move a link such as
//! `/srv/shop/current`, or replace the directory itself. So each run follows the path again, as under cron.

use std::env;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};

use crate::base::locked;

/// The path by which this process has entered its working directory.
static PATH: OnceLock<Option<PathBuf>> = OnceLock::new();
/// Where that path last led, if it was elsewhere.
static LATEST: Mutex<Option<PathBuf>> = Mutex::new(None);

/// Finds the path of the working directory. Call it at the start, before a deploy can move it.
pub(super) fn remember(crontab: Option<&Path>) {
    PATH.get_or_init(|| {
        let leads_here = |path: &Path| path.is_absolute() && path.is_dir() && !is_other_directory(path);
        let has_link = |path: &Path| path.ancestors().any(Path::is_symlink);
        let from_shell = env::var_os("PWD").map(PathBuf::from).filter(|path| leads_here(path));

        let mut named =
            from_shell.as_deref().into_iter().chain(crontab.into_iter().flat_map(Path::ancestors));
        let through_link = named.find(|path| has_link(path) && leads_here(path)).map(Path::to_owned);
        through_link.or(from_shell).or_else(|| env::current_dir().ok().map(through_customary_link))
    });
}

/// Where a command has to start now, unless that is the working directory.
pub(super) fn moved() -> Option<PathBuf> {
    let path = PATH.get()?.as_ref()?;
    let mut latest = locked(&LATEST);
    if !path.is_dir() {
        // A deploy may be between two steps.
        return latest.clone().filter(|latest| latest.is_dir());
    }

    *latest = path.canonicalize().ok().filter(|_| is_other_directory(path));
    latest.is_some().then(|| path.clone())
}

/// What a path would mean to a command that starts now.
pub(super) fn resolve(path: impl AsRef<Path>) -> PathBuf {
    moved().unwrap_or_default().join(path)
}

/// A supervisor such as systemd leaves no `PWD`, so this looks for a link named `current` that leads to the directory or above it.
fn through_customary_link(directory: PathBuf) -> PathBuf {
    let mut links =
        directory.ancestors().map(|parent| parent.join("current")).filter(|path| path.is_symlink());
    let found = links.find_map(|link| {
        let below = directory.strip_prefix(link.canonicalize().ok()?).ok()?;
        Some(link.components().chain(below.components()).collect())
    });
    found.unwrap_or(directory)
}

pub(super) fn is_working_directory(path: &Path) -> bool {
    identity(path) == identity(Path::new("."))
}

/// Whether the path leads to a directory that is not the working directory.
fn is_other_directory(path: &Path) -> bool {
    // Reading `.` needs the permission to search it, and reading its full path does not.
    let working = identity(Path::new(".")).or_else(|| identity(&env::current_dir().ok()?));
    path.is_dir() && identity(path) != working
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    path.metadata().ok().map(|it| (it.dev(), it.ino()))
}
