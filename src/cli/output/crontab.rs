//! A crontab's jobs and machines, as `status` and the dashboard show them.

use std::collections::BTreeMap;

use super::group_status::until_due;
use crate::base::text::relative;
use crate::election::{Error, RedisStore, ShardMember, instance_name};
use crate::records::{GroupStatus, job_statuses};
use crate::runner::{GroupSnapshot, Problem, Snapshot};

pub(crate) struct CrontabView {
    /// Sorted by name.
    pub(crate) jobs: Vec<JobView>,
    pub(crate) machines: Vec<ShardMember>,
}

pub(crate) struct JobView {
    /// Without the crontab's.
    pub(crate) name: String,
    pub(crate) status: GroupStatus,
    /// The most urgent one.
    pub(crate) problem: Option<Problem>,
}

impl CrontabView {
    /// `None` unless the snapshot is that of a crontab. Reads the jobs that it lacks, which nobody holds just now.
    pub(crate) fn read(store: &RedisStore, snapshot: &Snapshot) -> Result<Option<Self>, Error> {
        let crontab = snapshot.groups.iter().find(|group| group.is_crontab());
        let Some((name, Some(found))) = crontab.map(|group| (group.name(), &group.shards)) else {
            return Ok(None);
        };

        let known = snapshot.groups.iter().filter(|group| group.crontab_name() == Some(name));
        let mut statuses =
            BTreeMap::from_iter(known.map(|job| (job_name(job).to_owned(), job.status.clone())));
        let names = found.shards.iter().map(|shard| shard.name.as_str());
        let unread = Vec::from_iter(names.filter(|job| !statuses.contains_key(*job)));
        statuses.extend(unread.iter().map(|job| (*job).to_owned()).zip(job_statuses(store, name, &unread)?));

        let problems = snapshot.problems();
        let jobs = statuses.into_iter().map(|(name, status)| {
            let problem = problems.iter().find(|problem| problem.group == status.name).cloned();
            JobView { name, status, problem }
        });
        Ok(Some(Self { jobs: jobs.collect(), machines: found.members.clone() }))
    }
}

impl JobView {
    /// One word. A job that nobody holds is never "ok", since it may not have been diagnosed.
    pub(crate) fn state(&self) -> String {
        match &self.problem {
            Some(problem) => problem.severity.to_string(),
            None if self.is_held() => "ok".to_owned(),
            None if self.status.parking.is_some() => "parked".to_owned(),
            None => "unheld".to_owned(),
        }
    }

    pub(crate) fn is_held(&self) -> bool {
        self.status.lease.leader.is_some()
    }

    /// Empty until its first leader has recorded it.
    pub(crate) fn schedule(&self) -> &str {
        self.status.schedule.as_deref().unwrap_or_default()
    }

    /// How the last run has ended, and when.
    pub(crate) fn last_result(&self) -> String {
        let Some(run) = &self.status.last_run else { return "none".to_owned() };
        match run.ended_at {
            Some(end) => format!("{} {}", run.outcome, relative(end, self.status.now)),
            None => format!("{}, started {}", run.outcome, relative(run.started_at, self.status.now)),
        }
    }

    pub(crate) fn next_run(&self) -> String {
        match self.status.next_due {
            Some(due) => until_due(due, &self.status),
            None if self.status.paused_since.is_some() => "paused".to_owned(),
            None => "none".to_owned(),
        }
    }

    pub(crate) fn machine(&self) -> &str {
        self.status.lease.leader.as_ref().map_or("none", |leader| instance_name(&leader.id))
    }
}

pub(crate) fn machine_state(machine: &ShardMember) -> &'static str {
    match (machine.is_failing, machine.is_candidate) {
        (true, _) => "failing",
        (false, true) => "active",
        (false, false) => "stopping",
    }
}

fn job_name(job: &GroupSnapshot) -> &str {
    job.name().rsplit('/').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::store::RawRecord;

    #[test]
    fn a_job_without_a_problem_is_ok_only_while_a_machine_holds_it() {
        let state = |holder: Option<&str>| {
            let record = RawRecord { holder: holder.map(str::to_owned), ..RawRecord::default() };
            let status = record.history("lease", "shop/backup").status;
            JobView { name: "backup".to_owned(), status, problem: None }.state()
        };
        assert_eq!([state(Some("web-1/1")), state(None)], ["ok", "unheld"]);
    }
}
