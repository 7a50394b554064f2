//! Reads who holds which shard, without joining the group.
//!
//! The membership record lists the members and the shards that they know. Each shard's lease then names its holder.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::member::Member;
use crate::base::Instant;
use crate::election::model::{Error, ErrorKind, Group, INSPECT_LIMIT, Inspection, Leader, inspection, look};
use crate::election::store::membership::{MembershipReply, MembershipRequest};
use crate::election::store::{
    Deadline, IntoLeaseStore, LeaseStore, Session, group_in, lend_membership, lend_session,
};

/// How many leases one pipeline reads.
const BATCH: usize = 500;

/// A sharded group, according to its store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardsInspection {
    /// The live instances, sorted by id.
    pub members: Vec<ShardMember>,
    /// Every shard that one of them knows, sorted by name.
    pub shards: Vec<ShardInspection>,
}

/// An instance of a sharded group, as of its last heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardMember {
    /// The instance id.
    pub id: String,
    /// False while it is drained or stopping, or while overrunning work fills its `max_per_instance`.
    pub is_candidate: bool,
    /// Whether its work keeps failing on shards that run on other instances.
    pub is_failing: bool,
    /// How many shard names it knows.
    pub known: usize,
    /// How many shards it holds.
    pub held: usize,
}

/// The lease of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardInspection {
    /// The shard's name.
    pub name: String,
    /// The lease key.
    pub key: String,
    /// Who holds the lease.
    pub leader: Option<Leader>,
    /// As [`Inspection::remaining`].
    pub remaining: Option<Duration>,
    /// How many instances may be lost while one remains that can hold it.
    pub(crate) standbys: usize,
}

#[cfg(feature = "runner")]
impl ShardsInspection {
    /// How many instances may be lost while every shard can still have a holder.
    pub(crate) fn standbys(&self) -> usize {
        self.shards.iter().map(|shard| shard.standbys).min().unwrap_or(0)
    }
}

/// Asks a store who holds the shards of a group. Writes nothing, and blocks for at most 2 s plus 2 s per 500 shards.
///
/// The leases are read one after another, so the result is not an atomic snapshot. It is empty if no instance is running.
///
/// Like `taskrunner shards`, it needs only the permissions `+eval +get +pttl +hmget +time`.
///
/// # Errors
///
/// Why the store did not answer, or [`Permanent`](ErrorKind::Permanent) for an empty group name.
///
/// # Examples
///
/// ```
/// use taskrunner::election::{MemoryStore, inspect_shards};
///
/// for shard in inspect_shards(&MemoryStore::new(), "feeds")?.shards {
///     println!("{}: {:?}", shard.name, shard.leader);
/// }
/// # Ok::<(), taskrunner::election::Error>(())
/// ```
pub fn inspect_shards(
    store: &(impl IntoLeaseStore + ?Sized),
    group: &str,
) -> Result<ShardsInspection, Error> {
    let store = &*store.as_store()?;
    let group = group_in(store, group)?;

    with_members(store, &group, |members| {
        let all_shard_names = known_shard_names(members);
        let standbys = count_standbys(members);

        let mut session = lend_session(store)?;
        let mut shards = Vec::with_capacity(all_shard_names.len());
        for names in all_shard_names.chunks(BATCH) {
            shards.extend(inspect_leases(&mut *session, &group, names, &standbys)?);
        }
        Ok(ShardsInspection { members: members.iter().map(summarize).collect(), shards })
    })
}

/// The number of standbys of each known shard, by its lease key. It takes one request.
pub(crate) fn standbys_by_lease(
    store: &impl LeaseStore,
    group: &str,
) -> Result<BTreeMap<String, usize>, Error> {
    let group = group_in(store, group)?;
    with_members(store, &group, |members| {
        let by_name = count_standbys(members).into_iter();
        Ok(by_name.map(|(name, count)| (group.shard(name).lease().to_owned(), count)).collect())
    })
}

/// Reads the group's members, and passes them to `inspect`.
fn with_members<T>(
    store: &impl LeaseStore,
    group: &Group,
    inspect: impl FnOnce(&[Member<'_>]) -> Result<T, Error>,
) -> Result<T, Error> {
    // A member sends its own entry in exchange for all entries. The default request has none, so it only reads.
    let read_only = MembershipRequest::default();
    let reply = lend_membership(store)?.exchange(group, &read_only, Instant::now() + INSPECT_LIMIT);
    let reply = reply.map_err(|error| Error::reading("list the shards of", group.name(), error))?;
    let MembershipReply::Members(entries, texts) = reply else {
        return Err(Error::new(ErrorKind::Transient, "the store's answer does not fit a look-up"));
    };
    // Each entry is one member. It refers to the texts that hold the member's shard names and state.
    let members: Vec<_> = entries.iter().filter_map(|entry| Member::decode(entry, &texts)).collect();
    inspect(&members)
}

/// The name of every shard that any member knows, sorted and without duplicates.
fn known_shard_names<'a>(members: &[Member<'a>]) -> Vec<&'a str> {
    let shards = members.iter().flat_map(|member| &member.shards);
    let names: BTreeSet<&str> = shards.map(|shard| shard.name).collect();
    Vec::from_iter(names)
}

/// Counts the *standbys* of every known shard: how many members may be lost while the shard can still have a holder.
///
/// One candidate that knows the shard must remain, and the remaining members must have room for all shards.
fn count_standbys<'a>(members: &[Member<'a>]) -> BTreeMap<&'a str, usize> {
    let mut candidates_by_shard = BTreeMap::<&str, usize>::new();
    for member in members {
        for shard in &member.shards {
            let is_candidate = member.capacity > 0;
            *candidates_by_shard.entry(shard.name).or_default() += usize::from(is_candidate);
        }
    }

    let shard_count = candidates_by_shard.len();
    let spare_by_capacity = spare_members(members, shard_count);
    let mut standbys = BTreeMap::new();
    for (name, candidates) in candidates_by_shard {
        let spare_candidates = candidates.saturating_sub(1);
        standbys.insert(name, spare_candidates.min(spare_by_capacity));
    }
    standbys
}

/// How many members may be lost while the others still have room for this many shards.
///
/// In the worst case the members with the most capacity are lost, so the smallest ones must hold all shards.
fn spare_members(members: &[Member<'_>], shards: usize) -> usize {
    let mut capacities = Vec::from_iter(members.iter().map(|member| member.capacity as usize));
    capacities.sort_unstable();

    let mut unplaced = shards;
    for (index, capacity) in capacities.into_iter().enumerate() {
        unplaced = unplaced.saturating_sub(capacity);
        if unplaced == 0 {
            let needed_members = index + 1;
            return members.len() - needed_members;
        }
    }
    0
}

/// Reads the leases of these shards in one round trip. `standbys` must have a count for each of the `names`.
fn inspect_leases(
    session: &mut dyn Session,
    group: &Group,
    names: &[&str],
    standbys: &BTreeMap<&str, usize>,
) -> Result<Vec<ShardInspection>, Error> {
    // Each shard is an election with a `Group` of its own. The reads and their results are in the order of `names`.
    let lease_reads: Vec<_> = names.iter().map(|name| look(&group.shard(name))).collect();
    let deadline = Deadline::new(Instant::now() + INSPECT_LIMIT, &session.waker());
    let results = session.execute(&lease_reads, &deadline);

    let mut shards = Vec::new();
    for (index, result) in results.into_iter().enumerate() {
        // A failed read is reported for the whole group. Given the error, `inspection` would name only this shard.
        let answer = result.map_err(|error| Error::reading("list the shards of", group.name(), error))?;
        let shard_group = &lease_reads[index].group;
        let Inspection { key, leader, remaining, .. } = inspection(shard_group, Ok(answer))?;
        let name = names[index];
        shards.push(ShardInspection {
            name: name.to_owned(),
            key,
            leader,
            remaining,
            standbys: standbys[name],
        });
    }
    Ok(shards)
}

fn summarize(member: &Member<'_>) -> ShardMember {
    ShardMember {
        id: member.id.to_owned(),
        is_candidate: member.capacity > 0,
        is_failing: member.is_failing,
        known: member.shards.len(),
        held: member.shards.iter().filter(|shard| shard.is_held).count(),
    }
}
