//! What only a monitor does with records.

use std::borrow::Cow;
use std::time::{Duration, SystemTime};

use super::checkpoint::SavedCheckpoint;
use super::fields;
use super::groups::{group_status, history, read};
use super::roster::Roster;
use super::snapshot::{GroupStatus, History};
use super::store::{RawRecord, RecordSession, lend_records};
use super::streak::FailedTerms;
use crate::election::store::{LeaseStore, RedisStore, group_in};
use crate::election::{Error, ShardInspection, instance_name, keys};
use crate::lua::constants::RING_SIZE;
use crate::redis::{CallError, ErrorClass};

/// How many shards one pipeline reads.
const BATCH: usize = 500;
/// How many histories one request reads. With the output of 50 runs each, their reply has about 3 MB.
const HISTORIES_AT_ONCE: usize = 10;

impl GroupStatus {
    /// A [disagreement](Self::disagreement) that has outlasted a deploy's minute.
    pub(crate) fn lasting_disagreement(&self) -> Option<&(SystemTime, String)> {
        self.disagreement.as_ref().filter(|(since, _)| *since + Duration::from_secs(60) <= self.now)
    }

    /// Whether another program's lock is in the lease key.
    pub(crate) fn has_foreign_holder(&self) -> bool {
        keys::is_custom(&self.lease.key)
            && self.lease.leader.as_ref().is_some_and(|leader| leader.token.is_none())
    }

    /// Whether the lease key has another program's value without an expiry. That may be data rather than a lock.
    pub(crate) fn is_taken_for_good(&self) -> bool {
        self.has_foreign_holder() && self.lease.remaining.is_none()
    }

    /// Whether another program holds the lease with an expiry, as after a rollback.
    pub(crate) fn is_led_by_another_program(&self) -> bool {
        self.has_foreign_holder() && !self.is_taken_for_good()
    }

    /// Whether the server shows no sign of the group. A lease can be parked before anything else is recorded.
    #[cfg(feature = "cli")]
    pub(crate) fn is_unknown(&self) -> bool {
        !self.exists && self.parking.is_none()
    }

    /// What to call the leader in a text.
    pub(crate) fn leader_name(&self) -> Option<&str> {
        let leader = self.lease.leader.as_ref()?;
        Some(if self.has_foreign_holder() { "another program" } else { instance_name(&leader.id) })
    }

    /// The lease prefix under which this status was read.
    pub(crate) fn lease_prefix(&self) -> Option<&str> {
        let name = self.crontab_name().or(self.name.as_deref())?;
        keys::group_of(&self.lease.key).strip_suffix(name).filter(|_| keys::is_custom(&self.lease.key))
    }

    /// The status of the sharded group with the same name.
    pub(crate) fn as_sharded(&self) -> Self {
        let mut record = RawRecord::default();
        record.mark_sharded(self.label().to_owned());
        Self { now: self.now, ..record.status(&self.lease.key, None) }
    }
}

/// Reads a group's status again, with its latest term and, if they are wanted, its runs. Older terms may be missing.
pub(crate) fn recent_history(
    store: &RedisStore,
    name: &str,
    status: &GroupStatus,
    with_runs: bool,
) -> Result<History, Error> {
    let count = status.term_count;
    let mut names = fields::of_status();
    // The latest term is hidden while strict mode has not confirmed it.
    names.extend([count, count.saturating_sub(1)].map(|number| fields::term(number).name.into_owned()));
    if with_runs {
        let runs = (0..RING_SIZE).flat_map(|number| [fields::run(number).name, fields::output(number).name]);
        names.extend(runs.map(Cow::into_owned));
    }

    let (lease, record) = read(store, &group_in(store, name)?, &names, "read the history of")?;
    let found = record.history(&lease, name);
    let has_newer_term = found.status.term_count != count;
    if has_newer_term { history(store, name) } else { Ok(found) }
}

/// Reads the statuses of these jobs of a crontab together, and returns them in the same order.
pub(crate) fn job_statuses(
    store: &RedisStore,
    crontab: &str,
    jobs: &[&str],
) -> Result<Vec<GroupStatus>, Error> {
    let group = group_in(store, crontab)?;
    let mut statuses = Vec::with_capacity(jobs.len());
    for jobs in jobs.chunks(BATCH) {
        let leases = Vec::from_iter(jobs.iter().map(|job| group.shard(job).lease().to_owned()));
        let records = lend_records(store)?.read(&leases, &fields::of_status(), false);

        for ((job, lease), record) in jobs.iter().zip(&leases).zip(records) {
            let name = format!("{crontab}/{job}");
            statuses.push(match record {
                Ok(record) if record.exists() && record.schedule().is_some() => {
                    record.status(lease, Some(&name))
                }
                // A renamed job may have its record under another name. If Redis is down, this says why.
                _ => group_status(store, &name)?,
            });
        }
    }
    Ok(statuses)
}

/// Like [`recent_history`] for many jobs of one crontab, in the same order. The list ends before the first that cannot be read.
pub(crate) fn job_histories(store: &RedisStore, jobs: &[&GroupStatus], with_runs: bool) -> Vec<History> {
    let terms = (0..RING_SIZE).map(|number| fields::term(number).name.into_owned());
    let names = if with_runs { fields::of_history() } else { terms.chain(fields::of_status()).collect() };
    let Ok(mut session) = lend_records(store) else { return Vec::new() };

    let records = jobs.chunks(HISTORIES_AT_ONCE).flat_map(|jobs| {
        let leases = Vec::from_iter(jobs.iter().map(|job| job.lease.key.clone()));
        session.read(&leases, &names, false)
    });
    records
        .map_while(Result::ok)
        .zip(jobs)
        .map(|(record, job)| record.history(&job.lease.key, job.label()))
        .collect()
}

/// Whether a sharded group has this name. False if that cannot be read.
pub(crate) fn has_shards(store: &impl LeaseStore, group: &str) -> bool {
    let read = || lend_records(store).ok()?.sharded_name(group_in(store, group).ok()?.lease()).ok()?;
    read().is_some()
}

/// `None` also if it cannot be read.
pub(crate) fn read_roster(store: &impl LeaseStore, lease: &str) -> Option<Roster> {
    Roster::read(&mut *lend_records(store).ok()?, lease).ok()?
}

/// Like [`read_roster`], but fails if Redis is unavailable.
pub(crate) fn try_read_roster(store: &impl LeaseStore, group: &str) -> Result<Option<Roster>, Error> {
    match Roster::read(&mut *lend_records(store)?, group_in(store, group)?.lease()) {
        Err(error) if error.class() == ErrorClass::Permanent => Ok(None),
        read => read.map_err(|error| Error::reading("list the shards of", group, error)),
    }
}

/// When a machine that has this job in its crontab was last heard of. `None` for any other group.
pub(crate) fn machine_seen(store: &impl LeaseStore, job: &GroupStatus) -> Option<SystemTime> {
    if !keys::is_shard(&job.lease.key) {
        return None;
    }
    let roster = read_roster(store, keys::group_of(&job.lease.key))?;
    roster.has_job(job.label()).then_some(roster.seen)
}

/// The checkpoint of each of these shards, in the same order.
#[cfg(feature = "cli")]
pub(crate) fn shard_checkpoints(
    store: &impl LeaseStore,
    group: &str,
    shards: &[ShardInspection],
) -> Result<Vec<Option<SavedCheckpoint>>, Error> {
    let leases = Vec::from_iter(shards.iter().map(|shard| shard.key.as_str()));
    read_checkpoints(&mut *lend_records(store)?, &leases)
        .map_err(|error| Error::reading("list the shards of", group, error))
}

/// The leases must be in one slot.
fn read_checkpoints(
    session: &mut dyn RecordSession,
    leases: &[&str],
) -> Result<Vec<Option<SavedCheckpoint>>, CallError> {
    let mut checkpoints = Vec::with_capacity(leases.len());
    for leases in leases.chunks(BATCH) {
        let keys = Vec::from_iter(leases.iter().map(|lease| keys::term(lease)));
        let records = session.read_hashes(&keys, &[fields::SAVED.name.into()])?;
        checkpoints.extend(records.iter().map(|record| record.get(fields::SAVED)));
    }
    Ok(checkpoints)
}

/// Deletes the records of the group or job with this lease key, and those of its shards. Returns how many shards it had, or
/// `None` if it has met a lease or a member. `announce` first gets the checkpoints that this deletes.
pub(crate) fn forget_records(
    store: &impl LeaseStore,
    name: &str,
    lease: &str,
    announce: impl FnOnce(&[SavedCheckpoint]),
) -> Result<Option<usize>, Error> {
    let mut session = lend_records(store)?;
    let failed = |error| Error::reading("forget", name, error);
    // Only a scan finds the shards that were removed.
    let mut scan = session.leases().map_err(failed)?;
    if let Some((_, error)) = scan.missed.pop() {
        return Err(failed(error));
    }
    let shards = Vec::from_iter(scan.shards.remove(lease).unwrap_or_default());
    let records = Result::<Vec<_>, _>::from_iter(session.read(&shards, &[fields::HOLDER.name.into()], true))
        .map_err(failed)?;
    if records.iter().any(|record| record.holder.is_some()) {
        return Ok(None);
    }
    let leases = Vec::from_iter([lease].into_iter().chain(shards.iter().map(String::as_str)));
    let checkpoints = read_checkpoints(&mut *session, &leases).map_err(failed)?;
    announce(&Vec::from_iter(checkpoints.into_iter().flatten()));

    for lease in leases {
        if !session.forget(lease).map_err(failed)? {
            return Ok(None);
        }
    }
    Ok(Some(records.iter().filter(|record| record.exists()).count()))
}

/// The shards whose terms have failed, and those whose terms a fence has rejected, by name.
#[derive(Default)]
pub(crate) struct ShardStreaks {
    pub(crate) failed: Vec<(String, FailedTerms)>,
    pub(crate) rejected: Vec<(String, FailedTerms)>,
    /// Those whose job holds the lease beyond its grace period, and since when.
    pub(crate) overrun: Vec<(String, SystemTime)>,
}

/// The jobs of a crontab are left out, since they record their runs.
pub(crate) fn shard_streaks(
    store: &impl LeaseStore,
    group: &str,
    shards: &[ShardInspection],
) -> Result<ShardStreaks, Error> {
    let mut session = lend_records(store)?;
    let mut streaks = ShardStreaks::default();
    let names = [
        fields::STREAK.name.into(),
        fields::REJECTED.name.into(),
        fields::OVERRUN.name.into(),
        fields::SINCE.name.into(),
        fields::SCHEDULE.name.into(),
    ];
    for shards in shards.chunks(BATCH) {
        let keys = Vec::from_iter(shards.iter().map(|shard| keys::term(&shard.key)));
        let records = session.read_hashes(&keys, &names);
        let records = records.map_err(|error| Error::reading("list the shards of", group, error))?;
        for (shard, record) in shards.iter().zip(records) {
            if let (Some(terms), None) = (record.get(fields::STREAK), record.text(fields::SCHEDULE)) {
                let leader_since = shard.leader.as_ref().and(record.get(fields::SINCE));
                streaks.failed.push((shard.name.clone(), FailedTerms { leader_since, ..terms }));
            }
            if let Some(terms) = record.get(fields::REJECTED) {
                streaks.rejected.push((shard.name.clone(), terms));
            }
            if let Some(since) = record.overrun_of(shard.leader.as_ref().and_then(|leader| leader.token)) {
                streaks.overrun.push((shard.name.clone(), since));
            }
        }
    }
    Ok(streaks)
}
