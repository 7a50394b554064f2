//! What has happened in a group: its terms, runs and standbys.
//!
//! This folder reaches a store only through `store::record`, and takes no part in an election.

pub(crate) mod crontab;
pub(crate) mod entries;
pub(crate) mod groups;
mod job_state;
#[cfg(feature = "runner")]
mod monitoring;
mod roster;
pub(crate) mod snapshot;
mod standby;
mod streak;

pub use crontab::{CrontabMachine, CrontabRecord, MachineState};
pub use entries::{RunOutcome, RunRecord, TermEnd, TermFailure, TermRecord};
pub use groups::{group_status, groups, history};
pub use job_state::JobState;
pub use snapshot::{GroupStatus, History};
pub use standby::Standby;
#[cfg(feature = "runner")]
pub(crate) use {
    groups::GroupKeyList,
    monitoring::{failed_shards, forget_records, has_shards, read_crontab, read_roster},
    roster::Roster,
    streak::FailedTerms,
};
