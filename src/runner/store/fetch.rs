//! The stream's consumer group. This file deletes its consumers, [`join`] creates it, and [`read_new`] reads new entries.

mod join;
mod missing_group;
pub(super) mod pause;
pub(super) mod pending;
pub(super) mod prepare;
pub(super) mod read_new;
pub(super) mod sizer;

use std::time::Duration;

use super::reply::{lossy, unsigned};
use super::{ChoreError, ChoreFence, QueueKeys, Script, Session, script};
use crate::base::millis;
use crate::redis::CallError;

const OTHER_GROUPS: Script = script!("fetch/other_groups");
const DELETE_CONSUMER: Script = script!("fetch/delete_consumer");
const DELETE_IDLE_CONSUMERS: Script = script!("fetch/delete_idle_consumers");

/// The consumer group of a queue's stream.
pub(crate) struct ConsumerGroupStore<'a> {
    pub(super) session: Session<'a>,
}

impl ConsumerGroupStore<'_> {
    /// The names of the stream's other consumer groups.
    pub(super) fn others(&mut self) -> Result<Vec<String>, CallError> {
        let QueueKeys { stream, group, .. } = self.session.keys;
        let names: Vec<Vec<u8>> = self.session.query(stream, &OTHER_GROUPS.eval_with(&[stream], &[group]))?;
        Ok(names.iter().map(|name| lossy(name)).collect())
    }

    /// Deletes a consumer, unless it has pending entries.
    pub(crate) fn delete_consumer(&mut self, consumer: &str) -> Result<(), CallError> {
        let keys = self.session.keys;
        let delete = DELETE_CONSUMER.eval_with(&[&keys.stream], &[keys.group.as_str(), consumer]);
        self.session.send(&keys.stream, &delete).map(drop)
    }

    /// Deletes consumers that have no pending entries and have been idle for this long. Returns how many.
    ///
    /// Only the leader does this: `fence` makes the script fail once its term has ended.
    pub(crate) fn delete_idle_consumers(
        &mut self,
        fence: &ChoreFence<'_>,
        idle: Duration,
    ) -> Result<u64, ChoreError> {
        let keys = self.session.keys;
        let mut eval = fence.eval(DELETE_IDLE_CONSUMERS, &[&keys.stream]);
        eval.arg(&keys.group).arg(millis(idle));
        let action = || format!("delete idle consumers of the stream {:?}", keys.stream);
        let deleted = fence.send(&mut self.session, &keys.stream, &eval, action)?;
        Ok(unsigned(&deleted).unwrap_or(0))
    }
}
