//! `taskrunner resign`: another instance leads.

use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use taskrunner::election::{Error, Inspection, inspect, resign};

use crate::args::ResignOptions;
use crate::lines::one_line;
use crate::output::{CliError, election_error, print};

/// How long the leader's work may take to stop, by default.
const STOP_LIMIT: Duration = Duration::from_secs(90);
/// How long the next leader may take once the lease is free.
const TAKEOVER: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn run(options: &ResignOptions, out: &mut impl Write) -> Result<(), CliError> {
    let (group, store) = (options.target.group.as_str(), options.target.store()?);
    let mut say = |text: &str| print(out, one_line(text));
    let Some(asked) = resign(&store, group).map_err(|error| election_error(&error))? else {
        return say(&format!("nobody leads group {group:?}"));
    };
    say(&format!("asked {} to step down", asked.id))?;
    let has_left = |found: &Inspection| found.leader.as_ref() != Some(&asked);
    let look = || inspect(&store, group);
    // The leader sees the request only at its next renewal.
    let lease = || look().ok().and_then(|found| found.remaining).unwrap_or_default();
    let limit = options.timeout.unwrap_or_else(|| lease() + STOP_LIMIT);
    let mut found = wait_until(limit, look, has_left)?;
    if !has_left(&found) {
        let message = format!(
            "it has not stepped down within {limit:?}, but the request stands; it may need more time, or its version is too old to be asked"
        );
        return Err(CliError::Runtime(message));
    }
    if found.leader.is_none() {
        found = wait_until(TAKEOVER, look, |found| found.leader.is_some())?;
    }
    match found.leader {
        Some(leader) => say(&format!("{} leads now", leader.id)),
        None => say("nobody leads now; no other instance has taken over"),
    }
}

/// Looks until it finds what it waits for, or for this long. Returns what it has found last. The leader was asked, so a
/// look that fails is repeated, too.
fn wait_until(
    limit: Duration,
    look: impl Fn() -> Result<Inspection, Error>,
    is_done: impl Fn(&Inspection) -> bool,
) -> Result<Inspection, CliError> {
    let start = Instant::now();
    loop {
        let found = look();
        if found.as_ref().is_ok_and(&is_done) || start.elapsed() >= limit {
            return found.map_err(|error| election_error(&error));
        }
        thread::sleep(POLL_INTERVAL);
    }
}
