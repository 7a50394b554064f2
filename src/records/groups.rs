//! Reads the records of one group or of all groups.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::crontab::CatalogEntry;
use super::fields;
use super::roster::Roster;
use super::snapshot::{GroupStatus, History};
use super::store::{LeaseScan, RawRecord, RecordSession, lend_records};
use crate::base::log;
use crate::election::store::{IntoLeaseStore, LeaseStore, explain_wrong_key, group_in, lease_prefix_of};
use crate::election::{Error, ErrorKind, Group, keys, standbys_by_lease};
use crate::redis::{CallError, ErrorCode};

/// How many records are in memory at once. A record takes several times as much as the status that is made from it.
const GROUPS_AT_ONCE: usize = 500;
/// How long a crontab's job stays listed while it is between two holders.
const HANDOVER: Duration = Duration::from_secs(30);

/// Reads a group's leader, standbys, last run, last success and next due time. It writes nothing, and each of its at
/// most six requests times out after 2 s. A job of a crontab has the group `GROUP/JOB`, with its present or a
/// former name.
///
/// # Errors
///
/// Why the store did not answer, or [`Permanent`](crate::election::ErrorKind::Permanent) for an empty name. A group
/// that does not [exist](GroupStatus::exists) is not an error.
pub fn group_status(store: &(impl IntoLeaseStore + ?Sized), group: &str) -> Result<GroupStatus, Error> {
    let store = &*store.as_store()?;
    let group = group_in(store, group)?;
    let (lease, record) = read(store, &group, &fields::of_status(), "look up the leader of")?;
    let mut status = record.status(&lease, Some(group.name()));
    count_job_standbys(store, [&mut status]);
    Ok(status)
}

/// Reads a group's last 50 terms and last 50 runs. It writes nothing, and each of its at most six
/// requests times out after 2 s.
///
/// [The guide](crate::guide::command_reference#history) explains the outcomes and reasons.
///
/// # Errors
///
/// The same as [`group_status`].
pub fn history(store: &(impl IntoLeaseStore + ?Sized), group: &str) -> Result<History, Error> {
    let store = &*store.as_store()?;
    let group = group_in(store, group)?;
    let (lease, record) = read(store, &group, &fields::of_history(), "read the history of")?;
    let mut history = record.history(&lease, group.name());
    count_job_standbys(store, [&mut history.status]);
    Ok(history)
}

/// Lists the groups in a store, sorted by name. Groups without a recorded name come last.
///
/// A store with a [lease prefix](crate::election::RedisStore::with_lease_prefix) lists only the groups under that prefix.
///
/// On Redis this scans the whole database, with one round trip of at most 2 s for every 1,000 keys. The user needs
/// `+scan`, and in a cluster `+cluster|slots`. Groups whose keys the user may not read, or whose keys have the wrong
/// type, are left out with a warning.
///
/// # Errors
///
/// Why the store did not answer.
pub fn groups(store: &(impl IntoLeaseStore + ?Sized)) -> Result<Vec<GroupStatus>, Error> {
    let store = &*store.as_store()?;
    let keys = GroupKeyList::scan(store)?.0;
    if let Some((_, error)) = keys.0.missed.first() {
        return Err(Error::listing(error.clone()));
    }
    let mut groups = keys.read(store)?;
    groups.retain(|GroupStatus { lease, error, .. }| {
        if let Some(error) = error {
            log::warn!("skipped the group with key {}: {error}", lease.key);
        }
        error.is_none()
    });
    count_job_standbys(store, &mut groups);
    Ok(groups)
}

/// Completes the statuses that belong to a crontab's jobs, with one request for each crontab.
pub(crate) fn count_job_standbys<'a>(
    store: &impl LeaseStore,
    statuses: impl IntoIterator<Item = &'a mut GroupStatus>,
) {
    let mut crontabs = BTreeMap::new();
    for status in statuses {
        let Some(crontab) = status.crontab_name() else { continue };
        match crontabs.entry(crontab.to_owned()).or_insert_with(|| standbys_by_lease(store, crontab)) {
            Ok(counts) => status.job_standbys = Some(counts.get(&status.lease.key).copied().unwrap_or(0)),
            // A user who may read only the job's record still gets its status.
            Err(error) => {
                log::debug!("the standbys of {:?} are unknown: {error}", status.label());
                // A server that does not answer would cost the time limit again for every crontab.
                if error.kind() == ErrorKind::Transient {
                    return;
                }
            }
        }
    }
}

/// The lease key of each group in a store, and whether the group has shards.
#[derive(Clone, Debug)]
pub(crate) struct GroupKeyList(LeaseScan);

impl GroupKeyList {
    /// Also returns how many requests it took: about one for every 1,000 keys.
    pub(crate) fn scan(store: &impl LeaseStore) -> Result<(Self, u32), Error> {
        let scan = lend_records(store)?.leases().map_err(Error::listing)?;
        let steps = scan.steps;
        Ok((Self(scan), steps))
    }

    /// Reading an empty list sends nothing, which would hide an outage. And a node that was missed may be back soon.
    #[cfg(feature = "runner")]
    pub(crate) fn is_worth_keeping(&self) -> bool {
        !self.0.leases.is_empty() && self.0.missed.is_empty()
    }

    /// Reads the groups that still exist, including those whose keys are unreadable.
    pub(crate) fn read(&self, store: &impl LeaseStore) -> Result<Vec<GroupStatus>, Error> {
        let mut session = lend_records(store)?;
        let leases: Vec<_> = self.0.leases.keys().cloned().collect();
        let mut groups = Vec::with_capacity(leases.len());
        groups.extend(self.0.missed.iter().map(|(slots, error)| unreadable(slots, error)));
        for part in leases.chunks(GROUPS_AT_ONCE) {
            self.read_part(&mut *session, part, &mut groups)?;
        }
        for (lease, shards) in self.0.shards.iter().filter(|(lease, all)| all.contains(&keys::crontab(lease)))
        {
            let shards = Vec::from_iter(shards.iter().cloned());
            // If these cannot be read, the group is listed as unreadable.
            let roster = Roster::read(&mut *session, lease).unwrap_or_default();
            let members = session.read_hashes(&[keys::membership(lease)], &[fields::NAME.name.into()]);
            let has_members = members.as_ref().is_ok_and(|members| members.iter().any(RawRecord::exists));
            let orphans = orphaned_jobs(&mut *session, lease).unwrap_or_default();
            let known = LazyCell::new(|| {
                let name = members.iter().flatten().find_map(|record| record.get(fields::NAME))?;
                standbys_by_lease(store, &name).ok()
            });
            let awaits_holder = |job: &GroupStatus| {
                job.awaits_leader(HANDOVER)
                    && known.as_ref().is_some_and(|it| it.contains_key(&job.lease.key))
            };
            // While a crontab has instances, they hold all the jobs of their files that Redis lets them win.
            let is_removed = |job: &GroupStatus| match has_members {
                true => {
                    !has_just_failed(job)
                        && !awaits_holder(job)
                        && !job.label().rsplit_once('/').is_some_and(|it| orphans.contains(it.1))
                }
                false => roster.as_ref().zip(job.name.as_ref()).is_some_and(|(it, name)| !it.has_job(name)),
            };
            for (shard, record) in shards.iter().zip(session.read(&shards, &fields::of_status(), false)) {
                match record.map(|record| record.status(shard, None)) {
                    Ok(job) if job.lease.leader.is_none() && is_removed(&job) => {}
                    Ok(job) if job.schedule.is_none() => {}
                    Ok(job) => groups.push(job),
                    Err(error) if is_about_key(&error) => groups.push(unreadable(shard, &error)),
                    Err(error) => return Err(Error::listing(error)),
                }
            }
        }
        groups.retain(|group| group.exists);
        if let Some(prefix) = lease_prefix_of(store) {
            // Without our record, the key is only another program's lock.
            groups.retain(|group| group.name.is_some() || group.error.is_some());
            for group in &mut groups {
                group.name = name_under(prefix, group);
            }
        }
        // Unlike `sort_by`, this needs no second list of statuses.
        groups.sort_by_cached_key(|group| (group.name.is_none(), group.name.clone()));
        Ok(groups)
    }

    fn read_part(
        &self,
        session: &mut dyn RecordSession,
        leases: &[String],
        groups: &mut Vec<GroupStatus>,
    ) -> Result<(), Error> {
        let has_shards = &self.0.leases;
        for (lease, record) in leases.iter().zip(session.read(leases, &fields::of_status(), false)) {
            let record = ignore_key_beside_shards(session, lease, record).and_then(|mut record| {
                if has_shards[lease]
                    && let Some(name) = session.sharded_name(lease)?
                {
                    // An election of the same name is a separate group.
                    groups.push(record.status(lease, None));
                    record = RawRecord { time: record.time, ..RawRecord::default() };
                    record.mark_sharded(name);
                }
                Ok(record)
            });
            match record {
                Ok(record) => groups.push(record.status(lease, None)),
                Err(error) if is_only_users_data(session, lease, &error) => {}
                Err(error) if is_about_key(&error) => groups.push(unreadable(lease, &error)),
                Err(error) => return Err(Error::listing(error)),
            }
        }
        Ok(())
    }
}

/// The name that leads to a group under this prefix. Its instances may split the same key elsewhere, and record another name.
fn name_under(prefix: &str, status: &GroupStatus) -> Option<String> {
    let recorded = status.name.as_ref()?;
    let group = keys::group_of(&status.lease.key).strip_prefix(prefix)?;
    match recorded.rsplit_once('/') {
        Some((_, job)) if keys::is_shard(&status.lease.key) => Some(format!("{group}/{job}")),
        _ => Some(group.to_owned()),
    }
}

/// Shards do not use their group's lease key, so the user may keep anything there. This drops what was read from such a key.
fn ignore_key_beside_shards(
    session: &mut dyn RecordSession,
    lease: &str,
    read: Result<RawRecord, CallError>,
) -> Result<RawRecord, CallError> {
    let is_foreign = match &read {
        Ok(record) => record.holder.is_some() && record.fields.is_empty(),
        Err(error) => error.code() == Some(ErrorCode::WrongType),
    };
    if is_foreign && keys::is_custom(lease) && matches!(Roster::read(session, lease), Ok(Some(_))) {
        // This read only fetches the server's time, through a key that is never the user's.
        let time = session.read_one(&keys::crontab(lease), &[fields::NAME.name.into()], false)?.time;
        return Ok(RawRecord { time, ..RawRecord::default() });
    }
    read
}

/// Whether the user has reused the lease key of a group that was forgotten.
fn is_only_users_data(session: &mut dyn RecordSession, lease: &str, error: &CallError) -> bool {
    if !keys::is_custom(lease) || error.code() != Some(ErrorCode::WrongType) {
        return false;
    }
    let records = session.read_hashes(&[keys::term(lease)], &[fields::NAME.name.into()]);
    records.is_ok_and(|records| !records.iter().any(RawRecord::exists))
}

/// The jobs of a crontab's newest file, if no machine has that file any more.
fn orphaned_jobs(session: &mut dyn RecordSession, lease: &str) -> Option<BTreeSet<String>> {
    let mut read = |names: Vec<String>| session.read_one(&keys::crontab(lease), &names, false).ok();
    let record = read(fields::of_crontab())?;
    let newest = record.get(fields::EDITION)?.file;
    if record.get(fields::MACHINES)?.iter().any(|machine| machine.file == newest) {
        return None;
    }
    let catalog = read(fields::of_catalog())?.get(fields::CATALOG)?;
    Some(
        catalog.into_iter().filter(|entry| entry.removed_at.is_none()).map(|entry| entry.line.name).collect(),
    )
}

/// A machine gives up a job that has failed, so for a moment nobody holds it.
fn has_just_failed(job: &GroupStatus) -> bool {
    job.last_run
        .as_ref()
        .is_some_and(|run| run.has_failed() && run.ended_at.is_some_and(|end| job.now < end + HANDOVER))
}

fn unreadable(key: &str, error: &CallError) -> GroupStatus {
    GroupStatus { exists: true, error: Some(error.to_string()), ..RawRecord::default().status(key, None) }
}

fn is_about_key(error: &CallError) -> bool {
    matches!(error.code(), Some(ErrorCode::WrongType | ErrorCode::NoKeyPermission))
}

/// Returns the record with its lease key. If no group has the name, it may be that of a crontab's job.
pub(crate) fn read(
    store: &impl LeaseStore,
    group: &Group,
    fields: &[String],
    action: &str,
) -> Result<(String, RawRecord), Error> {
    let mut session = lend_records(store)?;
    let record = session.read_one(group.lease(), fields, false);
    let record = ignore_key_beside_shards(&mut *session, group.lease(), record);
    let mut record = record.map_err(|error| {
        let error = if group.has_custom_key() { explain_wrong_key(group, error) } else { error };
        Error::reading(action, group.name(), error)
    })?;
    // A user who may read only the lease and the term key still gets an answer.
    if !record.exists()
        && let Ok(Some(name)) = session.sharded_name(group.lease())
    {
        record.mark_sharded(name);
    }
    if !record.exists()
        && let Some((crontab, name)) = group.name().rsplit_once('/')
        && let Ok(crontab) = group_in(store, crontab)
        && let Some(found) = read_job(&mut *session, &crontab, name, fields)
    {
        return Ok(found);
    }
    Ok((group.lease().to_owned(), record))
}

/// A renamed job has its record under one of its names, and moves it only between runs.
fn read_job(
    session: &mut dyn RecordSession,
    crontab: &Group,
    name: &str,
    fields: &[String],
) -> Option<(String, RawRecord)> {
    let lease = |name: &str| crontab.shard(name).lease().to_owned();
    let has_job = |record: &RawRecord| record.schedule().is_some();
    // On a new server, a job is parked before any leader has recorded it.
    let is_parked = |record: &RawRecord| record.parking().is_some();
    let own = session.read_one(&lease(name), fields, false).ok().filter(|it| it.exists() || is_parked(it))?;
    if !has_job(&own)
        && let Some(names) = names_of_job(session, crontab, name)
    {
        let leases: Vec<String> = names
            .iter()
            .filter(|entry| entry.line.name != name)
            .map(|entry| lease(&entry.line.name))
            .collect();
        for (record, lease) in session.read(&leases, fields, false).into_iter().zip(leases) {
            if let Some(record) = record.ok().filter(has_job) {
                return Some((lease, record));
            }
        }
    }
    (own.text(fields::SCHEDULE).is_some() || is_parked(&own)).then(|| (lease(name), own))
}

/// The present and former names of a job. `None` if the catalog lacks this name, or cannot be read.
pub(crate) fn names_of_job(
    session: &mut dyn RecordSession,
    crontab: &Group,
    name: &str,
) -> Option<Vec<CatalogEntry>> {
    let record = session.read_one(&keys::crontab(crontab.lease()), &fields::of_catalog(), false).ok()?;
    let catalog = record.get(fields::CATALOG)?;
    let job = catalog.iter().find(|entry| entry.line.name == name)?.job;
    Some(catalog.into_iter().filter(|entry| entry.job == job).collect())
}
