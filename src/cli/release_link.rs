//! Noticing that a deploy has moved a link such as `/srv/shop/current`. A process stays in the directory that it has entered.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, thread};

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};

use super::output::report;

const CHECK_EVERY: Duration = Duration::from_secs(2);

/// Warns once if the link to the working directory is moved. Dropping it ends its thread.
pub(super) struct LinkWatch {
    _watching: Sender<()>,
}

/// A symbolic link to the working directory or a directory above it.
struct ReleaseLink {
    path: PathBuf,
    /// Where it led at first.
    release: PathBuf,
}

impl LinkWatch {
    /// `None` if there is no such link. `remedy` ends the warning.
    pub(super) fn start(remedy: &'static str) -> Option<Self> {
        let link = ReleaseLink::find()?;
        let (watching, dropped) = bounded(0);
        let watch = move || {
            // It takes two checks in a row, so that a deploy has time to restart or reload.
            let mut was_moved = false;
            while dropped.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
                let is_moved = link.is_moved();
                if is_moved && was_moved {
                    return report(&format!(
                        "the link {} now leads to another directory, but commands still run in {}; {remedy}",
                        link.path.display(),
                        link.release.display()
                    ));
                }
                was_moved = is_moved;
            }
        };
        if let Err(error) = thread::Builder::new().name("tr-release".to_owned()).spawn(watch) {
            report(&format!(
                "the link to the working directory is not watched: cannot start a thread: {error}"
            ));
        }
        Some(Self { _watching: watching })
    }
}

impl ReleaseLink {
    /// A shell leaves the link in `PWD`. A supervisor does not, so this also looks for the customary name.
    fn find() -> Option<Self> {
        let directory = env::current_dir().ok()?;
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
