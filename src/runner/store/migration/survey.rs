//! What the legacy queue holds for a group, whose it is, and who still uses it. Nothing here writes.
//!
//! The *legacy queue* is the stream `default:queue`, which several groups may share. On a cluster, a batch on its way to the
//! group's own queue is *staged* in an *outbox*. A consumer counts as alive for a *quiet period* after its last activity.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use redis::{Cmd, FromRedisValue, cmd};

use super::MigrationStore;
use super::keys::{Migration, Part};
use crate::base::millis;
use crate::base::text::{counted, shell_option};
use crate::runner::error::Error;
use crate::runner::store::keys::replication;
use crate::runner::store::{Script, script};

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

impl LegacyQueue {
    /// Whether it is unclear whose these tasks are, so that the leader leaves them alone.
    pub(crate) fn needs_operator(&self) -> bool {
        self.command.is_some()
    }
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
        match &self.used_by {
            Some(user) => write!(f, " once {user:?} has stopped"),
            None => Ok(()),
        }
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
    /// Whether the group has tasks that were delivered and not acknowledged.
    pub(super) has_pending: bool,
    /// Whether an outbox holds a batch.
    pub(super) has_staged: bool,
}

const SURVEY_TASKS: Script = script!("migration/survey_tasks");
const SURVEY_DEAD_LETTERS: Script = script!("migration/survey_dead_letters");
const MAY_ACCESS: Script = script!("migration/may_access");

/// All groups share the Go version's host records, so a record says nothing about a consumer that is idle this long.
const GO_CONSUMER_LASTS: Duration = Duration::from_secs(10 * 60);

/// The reply of `survey_tasks.lua`.
struct LegacyTasks {
    has_group: bool,
    other_groups: u64,
    waiting: u64,
    pending: u64,
    staged: u64,
    /// The consumers that were active within the quiet period.
    active_consumers: Vec<String>,
    /// Those that were active within [`GO_CONSUMER_LASTS`].
    recent_consumers: Vec<String>,
}

impl MigrationStore<'_> {
    /// Whether the ACL allows the legacy queue's keys. Asking adds nothing to the server's ACL log. Redis 6.2 cannot
    /// be asked: there this returns true, and the survey is denied.
    pub(crate) fn may_access(&mut self) -> Result<bool, Error> {
        let Migration { own, ref tasks, ref dead_letters, .. } = self.migration;
        let eval =
            MAY_ACCESS.eval_with(&[&own.stream], &[&tasks.source, &tasks.outbox, &dead_letters.source]);
        self.read(&own.stream, &eval)
    }

    /// Whether a single command shows that no legacy key exists. On a cluster, only a survey can tell.
    pub(crate) fn is_absent(&mut self) -> Result<bool, Error> {
        if self.session.keys.is_cluster {
            return Ok(false);
        }

        let Migration { tasks, retries, dead_letters, .. } = &self.migration;
        let mut exists = cmd("EXISTS");
        for part in [tasks, retries, dead_letters] {
            exists.arg(&part.source).arg(&part.outbox);
        }
        let count: u64 = self.read(&tasks.source.clone(), &exists)?;
        Ok(count == 0)
    }

    /// Counts what the group has left in the legacy queue, and finds out whether the leader may migrate it.
    pub(crate) fn survey(&mut self) -> Result<Survey, Error> {
        let group = &self.session.keys.group;
        let found = self.survey_tasks()?;
        let Part { source, outbox, .. } = &self.migration.dead_letters;
        let eval = SURVEY_DEAD_LETTERS.eval_with(&[source, outbox], &[group]);
        // Those that are still in the legacy queue, and those in its outbox.
        let (letters, staged_letters): (u64, u64) = self.read(&source.clone(), &eval)?;

        let tasks = found.waiting + found.pending + found.staged;
        let dead_letters = letters + staged_letters;
        let is_shared = found.other_groups > 0;
        // A stream that only other groups read is theirs.
        let may_be_ours = found.has_group || !is_shared;

        let mut left = None;
        if may_be_ours && tasks + dead_letters > 0 {
            // A consumer that was active just now counts even without a record of its instance.
            let used_by =
                self.live_host(&found.recent_consumers)?.or(found.active_consumers.into_iter().next());
            // Only a stream that this group alone reads is clearly its own. Otherwise an operator has to decide.
            let is_unclear = is_shared || !found.has_group;
            let command =
                is_unclear.then(|| format!("taskrunner queue migrate {}", shell_option("group", group)));
            left = Some(LegacyQueue { tasks, dead_letters, used_by, command, is_shared });
        }
        Ok(Survey {
            left,
            has_group: found.has_group,
            is_shared,
            has_pending: found.pending > 0,
            has_staged: found.staged + staged_letters > 0,
        })
    }

    fn survey_tasks(&mut self) -> Result<LegacyTasks, Error> {
        let Migration { own, tasks, retries, .. } = &self.migration;
        let mut eval = SURVEY_TASKS.eval(&[&tasks.source, &retries.source, &tasks.outbox, &retries.outbox]);
        eval.arg(&own.group).arg(millis(self.migration.quiet_period())).arg(millis(GO_CONSUMER_LASTS));

        let (has_group, other_groups, waiting, pending, staged, active_consumers, recent_consumers) =
            self.read(&tasks.source.clone(), &eval)?;
        Ok(LegacyTasks {
            has_group,
            other_groups,
            waiting,
            pending,
            staged,
            active_consumers,
            recent_consumers,
        })
    }

    /// The host of a live instance that may use the legacy queue. `consumers` are its recently active ones, by name.
    ///
    /// Idle times are not enough: a busy instance does not fetch, and before Redis 7.2 a fetch that finds nothing
    /// leaves no trace.
    fn live_host(&mut self, consumers: &[String]) -> Result<Option<String>, Error> {
        // Each live Rust instance has a record. One without a stream is in format 1 or 2, and may use the legacy queue.
        let instances = self.session.instances().read()?;
        let legacy_stream = &self.migration.legacy.stream;
        let user = instances
            .iter()
            .find(|instance| instance.stream.as_ref().is_none_or(|stream| stream == legacy_stream));
        if let Some(user) = user {
            return Ok(Some(user.host.clone()));
        }

        // A Go instance records only its host, which is part of its consumers' names: `GROUP_HOST_SUFFIX`.
        // A host with an instance record is left out, since the check above has covered it.
        let prefix = format!("{}_", self.session.keys.group);
        let hosts: BTreeSet<_> = consumers
            .iter()
            .filter_map(|name| Some(name.strip_prefix(&prefix)?.rsplit_once('_')?.0))
            .filter(|host| instances.iter().all(|instance| instance.host != *host))
            .collect();
        for host in hosts {
            let go_host_record = replication(host);
            if self.read(&go_host_record, cmd("EXISTS").arg(&go_host_record))? {
                return Ok(Some(host.to_owned()));
            }
        }
        Ok(None)
    }

    fn read<T: FromRedisValue>(&mut self, key: &str, command: &Cmd) -> Result<T, Error> {
        let stream = &self.migration.legacy.stream;
        self.session
            .query(key, command)
            .map_err(|error| Error::call(format!("inspect the old default stream {stream:?}"), error))
    }
}
