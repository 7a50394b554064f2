//! When the leader migrates the legacy queue, and what it logs about it.

use std::time::Duration;

use super::term::LeaderTerm;
use crate::base::{Instant, log};
use crate::runner::error::ErrorKind;
use crate::runner::store::{BoundedConnection, ChoreError, LegacyQueue, Migrated, Migration, is_denied};

/// How often to check while old instances or producers are active.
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
    /// When the reason for waiting was logged, and whether it was unclear ownership.
    waiting_logged: Option<(Instant, bool)>,
}

impl Migrator {
    /// Migrates one batch, so that a backlog delays no other chore. Returns when to run again.
    pub(super) fn run(
        &mut self,
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, ChoreError> {
        let chores = term.chores;
        let Some(migration) = Migration::new(&chores.store) else {
            return Ok(Instant::NEVER);
        };
        let pause = match self.step(&migration, term, connection) {
            Ok(pause) => pause,
            Err(ChoreError::NotLeader) => return Err(ChoreError::NotLeader),
            Err(ChoreError::Failed(error)) if self.is_relevant && !is_denied(&error) => {
                return Err(error.into());
            }
            Err(ChoreError::Failed(error)) if is_denied(&error) && !self.is_relevant => {
                log::debug!("{error}");
                CHECK_DENIED_EVERY
            }
            Err(ChoreError::Failed(error)) if error.kind() == ErrorKind::Permanent => {
                chores.callbacks.report(error);
                CHECK_ABSENT_EVERY
            }
            // On a cluster, this can be an outage of a node that the group does not otherwise need.
            Err(ChoreError::Failed(error)) => {
                log::debug!("{error}");
                if error.kind() == ErrorKind::Unknown { CHECK_ABSENT_EVERY } else { CHECK_IDLE_EVERY }
            }
        };
        Ok(Instant::now() + pause)
    }

    fn step(
        &mut self,
        migration: &Migration<'_>,
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
    ) -> Result<Duration, ChoreError> {
        if !self.is_relevant {
            if !std::mem::take(&mut self.was_absent) && !migration.may_access(connection)? {
                return Ok(CHECK_ABSENT_EVERY);
            }
            self.was_absent = migration.is_absent(connection)?;
            if self.was_absent {
                return Ok(CHECK_ABSENT_EVERY);
            }
        }
        // Operators remove the stream from the ACL once it is drained.
        let survey =
            migration.survey(connection).inspect_err(|error| self.is_relevant &= !is_denied(error))?;
        self.is_relevant = survey.has_group || survey.left.is_some();
        if migration.migrate_owned(
            &mut term.store().session(connection),
            &term.fence,
            &survey,
            &mut self.unlogged,
        )? {
            return Ok(Duration::ZERO);
        }
        if !self.has_recent_progress() {
            self.log_progress(term);
        }
        survey.left.iter().for_each(|left| self.log_waiting(term, left));
        Ok(match survey.left {
            _ if !self.is_relevant => CHECK_ABSENT_EVERY,
            Some(left) if left.command.is_none() => CHECK_ACTIVE_EVERY,
            None if self.has_recent_progress() => CHECK_ACTIVE_EVERY,
            _ => CHECK_IDLE_EVERY,
        })
    }

    fn has_recent_progress(&self) -> bool {
        self.progress_logged_at.is_some_and(|at| at.elapsed() < LOG_EVERY)
    }

    /// Logs what was migrated since the last message.
    pub(super) fn log_progress(&mut self, term: &LeaderTerm<'_>) {
        let (done, keys) = (std::mem::take(&mut self.unlogged), &term.chores.store.keys);
        if done != Migrated::default() {
            log::info!("group {:?}: migrated {done} from \"default:queue\" to {:?}", keys.group, keys.stream);
            self.progress_logged_at = Some(Instant::now());
        }
    }

    fn log_waiting(&mut self, term: &LeaderTerm<'_>, left: &LegacyQueue) {
        let (group, is_unclear) = (&term.chores.store.keys.group, left.command.is_some());
        if self
            .waiting_logged
            .is_some_and(|(at, was_unclear)| was_unclear == is_unclear && at.elapsed() < LOG_EVERY)
        {
            return;
        }
        match &left.used_by {
            None if !is_unclear => return,
            // Normal during a rolling upgrade, and worth a warning only if it lasts.
            Some(_) if !is_unclear && self.waiting_logged.is_none() => log::info!("group {group:?}: {left}"),
            _ => log::warn!("group {group:?}: {left}"),
        }
        self.waiting_logged = Some((Instant::now(), is_unclear));
    }
}
