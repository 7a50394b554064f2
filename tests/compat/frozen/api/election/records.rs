//! What a program can learn about a group without joining it, and how it asks the leader to resign.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::time::{Duration, SystemTime};

use taskrunner::election::{
    self, Error, GroupKind, GroupStatus, History, Inspection, IntoLeaseStore, Leader, Reason, RunOutcome,
    RunRecord, Standby, TermEnd, TermFailure, TermRecord,
};

use crate::frozen::api::AutoTraits;

fn functions(store: &(impl IntoLeaseStore + ?Sized), group: &str, id: &str) {
    let _: Result<Inspection, Error> = election::inspect(store, group);
    let _: Result<GroupStatus, Error> = election::group_status(store, group);
    let _: Result<Vec<GroupStatus>, Error> = election::groups(store);
    let _: Result<History, Error> = election::history(store, group);
    let _: Result<Option<Leader>, Error> = election::resign(store, group);
    let _: Result<Option<Leader>, Error> = election::resign_to(store, group, id);
}

fn inspection(it: Inspection) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: String = it.key;
    let _: Option<Leader> = it.leader;
    let _: Option<Duration> = it.remaining;
}

fn leader(it: Leader) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: String = it.id;
    let _: Option<u64> = it.token;
    let _: fn(&Leader) -> Option<&str> = Leader::name;
    let _: Option<String> = it.metadata;
}

fn group_status(it: GroupStatus) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: Option<String> = it.name;
    let _: Option<GroupKind> = it.kind;
    let _: bool = it.exists;
    let _: SystemTime = it.now;
    let _: Inspection = it.lease;
    let _: Option<SystemTime> = it.leader_since;
    let _: Option<RunRecord> = it.last_run;
    let _: Option<SystemTime> = it.last_success;
    let _: Option<SystemTime> = it.last_due;
    let _: Option<SystemTime> = it.next_due;
    let _: Option<String> = it.error;
    let _: fn(&GroupStatus, Duration) -> bool = GroupStatus::has_succeeded_within;
    let _: fn(&GroupStatus) -> String = GroupStatus::metrics;
    let _: Option<String> = it.schedule;
    let _: Option<SystemTime> = it.paused_since;
    let _: Vec<Standby> = it.standbys;
    let _: Option<TermFailure> = it.last_failure;
}

fn group_kind(it: GroupKind) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq + Hash + Display)) {}
    traits(&it);

    let _: [GroupKind; 4] = [GroupKind::Election, GroupKind::Job, GroupKind::Queue, GroupKind::Shards];
    let _: fn(GroupKind) -> &'static str = GroupKind::as_str;
}

fn standby(it: Standby) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: String = it.id;
    let _: Option<String> = it.metadata;
    let _: SystemTime = it.last_seen;
    let _: fn(&Standby) -> Option<&str> = Standby::name;
    const _: () = assert!(Standby::MAX_LISTED >= 32_usize);
    let _: (i64, bool) = (it.priority, it.has_failed);
}

fn term_failure(it: TermFailure) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: (String, u64, SystemTime, String) = (it.instance, it.token, it.at, it.error);
}

fn history(it: History) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: GroupStatus = it.status;
    let _: Vec<TermRecord> = it.terms;
    let _: Vec<RunRecord> = it.runs;
}

fn term_record(it: TermRecord) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: String = it.instance;
    let _: u64 = it.token;
    let _: SystemTime = it.started_at;
    let _: Option<SystemTime> = it.ended_at;
    let _: Option<TermEnd> = it.end;
}

fn term_end(it: TermEnd) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq + Hash + Display)) {}
    traits(&it);

    let _: fn(Reason) -> TermEnd = TermEnd::Released;
    let _: TermEnd = TermEnd::Abandoned;
    let _: TermEnd = TermEnd::Unused;
    let _: TermEnd = TermEnd::Unknown;
    if let TermEnd::Released(_) | TermEnd::Abandoned | TermEnd::Unused | TermEnd::Unknown = it {}
    let _: fn(TermEnd) -> &'static str = TermEnd::as_str;
}

fn run_record(it: RunRecord) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: String = it.instance;
    let _: u64 = it.token;
    let _: Option<SystemTime> = it.due;
    let _: SystemTime = it.started_at;
    let _: Option<SystemTime> = it.ended_at;
    let _: RunOutcome = it.outcome;
    let _: String = it.detail;
    let _: String = it.output;
}

fn run_outcome(it: RunOutcome) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq + Hash + Display)) {}
    traits(&it);

    let _: [RunOutcome; 7] = [
        RunOutcome::Running,
        RunOutcome::Succeeded,
        RunOutcome::Failed,
        RunOutcome::TimedOut,
        RunOutcome::Interrupted,
        RunOutcome::Abandoned,
        RunOutcome::Skipped,
    ];
    let _: fn(RunOutcome) -> &'static str = RunOutcome::as_str;
}
