//! Reads which shards of a group are parked, and ends a parking.

use std::collections::BTreeMap;

use super::fields;
#[cfg(feature = "cli")]
use super::monitoring::{has_shards, try_read_roster};
use super::outage::{Outage, Parking};
use super::snapshot::GroupStatus;
use super::store::lend_records;
use crate::election::store::{LeaseStore, group_in};
use crate::election::{Error, ShardsInspection};
#[cfg(feature = "cli")]
use crate::election::{GroupKind, RedisStore, inspect_shards};
use crate::redis::ErrorClass;

/// What the records of some shards say about an outage.
#[derive(Default)]
pub(crate) struct ShardOutages {
    /// The shards that are parked, by name.
    pub(crate) parked: BTreeMap<String, Parking>,
    outage: Outage,
}

impl ShardOutages {
    /// Reads the shards that have no holder.
    pub(crate) fn of_unheld(
        store: &impl LeaseStore,
        group: &str,
        found: &ShardsInspection,
    ) -> Result<Self, Error> {
        let unheld = found.shards.iter().filter(|shard| shard.leader.is_none());
        Self::read(store, group, &Vec::from_iter(unheld.map(|shard| shard.name.clone())))
    }

    /// Leaves out the shards that the server refuses to read.
    pub(crate) fn read(store: &impl LeaseStore, name: &str, shards: &[String]) -> Result<Self, Error> {
        let group = group_in(store, name)?;
        let leases = Vec::from_iter(shards.iter().map(|shard| group.shard(shard).lease().to_owned()));
        let mut names = fields::of_loss();
        names.extend([fields::TOKEN.name.into(), fields::REPLICAS.name.into()]);

        let mut outages = Self::default();
        for (shard, record) in shards.iter().zip(lend_records(store)?.read(&leases, &names, false)) {
            let record = match record {
                Ok(record) => record,
                Err(error) if error.class() == ErrorClass::Permanent => continue,
                Err(error) => return Err(Error::reading("list the shards of", name, error)),
            };
            outages.outage = outages.outage.latest(record.outage());
            outages.parked.extend(record.parking().map(|parking| (shard.clone(), parking)));
        }
        Ok(outages)
    }

    pub(crate) fn parking(&self) -> Option<Parking> {
        Parking::of_shards(self.parked.values().copied())
    }

    /// A sharded group has no lease of its own, so its status speaks for its shards.
    pub(crate) fn add_to(&self, status: &mut GroupStatus) {
        status.parking = self.parking();
        status.outage = self.outage;
    }
}

/// Completes the status of a sharded group, unless its shards cannot be read.
#[cfg(feature = "cli")]
pub(crate) fn add_parked_shards(store: &RedisStore, status: &mut GroupStatus) {
    if status.kind == Some(GroupKind::Shards)
        && let Ok(found) = inspect_shards(store, status.label())
        && let Ok(outages) = ShardOutages::of_unheld(store, status.label(), &found)
    {
        outages.add_to(status);
    }
}

/// Ends the parking of an election, of a crontab's job `GROUP/JOB`, or of all shards of a group. Returns how many leases
/// it has freed.
#[cfg(feature = "cli")]
pub(crate) fn end_parking(store: &RedisStore, name: &str) -> Result<usize, Error> {
    let group = group_in(store, name)?;
    let mut leases = vec![group.lease().to_owned()];

    let found = inspect_shards(store, name)?;
    if found.members.is_empty() {
        let shards = try_read_roster(store, name)?.into_iter().flat_map(|roster| roster.shards);
        leases.extend(shards.map(|shard| group.shard(&shard).lease().to_owned()));
    }
    leases.extend(found.shards.into_iter().filter(|shard| shard.leader.is_none()).map(|shard| shard.key));

    if let Some((crontab, job)) = name.rsplit_once('/')
        && let Ok(crontab) = group_in(store, crontab)
        && has_shards(store, crontab.name())
    {
        leases.push(crontab.shard(job).lease().to_owned());
    }

    let mut session = lend_records(store)?;
    let mut freed = 0;
    for lease in leases {
        let ended = session.end_parking(&lease);
        freed += usize::from(ended.map_err(|error| Error::reading("end the parking of", name, error))?);
    }
    Ok(freed)
}
