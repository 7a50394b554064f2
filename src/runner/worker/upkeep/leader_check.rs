//! Warns if the group's leader leaves chores undone, because it is not a task runner or is of an older version.

use std::time::Duration;

use crate::base::{Instant, log};
use crate::runner::error::Error;
use crate::runner::store::BoundedConnection;
use crate::runner::worker::instance::Instance;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How many checks must miss the leader's record, since a runner can win the election before it has written one.
const MISSES: u32 = 3;
/// How often to look for tasks that an older leader leaves waiting.
const LOOK_EVERY: Duration = Duration::from_secs(5);
const WARN_EVERY: Duration = Duration::from_secs(10 * 60);

/// What is known about the current leader. One that is of this version costs a single command.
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
        let leader = instance.elector.status().leader.filter(|it| it.id != instance.id);
        let Some(leader) = leader else { return Ok(now + CHECK_EVERY) };
        if leader.id != self.id {
            *self = Self { id: leader.id, ..Self::default() };
        }
        if self.skip_until.is_some_and(|until| now < until) {
            return Ok(now + CHECK_EVERY);
        }
        // A Go leader has no token and no record.
        let knows_queues = if leader.token.is_none() {
            Some(false)
        } else {
            store.session(connection).instances().knows_queues(&self.id)?
        };
        if knows_queues == Some(true) {
            self.skip_until = Some(Instant::NEVER);
        } else if knows_queues == Some(false) {
            self.skip_until = Some(now + LOOK_EVERY);
            if let Some(queue) = waiting_queue(instance, connection)? {
                log::warn!(
                    "group {:?}: delayed or periodic tasks of queue {queue:?} are waiting, because the leader {:?} is of an \
                     older version that knows neither several queues nor headers; upgrade or restart it",
                    store.keys.group,
                    self.id,
                );
                self.skip_until = Some(now + WARN_EVERY);
            }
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

/// One of this instance's queues that has tasks which an older leader does not see.
fn waiting_queue<'a>(
    instance: &'a Instance,
    connection: &mut BoundedConnection,
) -> Result<Option<&'a str>, Error> {
    let main = &instance.store;
    let may_be_leaders = main.options.may_have_older_leader(&main.keys.group);
    if let Some((queue, _)) =
        instance.schedules.iter().find(|(queue, _)| queue.name != main.name || !may_be_leaders)
    {
        return Ok(Some(&queue.name));
    }
    for queue in instance.stores() {
        if queue.session(connection).delayed().has_own()? {
            return Ok(Some(&queue.name));
        }
    }
    Ok(None)
}
