//! What remains known of a sharded group after its last member. Older releases do not record it.

use std::time::SystemTime;

use super::store::RecordSession;
use super::value::Parse;
use crate::election::Group;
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
        let row = session.read_hashes(&[Group::roster_of(lease)], &["seen", "stopped", "shards"])?.pop();
        let Some([Some(seen), Some(stopped), Some(shards)]) = row.as_deref() else { return Ok(None) };
        let shards = shards.lines().filter(|name| !name.is_empty()).map(str::to_owned).collect();
        Ok(SystemTime::parse(seen).map(|seen| Self { seen, is_stopped: stopped == "1", shards }))
    }

    /// Whether it has the job `GROUP/JOB`.
    pub(super) fn has_job(&self, name: &str) -> bool {
        name.rsplit_once('/').is_some_and(|(_, job)| self.shards.iter().any(|shard| shard == job))
    }
}
