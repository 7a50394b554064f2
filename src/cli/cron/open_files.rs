//! Keeps the runs of a crontab within the limit on open files.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::cli::args::CronOptions;
use crate::cli::http::HttpServer;

/// The keeper's socket, and up to three pipes.
const PER_RUN: u64 = 4;
/// For the connections, and the run that is starting.
const RESERVED: u64 = 64;

/// Raises the limit if these jobs need it, but no further, since they inherit it. Returns how many can run at once.
pub(super) fn make_room(jobs: usize, options: &CronOptions) -> usize {
    let for_http = if options.lease.http.is_some() { HttpServer::MAX_OPEN_FILES } else { 0 };
    let reserved = RESERVED + for_http;
    let needed = reserved + PER_RUN * jobs as u64;

    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < needed) {
        let current = Some(needed.min(limit.maximum.unwrap_or(u64::MAX)));
        setrlimit(Resource::Nofile, Rlimit { current, ..limit }).ok();
    }

    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(files.saturating_sub(reserved) / PER_RUN).unwrap_or(usize::MAX).max(1)
}
