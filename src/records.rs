//! What has happened in a group: its terms, runs and standbys. [`fields`] declares what is stored.
//!
//! This folder reaches a store only through its record session, and takes no part in an election.

mod checkpoint;
pub(crate) mod crontab;
mod entries;
mod failed_runs;
pub(crate) mod fields;
pub(crate) mod groups;
pub(crate) mod job_state;
#[cfg(feature = "runner")]
mod monitoring;
mod outage;
#[cfg(feature = "runner")]
mod parked;
mod roster;
#[cfg(feature = "runner")]
mod run_text;
mod snapshot;
mod standby;
pub(crate) mod store;
mod streak;
pub(crate) mod value;

#[cfg(feature = "cli")]
pub(crate) use self::run_text::are_idle;
pub use entries::{RunOutcome, RunRecord, TermEnd, TermFailure, TermRecord};
pub(crate) use failed_runs::FailedRuns;
pub use groups::{group_status, groups, history};
pub use snapshot::{GroupStatus, History};
pub use standby::Standby;
#[cfg(feature = "runner")]
pub(crate) use {
    checkpoint::SavedCheckpoint,
    groups::GroupKeyList,
    monitoring::{
        forget_records, has_shards, job_histories, job_statuses, machine_seen, read_roster, recent_history,
        shard_streaks, try_read_roster,
    },
    outage::ParkingReason,
    parked::ShardOutages,
    roster::Roster,
    run_text::are_agents,
    standby::standby_metrics,
    streak::FailedTerms,
};
#[cfg(feature = "cli")]
pub(crate) use {
    monitoring::shard_checkpoints,
    parked::{add_parked_shards, end_parking},
};
