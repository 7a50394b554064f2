//! What remains known of a sharded group after its last member.

use std::time::SystemTime;

use super::fields;
use super::store::{RawRecord, RecordSession};
use crate::election::keys;
use crate::redis::CallError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Roster {
    /// The last heartbeat or stop of any member.
    pub(crate) seen: SystemTime,
    /// Whether that was a stop.
    pub(crate) is_stopped: bool,
    pub(crate) shards: Vec<String>,
}

impl Roster {
    pub(super) fn read(session: &mut dyn RecordSession, lease: &str) -> Result<Option<Self>, CallError> {
        let records = session.read_hashes(&[keys::roster(lease)], &fields::of_roster())?;
        Ok(records.first().and_then(Self::parse))
    }

    fn parse(record: &RawRecord) -> Option<Self> {
        let mut shards = record.get(fields::SHARDS)?;
        shards.retain(|name| !name.is_empty());
        Some(Self { seen: record.get(fields::SEEN)?, is_stopped: record.get(fields::STOPPED)?, shards })
    }

    /// Whether it has the job `GROUP/JOB`.
    pub(crate) fn has_job(&self, name: &str) -> bool {
        name.rsplit_once('/').is_some_and(|(_, job)| self.shards.iter().any(|shard| shard == job))
    }
}
