//! Each kind of problem: its fault, and the healthy system that looks most like it.
//!
//! The problems of a crontab's files and of the server are tested on real ones, in `tests/server`.

mod groups;
mod lives;
mod queues;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::election::{GroupKind, Leader, Reason};
use crate::monitor::snapshot::{GroupSnapshot, Snapshot};
use crate::records::store::RawRecord;
use crate::records::{GroupStatus, TermEnd, TermRecord};
use crate::runner::Problem;
use crate::runner::diagnosis::outcomes::STUCK_AFTER;

const NOTHING: [&str; 0] = [];

fn ago(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_000_000_000 - seconds)
}

/// The group `shop`, with a leader.
fn group(kind: GroupKind) -> GroupSnapshot {
    let blank = RawRecord::default().status("lease", Some("shop"));
    let mut status = GroupStatus { kind: Some(kind), exists: true, now: ago(0), ..blank };
    status.lease.leader = Some(Leader { id: "web-1/id".to_owned(), token: Some(1), metadata: None });
    GroupSnapshot::of(status)
}

/// The group after its last leader was stopped this many seconds ago.
fn stopped(mut group: GroupSnapshot, seconds: u64) -> GroupSnapshot {
    group.status.lease.leader = None;
    group.last_term = Some(TermRecord {
        instance: "web-1/id".to_owned(),
        token: 1,
        started_at: ago(seconds + 600),
        ended_at: Some(ago(seconds)),
        end: Some(TermEnd::Released(Reason::Stopped)),
    });
    group
}

fn problems(group: GroupSnapshot) -> Vec<Problem> {
    Snapshot { groups: vec![group], server: Ok(Vec::new()), stuck_after: STUCK_AFTER }.problems()
}

/// Each problem's severity, kind and command, without the words that all commands share.
fn verdicts(group: GroupSnapshot) -> Vec<String> {
    let verdicts = problems(group).into_iter().map(|problem| {
        let command = problem.command.unwrap_or_default().replace("taskrunner", ":");
        let command = command.replace(" --group shop", "").replace(" --queue queue", "");
        format!("{} {}{command}", problem.severity, problem.kind)
    });
    verdicts.collect()
}
