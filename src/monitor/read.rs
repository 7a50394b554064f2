//! Taking a snapshot of a server or of one group.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use super::handle::{Monitor, read_queues};
use super::scratch::is_scratch_name;
use super::snapshot::{GroupSnapshot, Snapshot};
use crate::base::{Instant, locked, named_thread};
use crate::election::{self, GroupKind, Reason, RedisStore, inspect_shards};
use crate::jobs::crontab::{CrontabRecord, read_crontab};
use crate::records;
use crate::records::{
    GroupStatus, History, Roster, RunOutcome, ShardOutages, TermEnd, group_status, history,
};
use crate::runner::diagnosis::outcomes::{HANDOVER, STUCK_AFTER};
use crate::runner::model::{QueueSnapshots, relate_queues};
use crate::runner::{Error, Inspector};

/// Each group takes a few round trips, so several are read at once. The monitor keeps enough connections for this.
const READERS: usize = 4;
/// No further group is read after this long, so that a page is ready before Prometheus's default timeout of 10 s.
const SNAPSHOT_LIMIT: Duration = Duration::from_secs(5);
/// The shards of a group share their server, so this many tell whether it has been away.
const SAMPLED_SHARDS: usize = 50;

impl Monitor {
    /// Reads every group and the server's settings, to find their [problems](Snapshot::problems). A group that cannot be
    /// read is one of those problems. Groups in use are read first, and those not reached within 5 s are one warning.
    /// The scratch groups of `taskrunner check --tasks` are left out.
    ///
    /// Redis does not record since when a shard has had no holder. So that a handover is not taken for a problem, the
    /// same monitor has to see the shard unheld in two snapshots that are 10 s apart, and in all between them.
    ///
    /// # Errors
    ///
    /// Those of [`groups`](Self::groups).
    pub fn snapshot(&self) -> Result<Snapshot, election::Error> {
        self.note_outage(self.read_all())
    }

    /// Like [`snapshot`](Self::snapshot), for one group, and without a scan of the database. A group that does not exist
    /// has no leader, which is a problem.
    ///
    /// # Errors
    ///
    /// Those of [`group_status`].
    pub fn snapshot_of(&self, group: &str) -> Result<Snapshot, election::Error> {
        self.note_outage(self.read_one(group))
    }

    /// Remembers that Redis is unavailable, or tells the snapshot's groups when it last was.
    fn note_outage(&self, mut read: Result<Snapshot, election::Error>) -> Result<Snapshot, election::Error> {
        let mut unavailable_at = locked(&self.unavailable_at);
        match (&mut read, *unavailable_at) {
            (Err(error), _) if error.kind() == election::ErrorKind::Transient => {
                *unavailable_at = Some(Instant::now());
            }
            (Ok(snapshot), Some(at)) => {
                for GroupSnapshot { status, .. } in &mut snapshot.groups {
                    status.outage.ended_at = status.outage.ended_at.max(status.now.checked_sub(at.elapsed()));
                }
            }
            _ => {}
        }
        read
    }

    fn read_all(&self) -> Result<Snapshot, election::Error> {
        let statuses = self.group_keys()?.read(self.store())?;
        let mut groups = Vec::from_iter(statuses.into_iter().map(GroupSnapshot::of));
        groups.retain(|group| !is_scratch_name(group.name()));
        let deadline = Instant::now() + SNAPSHOT_LIMIT;
        let mut unread = Vec::from_iter(groups.iter_mut().filter(|group| !group.is_finished()));
        // Those that are in use must not wait behind any number of old ones.
        unread.sort_by_key(|group| !group.may_be_live());

        let helpers = unread.len().min(READERS).saturating_sub(1);
        let unread = Mutex::new(unread.into_iter());
        let next = || locked(&unread).next();
        let read = || {
            while let Some(group) = next() {
                if Instant::now() < deadline {
                    self.complete(group);
                } else {
                    group.is_skipped = group.error.is_none();
                }
            }
        };
        thread::scope(|scope| {
            for _ in 0..helpers {
                // If the system refuses a thread, the others read its share.
                named_thread("tr-snapshot").spawn_scoped(scope, read).ok();
            }
            read();
        });
        copy_job_standbys(&mut groups);
        Ok(with_server(self.store(), groups))
    }

    fn read_one(&self, group: &str) -> Result<Snapshot, election::Error> {
        let mut status = group_status(self.store(), group)?;
        // A sharded group that has stopped cleanly is in no list, but the caller expects it to run.
        if !status.exists && records::read_roster(self.store(), &status.lease.key).is_some() {
            status = status.as_sharded();
        }
        let mut groups = Vec::new();
        // An election of the same name is a separate group.
        if status.exists && status.kind != Some(GroupKind::Shards) && records::has_shards(self.store(), group)
        {
            groups.push(self.read_group(status.as_sharded()));
        }
        groups.insert(0, self.read_group(status));
        if let Some(sharded) = groups.iter().find(|group| group.shards.is_some()) {
            let mut jobs = self.find_jobs(sharded)?;
            self.complete_jobs(sharded, &mut jobs);
            groups.extend(jobs);
            copy_job_standbys(&mut groups);
        }
        Ok(with_server(self.store(), groups))
    }

    /// The shards of a crontab are jobs. Finds those that are held, or all after an outage or if no machine is left.
    fn find_jobs(&self, sharded: &GroupSnapshot) -> Result<Vec<GroupSnapshot>, election::Error> {
        let is_after_outage = sharded.status.awaits_leader(HANDOVER);
        let known = sharded.shards.iter().flat_map(|it| &it.shards);
        let held = known.filter(|it| it.leader.is_some() || is_after_outage);
        let orphans = sharded.roster.iter().flat_map(|it| &it.shards);
        let names = Vec::from_iter(held.map(|shard| &shard.name).chain(orphans).map(String::as_str));
        let read = |names| records::job_statuses(self.store(), sharded.name(), names);

        // A crontab's own record may be missing. Its first shard then tells it from a group of plain shards.
        let Some(first) = names.get(..1) else { return Ok(Vec::new()) };
        if !sharded.is_crontab() && read(first)?.iter().all(|job| job.schedule.is_none()) {
            return Ok(Vec::new());
        }

        let mut jobs = read(&names)?;
        // During a rename, two names lead to one record.
        let mut seen = BTreeSet::new();
        jobs.retain(|job| job.schedule.is_some() && seen.insert(job.lease.key.clone()));
        Ok(jobs.into_iter().map(GroupSnapshot::of).collect())
    }

    /// Like [`complete`](Self::complete) for each job, in shared round trips.
    fn complete_jobs(&self, crontab: &GroupSnapshot, jobs: &mut [GroupSnapshot]) {
        let (with_runs, without_runs): (Vec<_>, Vec<_>) =
            jobs.iter_mut().filter(|job| job.needs_history()).partition(|job| job.needs_runs());
        for (jobs, needs_runs) in [(with_runs, true), (without_runs, false)] {
            let statuses = Vec::from_iter(jobs.iter().map(|job| &job.status));
            let mut histories = records::job_histories(self.store(), &statuses, needs_runs).into_iter();
            for job in jobs {
                match histories.next() {
                    Some(history) => job.set_history(history),
                    // A smaller reply may still arrive in time. Otherwise the job gets its own error.
                    None => self.complete(job),
                }
            }
        }

        let roster = LazyCell::new(|| records::read_roster(self.store(), &crontab.status.lease.key));
        for job in jobs.iter_mut().filter(|job| job.status.lease.leader.is_none()) {
            job.machine_seen = roster.as_ref().filter(|it| it.has_job(job.name())).map(|it| it.seen);
        }
    }

    fn read_group(&self, status: GroupStatus) -> GroupSnapshot {
        let mut group = GroupSnapshot::of(status);
        self.complete(&mut group);
        group
    }

    /// Reads what the group's status leaves out, or notes why that has failed.
    fn complete(&self, group: &mut GroupSnapshot) {
        if let Some(name) = group.status.name.clone().filter(|_| group.error.is_none()) {
            group.error = self.fill(&name, group).err().map(|error| error.to_string());
        }
    }

    fn fill(&self, name: &str, group: &mut GroupSnapshot) -> Result<(), Box<dyn std::error::Error>> {
        if group.status.kind == Some(GroupKind::Shards) {
            let found = inspect_shards(self.store(), name)?;
            group.unheld_since = locked(&self.unheld).note(name, &found, group.status.now);
            let streaks = records::shard_streaks(self.store(), name, &found.shards)?;
            group.failed_shards = streaks.failed;
            group.rejected_shards = streaks.rejected;
            group.overrun_shards = streaks.overrun;
            if found.members.is_empty() {
                group.roster = records::try_read_roster(self.store(), name)?;
            }
            let outages = match &group.roster {
                Some(Roster { shards, .. }) => {
                    ShardOutages::read(self.store(), name, &shards[..shards.len().min(SAMPLED_SHARDS)])?
                }
                None => ShardOutages::of_unheld(self.store(), name, &found)?,
            };
            outages.add_to(&mut group.status);
            if found.members.is_empty() {
                // Nobody waits for these shards, and only some were read.
                group.status.parking = None;
                group.status.outage.parked_until = None;
            }
            group.crontab = read_crontab(self.store(), &group.status.lease.key);
            if found.members.len() > 1 {
                group.status.disagreement = group.crontab.as_ref().and_then(CrontabRecord::disagreement);
            }
            group.shards = Some(found);
            return Ok(());
        }
        group.add_history(self.store(), name)?;
        if group.status.schedule.is_some() && group.status.kind == Some(GroupKind::Job) {
            if group.status.lease.leader.is_none() {
                group.machine_seen = records::machine_seen(self.store(), &group.status);
            }
            return Ok(());
        }
        let leader = group.status.lease.leader.as_ref();
        let queues = read_queues(&group.status, |name| self.server.snapshots(name, leader));
        // A plain election rarely has queues, and must not depend on the cluster node that would list them.
        if queues.is_ok() || group.status.kind == Some(GroupKind::Queue) {
            group.set_queues(queues?);
        }
        Ok(())
    }
}

impl Inspector {
    /// Reads the group and the server's settings, to find their [problems](Snapshot::problems). It has the queues of
    /// [`queue_names`](Self::queue_names), and the default queue if that can be read.
    ///
    /// # Errors
    ///
    /// Those of [`group_exists`](Self::group_exists). A queue that cannot be read is a problem, not an error.
    pub fn snapshot(&self) -> Result<Snapshot, Error> {
        let (redis, name) = self.server_and_group()?;
        let mut group = GroupSnapshot::of(group_status(redis, name).map_err(Error::looked_up)?);
        group.add_history(redis, name).map_err(Error::looked_up)?;
        group.set_queues(self.queue_snapshots(group.status.lease.leader.as_ref())?);
        Ok(with_server(redis, vec![group]))
    }
}

/// Gives each job of a crontab its number of standbys, unless the crontab's machines could not be read.
fn copy_job_standbys(groups: &mut [GroupSnapshot]) {
    let mut by_lease = BTreeMap::new();
    let mut unread = BTreeSet::new();
    for group in groups.iter().filter(|group| group.status.kind == Some(GroupKind::Shards)) {
        if let Some(found) = &group.shards {
            by_lease.extend(found.shards.iter().map(|shard| (shard.key.clone(), shard.standbys)));
        } else {
            unread.insert(group.name().to_owned());
        }
    }

    for job in groups.iter_mut().filter(|job| job.crontab_name().is_some_and(|name| !unread.contains(name))) {
        job.status.job_standbys = Some(by_lease.get(&job.status.lease.key).copied().unwrap_or(0));
    }
}

impl GroupSnapshot {
    /// Whether it is a job that has succeeded, and that only something outside starts again. Its status says all.
    fn is_finished(&self) -> bool {
        let status = &self.status;
        let has_succeeded = status.last_run.as_ref().is_none_or(|run| run.outcome == RunOutcome::Succeeded);
        let has_failed_since =
            status.failed_terms.as_ref().is_some_and(|terms| status.last_success < Some(terms.first));
        let is_scheduled =
            status.schedule.is_some() || status.next_due.is_some() || status.paused_since.is_some();
        status.kind == Some(GroupKind::Job)
            && !self.may_be_live()
            && has_succeeded
            && !has_failed_since
            && !is_scheduled
    }

    /// Whether somebody holds its lease, or it can have work that needs none.
    fn may_be_live(&self) -> bool {
        self.status.lease.remaining.is_some()
            || matches!(self.status.kind, Some(GroupKind::Shards | GroupKind::Queue))
    }

    /// Whether the history can explain why nobody leads, or how the last runs went.
    fn needs_history(&self) -> bool {
        self.status.exists && (self.status.lease.leader.is_none() || self.needs_runs())
    }

    fn add_history(&mut self, store: &RedisStore, name: &str) -> Result<(), election::Error> {
        if self.needs_history() {
            self.set_history(records::recent_history(store, name, &self.status, self.needs_runs())?);
        }
        if self.status.kind == Some(GroupKind::Queue) && self.status.unstable_terms.is_some() {
            self.terms = history(store, name)?.terms;
        }
        Ok(())
    }

    fn set_history(&mut self, history: History) {
        self.status = GroupStatus { job_standbys: self.status.job_standbys, ..history.status };
        self.runs = history.runs;
        self.last_term = history.terms.into_iter().next();
    }

    fn set_queues(&mut self, queues: QueueSnapshots) {
        self.queues = queues;
        relate_queues(&mut self.queues);
    }
}

fn with_server(store: &RedisStore, groups: Vec<GroupSnapshot>) -> Snapshot {
    let mut readable = groups
        .iter()
        .filter(|group| group.error.is_none() && !group.is_skipped && group.status.name.is_some());
    // Each lease costs a round trip. One election is enough to tell whether all of them are strict.
    let unsharded = readable.clone().filter(|group| group.shards.is_none()).map(|group| &group.status);
    let least_strict = unsharded.min_by_key(|status| status.is_strict).map(|status| &*status.lease.key);
    let sharded = readable.clone().filter_map(|group| group.shards.as_ref());
    let held = sharded.filter_map(|found| found.shards.iter().find(|shard| shard.leader.is_some()));
    let leases = Vec::from_iter(least_strict.into_iter().chain(held.map(|shard| &*shard.key)));

    // The settings of a group that was shut down may be out of date.
    let is_stopped = |group: &GroupSnapshot| {
        let end: Option<TermEnd> = group.last_term.as_ref().and_then(|term| term.end);
        let was_stopped =
            end == Some(TermEnd::Released(Reason::Stopped)) || end.is_none() && group.is_finished();
        group.status.lease.remaining.is_none() && was_stopped
    };
    // One shard stands for all, since they share their settings and their server.
    let elections = readable.clone().filter_map(|group| match &group.shards {
        Some(found) if found.members.is_empty() => None,
        Some(found) => Some((group.name(), Some(&*found.shards.first()?.name))),
        None => (group.status.is_strict && !is_stopped(group)).then_some((group.name(), None)),
    });
    let has_queues =
        groups.iter().any(|group| group.status.kind == Some(GroupKind::Queue) || !group.queues.is_empty());
    let mut server = store.check_all_settings(
        readable.next().map_or("taskrunner", GroupSnapshot::name),
        &leases,
        has_queues,
    );
    if let Ok(findings) = &mut server {
        findings.extend(store.check_quorums(elections));
    }
    Snapshot { server, groups, stuck_after: STUCK_AFTER }
}
