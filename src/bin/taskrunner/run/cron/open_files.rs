//! Keeps the runs of a crontab within the limit on open files.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The keeper's socket, and up to three pipes.
const PER_RUN: u64 = 4;
/// For the connections, and the run that is starting.
const RESERVED: u64 = 64;

/// Raises the limit if these jobs need it, but no further, since they inherit it. Returns how many can run at once.
pub(super) fn make_room(jobs: usize) -> usize {
    let (limit, needed) = (getrlimit(Resource::Nofile), RESERVED + PER_RUN * jobs as u64);
    if limit.current.is_some_and(|current| current < needed) {
        let current = Some(needed.min(limit.maximum.unwrap_or(u64::MAX)));
        setrlimit(Resource::Nofile, Rlimit { current, ..limit }).ok();
    }
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(files.saturating_sub(RESERVED) / PER_RUN).unwrap_or(usize::MAX).max(1)
}
