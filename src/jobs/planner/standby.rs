//! What a machine does while another one has the job.

use std::time::Duration;

use super::state::{Decision, Effects, POLL_INTERVAL, Planner};
use super::writes::Write;
use crate::election::instance_name;
use crate::records::{GroupStatus, RunOutcome};

/// A standby looks at the record at least this often, and repeats a disagreement more often.
const STANDBY_PAUSE: Duration = Duration::from_secs(60);
const DISAGREE_EVERY: Duration = Duration::from_secs(10);

impl Planner {
    /// A standby has read the record. Returns when to read it again.
    pub(crate) fn observe(&mut self, record: &GroupStatus, own_id: &str) -> Decision<Duration> {
        let mut effects = Effects::default();
        self.remember(record, &mut effects);

        let difference = self.difference(record, instance_name(own_id));
        let since = self.memory.disagrees_since.take();
        let longest = if difference.is_some() { DISAGREE_EVERY } else { STANDBY_PAUSE };
        if let Some(text) = difference {
            let advice = if self.definition.listing.is_in_crontab {
                "outside a deploy, give all machines the same file"
            } else {
                "outside a deploy, give all machines the same, and each job a group of its own"
            };
            if since.is_none() {
                effects.messages.push(format!("{text}; {advice}"));
            }
            let since = *self.memory.disagrees_since.insert(since.unwrap_or(record.now));
            effects.writes.push(Write::Disagree { since, now: record.now, text });
        }

        // Soon after each run, and ever more rarely while one lasts.
        let pause = match record.next_due.map(|due| due.duration_since(record.now)) {
            Some(Ok(left)) => left + POLL_INTERVAL,
            Some(Err(late)) => late.duration().clamp(POLL_INTERVAL, DISAGREE_EVERY),
            None => DISAGREE_EVERY,
        };
        Decision { effects, next: pause.min(longest) }
    }

    /// How the leader's schedule or command differs from this machine's, if it does.
    fn difference(&self, record: &GroupStatus, own_name: &str) -> Option<String> {
        // A crontab's leader follows a reload or a stop only after its run.
        let may_follow = self.definition.listing.is_in_crontab
            && self.memory.disagrees_since.is_none()
            && record.last_run.as_ref().is_some_and(|run| run.outcome == RunOutcome::Running);
        if may_follow || self.definition.is_stopping {
            return None;
        }

        let (digest, leader) = record
            .job
            .declared
            .as_ref()
            .filter(|(_, id)| record.lease.leader.as_ref().is_some_and(|leader| leader.id == *id))?;
        let ours = self.definition.timetable.schedule.timing();
        let theirs = record.schedule.as_deref()?;
        let name = instance_name(leader);
        if ours != theirs {
            return Some(format!("{own_name} has the schedule {ours:?}, but {name} follows {theirs:?}"));
        }

        (self.definition.digest != *digest && !self.definition.digest.is_empty() && !digest.is_empty()).then(
            || {
                format!(
                    "{own_name} has another command than {name} (if that is intended, add --commands-differ)"
                )
            },
        )
    }
}
