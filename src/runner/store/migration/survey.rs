//! What the legacy queue holds for a group, whose it is, and who still uses it. Nothing here writes.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use redis::{Cmd, FromRedisValue, cmd};

use super::keys::Migration;
use crate::base::millis;
use crate::base::text::{counted, shell_option};
use crate::runner::error::Error;
use crate::runner::store::keys::replication;
use crate::runner::store::registry::instances::read_instances;
use crate::runner::store::{BoundedConnection, Script, script};

/// What a group has left in `default:queue`, from [`Client::legacy_queue`](crate::runner::Client::legacy_queue).
///
/// It displays as one line with the counts and the next step. The counts can be too high if a long stream also holds
/// finished tasks or other groups' entries.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LegacyQueue {
    /// How many tasks are waiting, pending or due for a retry.
    pub tasks: u64,
    /// How many dead letters have not been migrated.
    pub dead_letters: u64,
    /// A live instance of the group that may still use the stream. Nothing is migrated while there is one.
    pub used_by: Option<String>,
    /// The command that migrates them if ownership is unclear. `None` if the leader does it automatically.
    pub command: Option<String>,
    is_shared: bool,
}

impl fmt::Display for LegacyQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (tasks, letters) = (counted(self.tasks, "task"), counted(self.dead_letters, "dead letter"));
        write!(f, "{tasks} and {letters} are in the old default stream \"default:queue\"")?;
        match &self.command {
            Some(command) => {
                let why = if self.is_shared { "other groups also read" } else { "has no consumer group" };
                write!(f, ", which {why}; if they belong to this group, run `{command}`")?;
            }
            None => f.write_str("; the group's leader will migrate them")?,
        }
        self.used_by.iter().try_for_each(|user| write!(f, " once {user:?} has stopped"))
    }
}

/// The state of the legacy queue.
#[derive(Debug)]
pub(crate) struct Survey {
    /// What is left to migrate.
    pub(crate) left: Option<LegacyQueue>,
    /// Whether the stream has this consumer group.
    pub(crate) has_group: bool,
    /// Whether it has other consumer groups.
    pub(super) is_shared: bool,
    pub(super) has_pending: bool,
    /// Whether an outbox holds a batch.
    pub(super) has_staged: bool,
}

const SURVEY_TASKS: Script = script!("migration/survey_tasks");
const SURVEY_DEAD_LETTERS: Script = script!("migration/survey_dead_letters");
const MAY_ACCESS: Script = script!("migration/may_access");

/// All groups share the Go version's host records, so a record says nothing about a consumer that is idle this long.
const GO_CONSUMER_LASTS: Duration = Duration::from_secs(10 * 60);

impl Migration<'_> {
    /// Whether the ACL allows the legacy queue's keys. Asking adds nothing to the server's ACL log. Redis 6.2 cannot
    /// be asked: there this returns true, and the survey is denied.
    pub(crate) fn may_access(&self, connection: &mut BoundedConnection) -> Result<bool, Error> {
        let keys = [&self.tasks.source, &self.tasks.outbox, &self.dead_letters.source];
        self.read(connection, &self.own.stream, &MAY_ACCESS.eval_with(&[&self.own.stream], &keys))
    }

    /// Whether a single command shows that no legacy key exists. On a cluster, only a survey can tell.
    pub(crate) fn is_absent(&self, connection: &mut BoundedConnection) -> Result<bool, Error> {
        let mut exists = cmd("EXISTS");
        for part in [&self.tasks, &self.retries, &self.dead_letters] {
            exists.arg(&part.source).arg(&part.outbox);
        }
        Ok(!self.own.is_cluster && self.read::<u64>(connection, &self.tasks.source, &exists)? == 0)
    }

    pub(crate) fn survey(&self, connection: &mut BoundedConnection) -> Result<Survey, Error> {
        type Tasks = (bool, u64, u64, u64, u64, Vec<String>, Vec<String>);
        let (Self { tasks, retries, dead_letters, .. }, group) = (self, &self.own.group);
        let mut eval = SURVEY_TASKS.eval(&[&tasks.source, &retries.source, &tasks.outbox, &retries.outbox]);
        eval.arg(group).arg(millis(self.quiet_period())).arg(millis(GO_CONSUMER_LASTS));
        let (has_group, other_groups, waiting, pending, staged_tasks, active, recent): Tasks =
            self.read(connection, &tasks.source, &eval)?;
        let eval = SURVEY_DEAD_LETTERS.eval_with(&[&dead_letters.source, &dead_letters.outbox], &[group]);
        let (letters, staged_letters): (u64, u64) = self.read(connection, &dead_letters.source, &eval)?;

        let (is_shared, has_staged) = (other_groups > 0, staged_tasks + staged_letters > 0);
        let mut survey = Survey { left: None, has_group, is_shared, has_pending: pending > 0, has_staged };
        let (tasks, dead_letters) = (waiting + pending + staged_tasks, letters + staged_letters);
        // A stream that only other groups read is theirs.
        if (has_group || !is_shared) && tasks + dead_letters > 0 {
            let used_by = self.live_host(connection, &recent)?.or(active.into_iter().next());
            let command = (is_shared || !has_group)
                .then(|| format!("taskrunner queue migrate {}", shell_option("group", group)));
            survey.left = Some(LegacyQueue { tasks, dead_letters, used_by, command, is_shared });
        }
        Ok(survey)
    }

    /// The host of a live instance that may use the legacy queue.
    ///
    /// Idle times are not enough: a busy instance does not fetch, and before Redis 7.2 a fetch that finds nothing
    /// leaves no trace.
    fn live_host(
        &self,
        connection: &mut BoundedConnection,
        consumers: &[String],
    ) -> Result<Option<String>, Error> {
        let instances = read_instances(connection, self.own)?;
        let user =
            instances.iter().find(|it| it.stream.as_ref().is_none_or(|name| *name == self.legacy.stream));
        if let Some(user) = user {
            return Ok(Some(user.host.clone()));
        }
        // A Go instance records only its host, which is part of its consumers' names.
        let prefix = format!("{}_", self.own.group);
        let hosts: BTreeSet<_> = consumers
            .iter()
            .filter_map(|name| Some(name.strip_prefix(&prefix)?.rsplit_once('_')?.0))
            .filter(|host| instances.iter().all(|instance| instance.host != *host))
            .collect();
        for host in hosts {
            let key = replication(host);
            if self.read(connection, &key, cmd("EXISTS").arg(&key))? {
                return Ok(Some(host.to_owned()));
            }
        }
        Ok(None)
    }

    fn read<T: FromRedisValue>(
        &self,
        connection: &mut BoundedConnection,
        key: &str,
        command: &Cmd,
    ) -> Result<T, Error> {
        connection.query(key, command).map_err(|error| {
            Error::call(format!("inspect the old default stream {:?}", self.legacy.stream), error)
        })
    }
}
