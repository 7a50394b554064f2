//! The fields of a record that Rust code reads, with their types. A field that is declared here is fetched with its list.
//! `value.rs` says how each type is stored.

use std::borrow::Cow;
use std::marker::PhantomData;
use std::time::SystemTime;

use super::checkpoint::SavedCheckpoint;
use super::crontab::{CatalogEntry, CrontabMachine, Edition, Loads, MachineFailure, Refusal};
use super::entries::{RunRecord, TermFailure, TermRecord};
use super::failed_runs::FailedRuns;
use super::streak::FailedTerms;
use super::value::Field;
use crate::election::store::record::ring_field;
use crate::election::store::standbys::slot_fields;
use crate::lua::constants::RING_SIZE;

/// Declares a constant for each field, and a function that lists their names.
macro_rules! fields {
    ($list:ident: $($(#[$doc:meta])* $field:ident: $type:ty = $name:literal,)*) => {
        $($(#[$doc])* pub(crate) const $field: Field<$type> = Field { name: Cow::Borrowed($name), value: PhantomData };)*

        pub(crate) fn $list() -> Vec<String> {
            vec![$($field.name.into_owned()),*]
        }
    };
}

fields! { of_group:
    // The election's scripts write these.
    NAME: String = "name",
    /// `election` or `queue`.
    KIND: String = "kind",
    /// Until when an instance of the other kind counts as waiting, and its id.
    REFUSED: (SystemTime, String) = "refused",
    TOKEN: u64 = "token",
    HOLDER: String = "holder",
    SINCE: SystemTime = "since",
    METADATA: String = "metadata",
    /// The metadata is valid only while this instance holds the lease.
    METADATA_BY: String = "metadata_by",
    FAILURE: TermFailure = "failure",
    /// The token of a term whose job holds the lease beyond its grace period, and since when.
    OVERRUN: (u64, SystemTime) = "overrun",
    STREAK: FailedTerms = "streak",
    /// The terms that a fence has rejected.
    REJECTED: FailedTerms = "rejected",
    /// The terms that made the group unstable: `last` is when the latest term began, and `lasted` is their average.
    UNSTABLE: FailedTerms = "unstable",
    /// When the lease was last renewed, in Unix seconds. Only a group with runs has it.
    RENEWED: u64 = "renewed",
    TERMS: u64 = "terms",
    /// Describes the field `checkpoint`, which has the user's data and must not be declared here.
    SAVED: SavedCheckpoint = "saved",
    /// Only strict mode sets it.
    REPLICAS: u64 = "replicas",

    // Only the latest term may write these.
    /// Counts the writes, so that one that arrives late is refused. A crontab's record has it too.
    REVISION: u64 = "revision",
    /// When the last completed run of `once_per` was requested.
    PERIODIC_RUN: SystemTime = "run",
    PERIODIC_RUN_BY: String = "run_by",
    /// The text of `run` that `last_success` takes into account.
    PERIODIC_RUN_SEEN: String = "run_seen",
    RUNS: u64 = "runs",
    LAST_RUN: RunRecord = "last_run",
    LAST_OUTPUT: Output = "last_output",
    /// When the last successful run ended.
    LAST_SUCCESS: SystemTime = "last_success",
    /// The last due time that was completed.
    LAST_DUE: SystemTime = "last_due",
    NEXT_DUE: SystemTime = "next_due",
    ANNOUNCED: SystemTime = "announced",
    /// Empty once the job has moved to another name.
    SCHEDULE: String = "schedule",
    /// When a leader last declared another schedule than the one before.
    RESCHEDULED: SystemTime = "rescheduled",
    /// A digest of the leader's command.
    COMMAND: String = "command",
    /// Empty for the job of `Builder::every`.
    DECLARED_BY: String = "declared_by",
    FAILED_RUNS: FailedRuns = "failed_runs",
    HUNG: RunStart = "hung",
    /// When a leader last ran `--notify` because the work was not being done.
    NOTIFIED: SystemTime = "notified",

    // Anybody may write these.
    PAUSED: SystemTime = "paused",
    RESUMED: SystemTime = "resumed",
    RUN_REQUEST: RunStart = "run_request",
    /// The token of a term that is asked to step down.
    RESIGN: u64 = "resign",
    ABORT: RunStart = "abort",
    /// Since when a standby has disagreed, when it last said so, and about what.
    DISAGREEMENT: (SystemTime, (SystemTime, String)) = "disagreement",
}

// The election's scripts write these, in ms. Most outlast `forget`, so they are no sign that a group exists.
fields! { of_loss:
    UNTIL: u64 = "until",
    /// Equals `until` while the standbys wait for a running job.
    WAITED: u64 = "waited",
    LOST_AT: u64 = "lost_at",
    TTL: u64 = "ttl",
    /// Only strict mode sets it.
    LONGEST_TTL: u64 = "longest",
}

fields! { of_crontab:
    /// The time of the last request to any job.
    REQUESTED: SystemTime = "requested",
    EDITION: Edition = "edition",
    MACHINES: Vec<CrontabMachine> = "machines",
    FAILURES: Vec<MachineFailure> = "failures",
    REFUSALS: Vec<Refusal> = "refusals",
    /// A machine's request for a volunteer, or empty once it has its answer. `seek_volunteer.lua` writes it.
    LOCKED_OUT: String = "locked_out",
    VOLUNTEER: (SystemTime, String) = "volunteer",
}

// These are in the crontab's record too, but are large.
fields! { of_catalog:
    CATALOG: Vec<CatalogEntry> = "catalog",
    LOADS: Loads = "loads",
}

// The roster is a hash of its own, which `membership.lua` writes. It has `NAME`, too.
fields! { of_roster:
    SEEN: SystemTime = "seen",
    STOPPED: bool = "stopped",
    SHARDS: Vec<String> = "shards",
}

/// It begins with the number of its run, so that it is not taken for a later run's.
pub(super) type Output = (u64, String);
/// The start time of the run that the field refers to. The field is ignored once a later run has started.
type RunStart = SystemTime;

pub(crate) fn term(number: u64) -> Field<TermRecord> {
    Field { name: ring_field("term", number).into(), value: PhantomData }
}

pub(crate) fn run(number: u64) -> Field<RunRecord> {
    Field { name: ring_field("run", number).into(), value: PhantomData }
}

pub(crate) fn output(number: u64) -> Field<Output> {
    Field { name: ring_field("output", number).into(), value: PhantomData }
}

/// A group's fields and its standbys.
pub(crate) fn of_status() -> Vec<String> {
    of_group().into_iter().chain(of_loss()).chain(slot_fields().flatten()).collect()
}

/// The same, and its recent terms and runs.
pub(crate) fn of_history() -> Vec<String> {
    let rings = (0..RING_SIZE).flat_map(|number| [term(number).name, run(number).name, output(number).name]);
    rings.map(Cow::into_owned).chain(of_status()).collect()
}
