//! Warns if the group's leader is not a task runner, in which case nobody does the leader's chores.

use std::time::Duration;

use super::instance::Instance;
use crate::clock::Instant;
use crate::log;
use crate::runner::error::Error;
use crate::runner::store::BoundedConnection;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How many checks must miss the leader's record, since a runner can win the election before it has written one.
const MISSES: u32 = 3;
const WARN_EVERY: Duration = Duration::from_secs(10 * 60);

/// What is known about the current leader. One that is a task runner costs a single command.
#[derive(Default)]
pub(super) struct LeaderCheck {
    id: String,
    misses: u32,
    skip_until: Option<Instant>,
}

impl LeaderCheck {
    /// Returns when to run again.
    pub(super) fn run(
        &mut self,
        instance: &Instance,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, Error> {
        let (now, store) = (Instant::now(), &instance.store);
        // A Go leader has no token, and gets a warning of its own.
        let leader = instance.elector.status().leader.filter(|it| it.token.is_some() && it.id != instance.id);
        let Some(leader) = leader else { return Ok(now + CHECK_EVERY) };
        if leader.id != self.id {
            *self = Self { id: leader.id, ..Self::default() };
        }
        if self.skip_until.is_some_and(|until| now < until) {
            return Ok(now + CHECK_EVERY);
        }
        if store.is_runner(connection, &self.id)? {
            self.skip_until = Some(Instant::NEVER);
        } else if self.misses + 1 < MISSES {
            self.misses += 1;
        } else {
            log::warn!(
                "group {:?}: delayed and periodic tasks are not running, because the leader {:?} is not a live task \
                 runner; if a plain elector or `taskrunner run` uses this group name, give it another one",
                store.keys.group,
                self.id,
            );
            self.skip_until = Some(now + WARN_EVERY);
        }
        Ok(now + CHECK_EVERY)
    }
}
