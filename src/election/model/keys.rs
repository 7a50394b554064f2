//! Names the keys and channels of an election, and recognizes them again. Each follows from a lease key alone.
//!
//! Redis Cluster places a key by its *hash tag*, the part in braces. A script can use only keys of one slot, so a group's
//! other keys begin with a *stem* that has its lease key in braces.

use base32::Alphabet::Rfc4648;
use sha1::{Digest, Sha1};

/// How every lease key begins.
const STANDARD_PREFIX: &str = "taskrunner:leader:";

/// What a key from a scan says about a group.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ScannedKey<'a> {
    /// The lease or the term key of an election.
    Election { lease: &'a str },
    /// The membership record or the roster of a sharded group.
    Sharded { lease: &'a str },
    /// The term key of a shard. Both fields are lease keys.
    Shard { group: &'a str, shard: &'a str },
}

/// The key of a group's lease. The Go version uses the same, so that both can share a group.
pub(super) fn standard_lease(group: &str) -> String {
    format!("{STANDARD_PREFIX}{}", digest(group))
}

/// The term key of a group or a shard. A shard's lease key has the stem already.
pub(crate) fn term(lease: &str) -> String {
    if is_shard(lease) { format!("{lease}:term") } else { format!("{}:term", stem(lease)) }
}

/// The lease key of one of a group's shards.
pub(super) fn shard(lease: &str, name: &str) -> String {
    format!("{}:shard:{}", stem(lease), digest(name))
}

/// The key under which a sharded group is marked as a crontab, whose shards are jobs. It is the lease key of a shard
/// with an empty name, so it cannot collide with a real shard's.
pub(crate) fn crontab(lease: &str) -> String {
    shard(lease, "")
}

/// The key of the record of the instances that share a group's shards.
pub(crate) fn membership(lease: &str) -> String {
    format!("{}:shards", stem(lease))
}

/// The key of the roster, which keeps a group's shard names after its last member has left.
pub(crate) fn roster(lease: &str) -> String {
    format!("{}:roster", stem(lease))
}

/// The pseudo-lease whose release channel announces changes of the membership record.
///
/// It has the beginning that ACLs allow, and the hash tag that keeps a listener on the shards' cluster node.
pub(super) fn membership_changes(lease: &str) -> String {
    format!("{STANDARD_PREFIX}{}", membership(lease))
}

/// The channel on which all followers hear of a release. The scripts build the same name.
pub(crate) fn release_channel(lease: &str) -> String {
    format!("{lease}:wake")
}

/// The channel on which one instance hears that it is the successor. The scripts build the same name.
pub(crate) fn successor_channel(lease: &str, id: &str) -> String {
    format!("{lease}:{id}:wake")
}

/// Two keys in a group's slot on which to try permissions. They begin like its lease key and its term key, so that the
/// same ACL rules apply.
pub(crate) fn scratch(lease: &str) -> [String; 2] {
    [format!("{lease}:check:{{{lease}}}"), format!("{}:check", stem(lease))]
}

/// Two unused keys in different slots.
pub(crate) fn in_two_slots(lease: &str) -> [String; 2] {
    ["a", "b"].map(|tag| format!("{lease}:check:{{{tag}}}"))
}

/// An unused key that an election's ACL allows. It only routes a request to a cluster node, which varies with `label`.
pub(crate) fn route(label: &str) -> String {
    format!("{STANDARD_PREFIX}{label}")
}

/// The pattern for `SCAN` that finds all keys that [`recognize`] knows.
pub(crate) fn scan_pattern() -> String {
    format!("*{STANDARD_PREFIX}*")
}

/// `None` unless the key shows that a group or a shard exists.
pub(crate) fn recognize(key: &str) -> Option<ScannedKey<'_>> {
    if is_standard(key) {
        return Some(ScannedKey::Election { lease: key });
    }
    let (lease, rest) = split_at_stem(key)?;
    match rest {
        "term" => Some(ScannedKey::Election { lease }),
        "shards" | "roster" => Some(ScannedKey::Sharded { lease }),
        _ if is_shard(key) => Some(ScannedKey::Shard { group: lease, shard: key.strip_suffix(":term")? }),
        _ => None,
    }
}

/// Whether this is the lease key of a shard, such as a crontab's job.
pub(crate) fn is_shard(lease: &str) -> bool {
    split_at_stem(lease).is_some_and(|(_, rest)| rest.starts_with("shard:"))
}

/// The lease key of the group that a key belongs to.
pub(crate) fn group_of(key: &str) -> &str {
    split_at_stem(key).map_or(key, |(lease, _)| lease)
}

/// The part of a key that decides its cluster slot: its hash tag, or else all of it.
pub(crate) fn hash_tag(key: &str) -> &str {
    match key.split_once('{').and_then(|(_, rest)| rest.split_once('}')) {
        Some((tag, _)) if !tag.is_empty() => tag,
        _ => key,
    }
}

/// The SHA-1 in base32 (RFC 4648). 20 bytes need no padding. It turns any name into a part of a key, with a fixed length
/// and without braces.
pub(crate) fn digest(text: &str) -> String {
    base32::encode(Rfc4648 { padding: false }, &Sha1::digest(text.as_bytes()))
}

fn is_standard(lease: &str) -> bool {
    let digest = lease.strip_prefix(STANDARD_PREFIX).unwrap_or_default();
    digest.len() == 32 && digest.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

fn stem(lease: &str) -> String {
    format!("{{{lease}}}")
}

/// Takes `STEM:REST` apart, and returns the group's lease key and the rest.
fn split_at_stem(key: &str) -> Option<(&str, &str)> {
    let (head, rest) = key.rsplit_once("}:")?;
    let lease = head.strip_prefix('{').filter(|lease| is_standard(lease))?;
    Some((lease, rest))
}
