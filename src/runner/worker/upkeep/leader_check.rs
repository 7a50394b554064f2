//! Warns if the group's leader leaves the chores undone, because it is no task runner.
//!
//! Every task runner of this crate writes a *record* of itself to the server. A leader that has a fencing token but no record is
//! probably a plain elector with the same group name. A Go leader has no token, and gets a warning of its own.

use std::time::Duration;

use crate::base::{Instant, log};
use crate::runner::error::Error;
use crate::runner::store::BoundedConnection;
use crate::runner::worker::instance::Instance;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How many checks must miss the leader's record, since a runner can win the election before it has written one.
const MISSES_TO_WARN: u32 = 3;
const WARN_EVERY: Duration = Duration::from_secs(10 * 60);

/// What is known about the current leader. A task runner of this crate costs a single command.
#[derive(Default)]
pub(super) struct LeaderCheck {
    leader_id: String,
    /// How many checks have found no record of it.
    misses: u32,
    /// It is not checked again before this time.
    skip_until: Option<Instant>,
}

impl LeaderCheck {
    /// Looks up the leader's record, unless this instance, a Go instance or nobody leads. Warns if the record stays
    /// missing. Returns when to run again.
    pub(super) fn run(
        &mut self,
        instance: &Instance,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, Error> {
        let now = Instant::now();
        let next = now + CHECK_EVERY;
        let leader = instance
            .elector
            .status()
            .leader
            .filter(|leader| leader.id != instance.id && leader.token.is_some());
        let Some(leader) = leader else { return Ok(next) };

        if leader.id != self.leader_id {
            *self = Self { leader_id: leader.id, ..Self::default() };
        }
        if self.skip_until.is_some_and(|until| now < until) {
            return Ok(next);
        }

        if instance.store.session(connection).instances().has_record(&self.leader_id)? {
            // This leader does all chores, and needs no further check.
            self.skip_until = Some(Instant::NEVER);
        } else {
            self.count_missing_record(instance, now);
        }
        Ok(next)
    }

    /// Notes that the leader has not recorded itself as a task runner, and warns once that has happened [`MISSES_TO_WARN`] times.
    fn count_missing_record(&mut self, instance: &Instance, now: Instant) {
        if self.misses + 1 < MISSES_TO_WARN {
            self.misses += 1;
            return;
        }

        log::warn!(
            "group {:?}: delayed and periodic tasks are not running, because the leader {:?} is not a live task \
             runner; if a plain elector or `taskrunner run` uses this group name, give it another one",
            instance.store.keys.group,
            self.leader_id,
        );
        self.skip_until = Some(now + WARN_EVERY);
    }
}

#[cfg(test)]
mod tests {
    use servers::{CAP, Server, wait_until};

    use super::*;
    use crate::election::Elector;
    use crate::runner::task_runner::TaskRunner;

    #[test]
    #[ignore = "needs a server"]
    fn a_leader_is_not_looked_up_again_after_a_warning() {
        let server = Server::start();
        let plain = Elector::builder(server.url(), "group").ttl(4 * CAP).start().expect("it starts");
        wait_until(|| plain.is_leader());
        let runner = TaskRunner::builder(server.url(), "group").call_limit(CAP).start().expect("it starts");
        let instance = &runner.instance;
        wait_until(|| instance.elector.status().leader.is_some_and(|leader| leader.token.is_some()));

        let connection = &mut instance.store.connection(&instance.exiting, CAP);
        let mut check = LeaderCheck::default();
        for _ in 0..MISSES_TO_WARN {
            check.run(instance, connection).expect("the server answers");
        }

        // From now on, every look-up fails.
        server.command(&["SET", &instance.store.keys.instances, "not a hash"]);
        LeaderCheck::default().run(instance, connection).expect_err("a first check looks the leader up");
        check.run(instance, connection).expect("it sends nothing");
    }
}
