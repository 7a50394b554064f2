//! `taskrunner groups`: the groups on a server.

use crate::base::text::{duration, span};
use crate::cli::args::GroupsOptions;
use crate::cli::output::group_status::{status_json, until_due};
use crate::cli::output::{CliError, Format, Layout, print_all, report};
use crate::election::GroupKind;
use crate::records::{GroupStatus, RunOutcome, add_parked_shards, groups};

pub(crate) fn run(options: &GroupsOptions) -> Result<(), CliError> {
    let store = options.server.store()?.keeping_sessions();
    let mut found = groups(&store)?;
    if found.is_empty() {
        report_no_groups(options.server.lease_prefix.as_deref());
        return Ok(());
    }
    for status in &mut found {
        add_parked_shards(&store, status);
    }

    let lines = match options.format {
        Format::Json => found.iter().map(status_json).collect(),
        Format::Text => Layout::of_stdout()
            .table(["GROUP", "KIND", "LEADER", "LAST RUN", "NEXT DUE"], found.iter().map(row)),
    };
    print_all(&lines)?;
    if matches!(options.format, Format::Text) {
        // A crontab speaks for its jobs.
        for status in found.iter().filter(|status| status.crontab_name().is_none()) {
            if let Some(parking) = status.parking {
                report_wait(status.label(), &parking.describe("lease"));
            }
        }
    }
    Ok(())
}

/// Says why a group has no leader for now.
pub(super) fn report_wait(group: &str, why: &str) {
    report(&format!("group {group:?}: {why}"));
}

pub(super) fn report_no_groups(lease_prefix: Option<&str>) {
    report(match lease_prefix {
        Some(_) => "there are no groups with this lease prefix on this server",
        None => "there are no groups on this server; for those with a lease prefix, pass --lease-prefix",
    });
}

fn row(status: &GroupStatus) -> [String; 5] {
    let GroupStatus { kind, now, .. } = status;
    let last_run = match (&status.last_run, status.last_success) {
        (Some(run), _) if run.outcome == RunOutcome::Running => {
            Some(format!("running for {}", span(run.started_at, *now)))
        }
        (Some(run), _) => {
            Some(format!("{} {} ago", run.outcome, span(run.ended_at.unwrap_or(run.started_at), *now)))
        }
        (None, Some(success)) => Some(format!("succeeded {} ago", span(success, *now))),
        (None, None) => (*kind == Some(GroupKind::Job)).then(|| "never".to_owned()),
    };
    let parked = status.parking.map(|parking| format!("parked for {}", duration(parking.remaining)));
    let cells = [
        Some(status.label().to_owned()),
        kind.map(|kind| kind.to_string()),
        status.leader_name().map(str::to_owned).or(parked),
        last_run,
        status.next_due.map(|due| until_due(due, status)),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}
