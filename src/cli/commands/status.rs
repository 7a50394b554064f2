//! `taskrunner status`: a group's leader, standbys and last run.

use std::time::{Duration, SystemTime};

use super::run::describe_backoff;
use crate::base::millis;
use crate::base::text::{counted, prefix_hint, shell_option, span, with_prefix_flag};
use crate::cli::args::StatusOptions;
use crate::cli::output::crontab::{CrontabView, JobView, machine_state};
use crate::cli::output::group_status::{
    describe_checkpoints, may_be_service, outcome, standby_count, status_json, timestamp, until_due,
};
use crate::cli::output::{CliError, Format, Layout, print_all, report};
use crate::election::{GroupKind, RedisStore, inspect_shards, instance_name, keys};
use crate::jobs::crontab::read_crontab;
use crate::records::{
    GroupStatus, RunOutcome, Standby, add_parked_shards, group_status, read_roster, shard_checkpoints,
};
use crate::runner::Monitor;

const CHECK_FAILED: u8 = 3;
const NAME_WIDTH: usize = 9;
/// Not for jobs, which Go instances do not run.
const UNCOUNTED: &str = "Go instances cannot be counted";

pub(crate) fn run(options: &StatusOptions) -> Result<(), CliError> {
    let group = options.target.group.as_str();
    let store = options.target.store()?;
    let mut status = group_status(&store, group)?;
    // A check is a probe, which must not read every job.
    let lists_jobs = options.format == Format::Text && !options.check;
    let crontab = if lists_jobs { crontab_of(store.clone(), &status) } else { None };
    if !crontab.as_ref().is_some_and(|crontab| crontab.jobs.iter().all(JobView::is_held)) {
        add_parked_shards(&store, &mut status);
    }
    let lines = match options.format {
        Format::Json => vec![status_json(&status)],
        Format::Text => text(&store, &status, crontab.as_ref()),
    };
    print_all(&lines)?;
    if options.check && !passes_check(options, &store, &status)? {
        Err(CliError::Status(CHECK_FAILED))
    } else {
        Ok(())
    }
}

/// Reports each failure that the status does not show by itself.
fn passes_check(options: &StatusOptions, store: &RedisStore, status: &GroupStatus) -> Result<bool, CliError> {
    let is_working = match options.max_age {
        Some(max_age) => check_last_success(store, status, max_age),
        None if status.kind == Some(GroupKind::Shards) => check_holders(store, status)?,
        None => status.lease.leader.is_some() && !status.is_taken_for_good(),
    };
    let has_standbys = match options.min_standbys {
        None | Some(0) => true,
        Some(required) => check_standbys(store, status, required)?,
    };
    let disagreement = status.lasting_disagreement();
    if let Some((_, text)) = disagreement {
        report(&format!("the machines of group {:?} disagree: {text}", status.label()));
    }
    Ok(is_working && has_standbys && disagreement.is_none())
}

fn check_last_success(store: &RedisStore, status: &GroupStatus, max_age: Duration) -> bool {
    if status.has_succeeded_within(max_age) {
        return true;
    }

    let group = status.label();
    report(&match status.kind {
        Some(GroupKind::Shards) if is_crontab(store, status) => {
            format!(
                "--max-age does not apply to group {group:?}, which is a crontab; name a job as GROUP/JOB"
            )
        }
        Some(GroupKind::Shards) => format!("--max-age does not apply to group {group:?}, which has shards"),
        Some(GroupKind::Queue) if status.last_run.is_none() => {
            format!(
                "--max-age does not apply to group {group:?}, which is a task queue; use `taskrunner problems`"
            )
        }
        kind => {
            let hint = if kind == Some(GroupKind::Election) {
                "; only commands and scheduled jobs record their runs"
            } else {
                ""
            };
            format!(
                "no run of group {group:?} has succeeded within {}{hint}",
                humantime::format_duration(max_age)
            )
        }
    });
    false
}

fn check_holders(store: &RedisStore, status: &GroupStatus) -> Result<bool, CliError> {
    let group = status.label();
    let found = inspect_shards(store, group)?;
    // Instances that only route requests know no shards. One that is stopping is no candidate, but may still hold them all.
    let is_served = !found.shards.is_empty() || found.members.iter().any(|member| member.is_candidate);
    let is_held = is_served && found.shards.iter().all(|shard| shard.leader.is_some());
    if !is_held {
        let part = if is_crontab(store, status) { "job" } else { "shard" };
        report(&format!("not every {part} of group {group:?} has a holder"));
    }
    Ok(is_held)
}

fn check_standbys(store: &RedisStore, status: &GroupStatus, required: usize) -> Result<bool, CliError> {
    let group = status.label();
    let (found, rule) = if let Some(crontab) = status.crontab_name() {
        let jobs = inspect_shards(store, crontab)?.shards;
        let job = jobs.iter().find(|job| job.key == status.lease.key);
        (job.map_or(0, |job| job.standbys), "start another machine that has this job")
    } else if status.kind == Some(GroupKind::Shards) {
        let rule = if is_crontab(store, status) {
            "the remaining machines must have every job"
        } else {
            "the remaining instances must be able to hold every shard"
        };
        (inspect_shards(store, group)?.standbys(), rule)
    } else if status.kind == Some(GroupKind::Job) {
        (status.standbys.len(), "start it on another machine")
    } else {
        (status.standbys.len(), UNCOUNTED)
    };

    if found < required {
        report(&format!("group {group:?} has too few standbys: {found} of {required}; {rule}"));
    }
    Ok(found >= required)
}

fn text(store: &RedisStore, status: &GroupStatus, crontab: Option<&CrontabView>) -> Vec<String> {
    let GroupStatus { lease, now, .. } = status;
    let past = |time| format!("{} ({} ago)", timestamp(time), span(time, *now));
    let remaining_ms = lease.remaining.map(millis);
    let has_jobs = crontab.is_some() || status.kind == Some(GroupKind::Shards) && is_crontab(store, status);
    let part = if has_jobs { "job" } else { "shard" };
    let mut fields = vec![("group", status.label().to_owned()), ("key", key_text(&lease.key))];
    match &lease.leader {
        None if crontab.is_some_and(|it| !it.machines.is_empty()) => {
            fields.push(("holder", "one for each job; see below".to_owned()));
        }
        None if crontab.is_none() && status.kind == Some(GroupKind::Shards) => {
            fields.push(("holder", format!("each {part} has its own lease")));
        }
        None => fields.push(("holder", "nobody".to_owned())),
        Some(leader) => fields.extend([
            ("holder", holder_text(status, &leader.id)),
            ("token", leader.token.map_or_else(|| "none".to_owned(), |token| token.to_string())),
            ("remaining", remaining_ms.map_or_else(|| "without expiry".to_owned(), |ms| format!("{ms} ms"))),
        ]),
    }
    if let Some(parking) = status.parking {
        let shards = parking.shards.map(|count| counted(count, part) + ", ").unwrap_or_default();
        fields.push(("parked", shards + &parking.time_and_reason()));
    }
    fields.extend(status.leader_since.map(|since| ("since", past(since))));
    fields.extend(lease.leader.as_ref().and_then(|leader| Some(("metadata", leader.metadata.clone()?))));
    // The label "checkpoint" would not fit the column.
    fields.extend(
        checkpoint_text(store, status, has_jobs).map(|text| ("progress", format!("checkpoint of {text}"))),
    );
    if let Some(failure) = &status.last_failure {
        fields.push(("failed", format!("{} on {}", past(failure.at), instance_name(&failure.instance))));
        fields.push(("error", failure.error.clone()));
    }
    fields.extend(describe_backoff(status).map(|text| ("backoff", text)));
    if let Some(run) = &status.last_run {
        let took = match run.ended_at {
            Some(end) => format!(" after {}", span(run.started_at, end)),
            None if run.outcome == RunOutcome::Running => format!(" for {}", span(run.started_at, *now)),
            None => String::new(),
        };
        fields.push(("last run", format!("{} on {}", past(run.started_at), instance_name(&run.instance))));
        fields.push(("result", outcome(run) + &took));
    }
    if (status.kind == Some(GroupKind::Job) || status.last_run.is_some()) && !may_be_service(status) {
        fields.push(("succeeded", status.last_success.map_or_else(|| "never".to_owned(), past)));
    }
    fields.extend(status.schedule.clone().map(|schedule| ("schedule", schedule)));
    fields.extend(status.paused_since.map(|since| ("paused", past(since))));
    fields.extend(status.disagreement.clone().map(|(_, text)| ("warning", text)));
    fields.extend(
        status.next_due.map(|due| ("next due", format!("{} ({})", timestamp(due), until_due(due, status)))),
    );
    if status.exists && status.lists_standbys() {
        fields.push(("standbys", standby_count(status)));
        fields.extend(status.standbys.iter().map(|standby| ("standby", standby_text(standby, *now))));
    }
    if status.kind == Some(GroupKind::Shards) {
        let group = shell_option("group", status.label());
        let command = match store.lease_prefix() {
            None => format!("`taskrunner shards` with {group}"),
            prefix => format!("`taskrunner shards {}`", with_prefix_flag(&group, prefix)),
        };
        let note = if has_jobs {
            format!("this group is a crontab; {command} shows each job's lease")
        } else {
            format!("this group has shards; {command} shows who holds them")
        };
        fields.push(("note", note));
    } else if status.is_unknown() && crontab.is_none() {
        fields.push(("note", why_missing(store, status)));
    }
    let mut lines = Layout::of_stdout().fields(NAME_WIDTH, &fields);
    lines.extend(crontab.into_iter().flat_map(crontab_tables));
    lines
}

/// The size and age of the group's checkpoint, or of those of its shards. A crontab's jobs have none.
fn checkpoint_text(store: &RedisStore, status: &GroupStatus, has_jobs: bool) -> Option<String> {
    if status.kind != Some(GroupKind::Shards) || has_jobs {
        return describe_checkpoints(status.checkpoint.as_slice(), status.now);
    }
    let group = status.label();
    let read = inspect_shards(store, group).and_then(|found| shard_checkpoints(store, group, &found.shards));
    let checkpoints = read.inspect_err(|error| report(&error.to_string())).ok()?;
    describe_checkpoints(&Vec::from_iter(checkpoints.into_iter().flatten()), status.now)
}

fn holder_text(status: &GroupStatus, value: &str) -> String {
    if status.is_taken_for_good() {
        "another program".to_owned()
    } else if status.has_foreign_holder() {
        format!("another program ({value})")
    } else {
        value.to_owned()
    }
}

fn is_crontab(store: &RedisStore, status: &GroupStatus) -> bool {
    read_crontab(store, &status.lease.key).is_some()
}

/// Says so if a command has found nothing because there is no such group.
pub(super) fn report_if_missing(store: &RedisStore, group: &str) {
    if let Ok(status) = group_status(store, group)
        && status.is_unknown()
    {
        report(&why_missing(store, &status));
    }
}

/// Explains a status that does not exist. A sharded group has none once its last instance has stopped cleanly.
pub(super) fn why_missing(store: &RedisStore, status: &GroupStatus) -> String {
    match read_roster(store, &status.lease.key) {
        Some(roster) => format!(
            "no such group is running; its last instance stopped {} ago",
            span(roster.seen, status.now)
        ),
        None => format!(
            "no such group on this server; `{}` lists the groups{}",
            with_prefix_flag("taskrunner groups", store.lease_prefix()),
            prefix_hint(store.lease_prefix())
        ),
    }
}

/// `None` for any other group, or if the jobs cannot be read.
pub(super) fn crontab_of(store: RedisStore, status: &GroupStatus) -> Option<CrontabView> {
    // A crontab whose machines have all stopped cleanly has no status of its own.
    let may_be_crontab = status.kind == Some(GroupKind::Shards) || !status.exists;
    if !may_be_crontab || !is_crontab(&store, status) {
        return None;
    }
    let monitor = Monitor::new(store);
    let read = monitor.snapshot_of(status.label()).and_then(|it| CrontabView::read(monitor.store(), &it));
    let crontab = read.inspect_err(|error| report(&error.to_string())).ok()?;
    // Its jobs may have been forgotten one by one.
    crontab.filter(|crontab| status.exists || !crontab.jobs.is_empty())
}

/// The jobs, and then any machines, each after an empty line.
fn crontab_tables(crontab: &CrontabView) -> Vec<String> {
    let jobs = crontab.jobs.iter().map(|job| {
        [
            job.name.clone(),
            job.state(),
            job.schedule().to_owned(),
            job.last_result(),
            job.next_run(),
            job.machine().to_owned(),
        ]
    });
    let machines = crontab.machines.iter().map(|machine| {
        [instance_name(&machine.id).to_owned(), machine_state(machine).to_owned(), machine.held.to_string()]
    });
    let mut lines = vec![String::new()];
    lines.extend(
        Layout::of_stdout().table(["JOB", "STATE", "SCHEDULE", "LAST RESULT", "NEXT RUN", "MACHINE"], jobs),
    );
    if !crontab.machines.is_empty() {
        lines.push(String::new());
        lines.extend(Layout::of_stdout().table(["MACHINE", "STATE", "JOBS"], machines));
    }
    lines
}

/// The key of a crontab's job is wider than many terminals. There, a space lets it wrap.
fn key_text(key: &str) -> String {
    let fits = Layout::of_stdout().width.is_none_or(|width| NAME_WIDTH + 2 + key.len() <= width);
    if fits || !keys::is_shard(key) { key.to_owned() } else { key.replace(":shard:", ":shard: ") }
}

fn standby_text(standby: &Standby, now: SystemTime) -> String {
    let metadata = standby.metadata.as_ref().map(|metadata| format!(": {metadata}")).unwrap_or_default();
    let priority =
        if standby.priority == 0 { String::new() } else { format!("priority {}, ", standby.priority) };
    let failed = if standby.has_failed { "failed recently, " } else { "" };
    format!("{} ({priority}{failed}seen {} ago){metadata}", standby.id, span(standby.last_seen, now))
}
