//! `taskrunner resign`: another instance leads.

use std::thread;
use std::time::Duration;

use super::status::report_if_missing;
use crate::base::text::{counted, shell_option, span, with_prefix_flag};
use crate::base::{Instant, escape_controls};
use crate::cli::args::ResignOptions;
use crate::cli::output::{CliError, print, usage};
use crate::election::{Error, GroupKind, Inspection, inspect, instance_name, keys, resign, resign_to};
use crate::jobs::RunLog;
use crate::records::{GroupStatus, end_parking, group_status};
use crate::runner::diagnosis::action::GroupAction;

/// How long the leader's work may take to stop, by default.
const STOP_LIMIT: Duration = Duration::from_secs(90);
/// How long the next leader may take once the lease is free.
const TAKEOVER: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn run(options: &ResignOptions) -> Result<(), CliError> {
    let (group, store) = (options.target.group.as_str(), options.target.store()?);
    let say = |text: &str| print(escape_controls(text));
    if options.end_parking {
        return match end_parking(&store, group)? {
            0 => {
                report_if_missing(&store, group);
                say(&format!("no lease of group {group:?} is parked"))
            }
            freed => say(&format!("ended the parking of {}", counted(freed, "lease"))),
        };
    }

    let mut successor = None;
    if let Some(name) = &options.to {
        let status = group_status(&store, group)?;
        let id = find_instance(&status, name).inspect_err(|_| report_if_missing(&store, group))?;
        if status.lease.leader.is_some_and(|leader| leader.id == id) {
            return say(&format!("{id} leads already"));
        }
        successor = Some(id);
    }
    let mut asked =
        successor.as_ref().map_or_else(|| resign(&store, group), |id| resign_to(&store, group, id))?;
    // Without an election of that name, it may be a sharded group or a job of a crontab.
    let status = asked.is_none().then(|| group_status(&store, group).ok()).flatten();
    let job = status.as_ref().map(|status| &status.lease).filter(|lease| keys::is_shard(&lease.key));
    if let Some(Inspection { key, leader: Some(leader), .. }) = job
        && let Some(token) = leader.token
    {
        RunLog::open(&store, group).and_then(|log| log.resign(key, token))?;
        asked = Some(leader.clone());
    }
    let Some(asked) = asked else {
        report_if_missing(&store, group);
        let mut message = format!("nobody leads group {group:?}");
        if let Some(parking) = status.as_ref().and_then(|status| status.parking) {
            let end = with_prefix_flag(&GroupAction::EndParking.command(group), store.lease_prefix());
            message +=
                &format!(": {}; if you know that none is, `{end}` ends the wait", parking.describe("shard"));
        }
        if status.is_some_and(|status| status.kind == Some(GroupKind::Shards)) {
            message += " as a whole, since it has shards; name a job of a crontab as GROUP/JOB";
        }
        return if successor.is_some() { Err(CliError::Runtime(message)) } else { say(&message) };
    };
    say(&format!("asked {} to step down", asked.id))?;
    let has_left = |found: &Inspection| found.leader.as_ref() != Some(&asked);
    let look = || match job {
        Some(_) => group_status(&store, group).map(|status| status.lease),
        None => inspect(&store, group),
    };
    // The leader sees the request only at its next renewal.
    let lease = || look().ok().and_then(|found| found.remaining).unwrap_or_default();
    let limit = options.timeout.unwrap_or_else(|| lease() + STOP_LIMIT);
    let mut found = wait_until(limit, look, has_left)?;
    if !has_left(&found) {
        let message = format!(
            "it has not stepped down within {limit:?}, but the request stands; it may need more time"
        );
        return Err(CliError::Runtime(message));
    }
    if found.leader.is_none() {
        found = wait_until(TAKEOVER, look, |found| found.leader.is_some())?;
    }
    let outcome = match &found.leader {
        Some(leader) => format!("{} leads now", leader.id),
        None if successor.is_some() => {
            let target = with_prefix_flag(&shell_option("group", group), store.lease_prefix());
            format!("nobody does; `taskrunner history {target}` shows whether it has tried")
        }
        None => "nobody leads now; no other instance has taken over".to_owned(),
    };
    match successor.filter(|id| found.leader.is_none_or(|leader| leader.id != *id)) {
        Some(id) => Err(CliError::Runtime(format!("{id} does not lead: {outcome}"))),
        None => say(&outcome),
    }
}

/// The id of the only standby or leader with this name or id.
fn find_instance(status: &GroupStatus, name: &str) -> Result<String, CliError> {
    let is_named = |id: &&str| *id == name || instance_name(id) == name;
    let standbys: Vec<&str> = status.standbys.iter().map(|standby| standby.id.as_str()).collect();
    let leader = status.lease.leader.as_ref().map(|leader| leader.id.as_str());
    let problem =
        match (&Vec::from_iter(standbys.iter().copied().filter(is_named))[..], leader.filter(is_named)) {
            (&[id], None) | ([], Some(id)) => return Ok(id.to_owned()),
            _ if !status.lists_standbys() => {
                return Err(usage(
                    "--to does not apply to shards or a crontab, whose instances share out the work",
                ));
            }
            ([], None) => format!("no listed standby is called {name:?}"),
            _ => format!("several instances are called {name:?}, so give an id"),
        };
    let seen =
        status.standbys.iter().map(|it| format!("{} (seen {} ago)", it.id, span(it.last_seen, status.now)));
    let list = if standbys.is_empty() { "none".to_owned() } else { Vec::from_iter(seen).join(", ") };
    Err(usage(format!("--to: {problem}; standbys: {list}")))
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
            return Ok(found?);
        }
        thread::sleep(POLL_INTERVAL);
    }
}
