//! When the leader migrates the legacy queue, and what it logs about it.
//!
//! The *legacy queue* is the stream `default:queue`, the default of format 1. A *survey* finds out what the group
//! has left there, and who still uses it. The leader moves that to the group's own queue, unless an instance still uses it or
//! its ownership is unclear. In the latter case an operator has to run the migration.

use std::time::Duration;

use super::term::{Chores, LeaderTerm};
use crate::base::{Instant, log};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::store::{ChoreError, ChoreFence, LegacyQueue, Migrated, MigrationStore, is_denied};

/// How often to check while instances or producers use the legacy queue.
const CHECK_ACTIVE_EVERY: Duration = Duration::from_secs(1);
/// How often to check a drained stream, one that waits for an operator, or after an error.
const CHECK_IDLE_EVERY: Duration = Duration::from_secs(5);
/// How often to check whether the stream has appeared.
const CHECK_ABSENT_EVERY: Duration = Duration::from_secs(60);
/// How often to try again after a denial, each of which goes to the server's ACL log.
const CHECK_DENIED_EVERY: Duration = Duration::from_secs(24 * 60 * 60);
/// How often a message is repeated.
const LOG_EVERY: Duration = Duration::from_secs(10 * 60);

/// The migration chore of one term.
#[derive(Default)]
pub(super) struct Migrator {
    /// Whether the last survey found this consumer group, or something to migrate.
    is_relevant: bool,
    /// Whether the last check found no legacy keys. It had access to them, so there is no need to ask again.
    was_absent: bool,
    /// What was migrated since the last message about it.
    unlogged: Migrated,
    progress_logged_at: Option<Instant>,
    /// When the reason for waiting was logged, and whether the migration needed an operator then.
    waiting_logged: Option<(Instant, bool)>,
}

impl Migrator {
    /// Migrates one batch, so that a backlog delays no other chore. Returns when to run again.
    pub(super) fn run(&mut self, term: &mut LeaderTerm<'_>) -> Result<Instant, ChoreError> {
        let LeaderTerm { chores, fence, session } = term;
        let Some(mut migration) = session.migration() else { return Ok(Instant::NEVER) };

        let pause = match self.step(chores, &mut migration, fence) {
            Ok(pause) => pause,
            Err(ChoreError::Failed(error)) => self.pause_after(chores, error)?,
            Err(ChoreError::NotLeader) => return Err(ChoreError::NotLeader),
        };
        Ok(Instant::now() + pause)
    }

    /// How long to wait after an error, or the error itself if this group has a legacy queue and the ACL has not denied the
    /// call. Most groups have none, so any other error is only logged, or reported if it is permanent.
    fn pause_after(&self, chores: &Chores, error: Error) -> Result<Duration, Error> {
        if self.is_relevant && !is_denied(&error) {
            return Err(error);
        }
        // An ACL that leaves out the legacy keys is normal for a group that has nothing there.
        if !self.is_relevant && is_denied(&error) {
            log::debug!("{error}");
            return Ok(CHECK_DENIED_EVERY);
        }
        if error.kind() == ErrorKind::Permanent {
            chores.callbacks.report(error);
            return Ok(CHECK_ABSENT_EVERY);
        }

        // On a cluster, this can be an outage of a node that the group does not otherwise need.
        log::debug!("{error}");
        // A call without a reply has held up the other chores, so it is repeated less often.
        Ok(if error.kind() == ErrorKind::Unknown { CHECK_ABSENT_EVERY } else { CHECK_IDLE_EVERY })
    }

    /// Surveys the legacy queue and migrates one batch. Returns the pause before the next step.
    fn step(
        &mut self,
        chores: &Chores,
        migration: &mut MigrationStore<'_>,
        fence: &ChoreFence<'_>,
    ) -> Result<Duration, ChoreError> {
        if !self.is_relevant && !self.is_worth_a_survey(migration)? {
            return Ok(CHECK_ABSENT_EVERY);
        }

        let survey = migration.survey();
        // Operators remove the stream from the ACL once it is drained, so a denial counts as nothing left to migrate.
        if survey.as_ref().is_err_and(|error| is_denied(error)) {
            self.is_relevant = false;
        }
        let survey = survey?;
        self.is_relevant = survey.has_group || survey.left.is_some();

        let has_more = migration.migrate_owned(fence, &survey, &mut self.unlogged)?;
        if has_more {
            return Ok(Duration::ZERO);
        }

        if !self.has_logged_lately() {
            self.log_progress(chores);
        }
        if let Some(left) = &survey.left {
            self.log_waiting(chores, left);
        }

        Ok(match survey.left {
            _ if !self.is_relevant => CHECK_ABSENT_EVERY,
            // The leader can take the rest by itself, as soon as no instance uses it.
            Some(left) if !left.needs_operator() => CHECK_ACTIVE_EVERY,
            // It is drained, but something was migrated lately, so producers may still be adding tasks.
            None if self.has_logged_lately() => CHECK_ACTIVE_EVERY,
            _ => CHECK_IDLE_EVERY,
        })
    }

    /// Whether this user may read the legacy keys, and any of them may exist. That is cheaper to ask than a survey.
    fn is_worth_a_survey(&mut self, migration: &mut MigrationStore<'_>) -> Result<bool, Error> {
        // Cleared first, so that the ACL is asked again after an error.
        let had_access = std::mem::take(&mut self.was_absent);
        if !had_access && !migration.may_access()? {
            return Ok(false);
        }
        self.was_absent = migration.is_absent()?;
        Ok(!self.was_absent)
    }

    /// Whether it has migrated something, and logged that, within [`LOG_EVERY`].
    fn has_logged_lately(&self) -> bool {
        self.progress_logged_at.is_some_and(|at| at.elapsed() < LOG_EVERY)
    }

    /// Logs what was migrated since the last message.
    pub(super) fn log_progress(&mut self, chores: &Chores) {
        let done = std::mem::take(&mut self.unlogged);
        if done != Migrated::default() {
            let keys = &chores.store.keys;
            log::info!("group {:?}: migrated {done} from \"default:queue\" to {:?}", keys.group, keys.stream);
            self.progress_logged_at = Some(Instant::now());
        }
    }

    /// Logs why something is left in the legacy queue: an instance still uses it, or it needs an operator. It logs nothing
    /// if neither is so, or if it has lately logged the same reason.
    fn log_waiting(&mut self, chores: &Chores, left: &LegacyQueue) {
        let needs_operator = left.needs_operator();
        let is_repeat = self.waiting_logged.is_some_and(|(at, needed_operator)| {
            needed_operator == needs_operator && at.elapsed() < LOG_EVERY
        });
        let is_migrating_normally = !needs_operator && left.used_by.is_none();
        if is_repeat || is_migrating_normally {
            return;
        }

        // An instance that still uses it is normal during a deploy, and worth a warning only if that lasts.
        let group = &chores.store.keys.group;
        if !needs_operator && self.waiting_logged.is_none() {
            log::info!("group {group:?}: {left}");
        } else {
            log::warn!("group {group:?}: {left}");
        }
        self.waiting_logged = Some((Instant::now(), needs_operator));
    }
}
