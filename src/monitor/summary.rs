//! What the command line and the dashboard both need to present a snapshot's problems.

use std::collections::BTreeMap;
use std::time::SystemTime;

use super::snapshot::{GroupSnapshot, Snapshot};
use crate::records::RunOutcome;
use crate::runner::diagnosis::outcomes::HANDOVER;
use crate::runner::{Problem, ProblemKind};

impl GroupSnapshot {
    /// Says in a clause why nobody leads the group or holds some of its shards, if Redis is the cause.
    pub(crate) fn why_waiting(&self) -> Option<String> {
        if let Some(parking) = self.status.parking {
            return Some(parking.describe(self.shard_noun()));
        }
        let is_covered = self.shards.as_ref().is_some_and(|found| {
            !found.members.is_empty() && found.shards.iter().all(|shard| shard.leader.is_some())
        });
        let text = "Redis has just restarted, failed over or been unavailable, and instances may still be reconnecting";
        (self.status.awaits_leader(HANDOVER) && !is_covered).then(|| text.to_owned())
    }
}

impl Snapshot {
    /// Returns a test for whether a job's problem only repeats that its crontab has no machines. People need to read that once.
    pub(crate) fn implied_by_crontab<'a>(
        &'a self,
        problems: &[Problem],
    ) -> impl Fn(&Problem) -> bool + use<'a> {
        let deserted = Vec::from_iter(self.groups.iter().filter(|group| {
            group.shards.as_ref().is_some_and(|found| found.members.is_empty())
                && problems
                    .iter()
                    .any(|it| it.kind == ProblemKind::UnheldShards && it.group == group.status.name)
        }));
        let jobs =
            self.groups.iter().filter(|job| deserted.iter().any(|it| job.crontab_name() == Some(it.name())));
        let jobs = jobs.map(|job| &job.status);
        let outcomes =
            BTreeMap::from_iter(jobs.map(|job| (&job.name, job.last_run.as_ref().map(|run| run.outcome))));
        move |problem| {
            matches!(
                (problem.kind, outcomes.get(&problem.group)),
                (ProblemKind::NoLeader | ProblemKind::Overdue, Some(_))
                    | (ProblemKind::JobFailed, Some(Some(RunOutcome::Abandoned)))
            )
        }
    }

    /// The server's time, unless no group could be read.
    pub(crate) fn now(&self) -> SystemTime {
        let mut statuses = self.groups.iter().map(|group| &group.status);
        statuses.find(|status| status.error.is_none()).map_or_else(SystemTime::now, |status| status.now)
    }

    /// Why the server's settings are unknown, if they are.
    pub(crate) fn why_unchecked(&self) -> Option<String> {
        match &self.server {
            Ok(findings) => {
                findings.iter().find(|finding| finding.subject == "info").map(ToString::to_string)
            }
            Err(error) => Some(error.to_string()),
        }
    }
}
