//! Names the keys and channels of an election, and recognizes them again. Each follows from a lease key alone.
//!
//! Redis Cluster places a key by its *hash tag*, the part in braces. A script can use only keys of one slot, so a group's
//! other keys begin with a *stem* that has its lease key in braces.
//!
//! | | lease key | stem |
//! |---|---|---|
//! | *standard* | `taskrunner:leader:DIGEST` | `{LEASE}` |
//! | *custom*, under the user's lease prefix | the prefix and the group's name | `LEASE:{LEASE}` |
//!
//! A custom stem begins with the lease key, so the user's ACL allows it. If that key has a hash tag, the stem has the same.

use base32::Alphabet::Rfc4648;
use sha1::{Digest, Sha1};

use super::error::Error;
use crate::base::escape_glob;

/// How a standard lease key begins.
pub(crate) const STANDARD_PREFIX: &str = "taskrunner:leader:";
/// In bytes. Every command has the key three times, and every notification has it too.
const LONGEST_CUSTOM_LEASE: usize = 1024;

/// What a key from a scan says about a group.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ScannedKey<'a> {
    /// The term key or the standard lease of an election.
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

/// The key of a group's lease under the user's prefix. Fails if the group's other keys cannot follow from it.
pub(super) fn custom_lease(prefix: &str, group: &str) -> Result<String, Error> {
    let lease = format!("{prefix}{group}");
    let problem = if lease.len() > LONGEST_CUSTOM_LEASE {
        format!("has {} bytes, but may have at most {LONGEST_CUSTOM_LEASE}", lease.len())
    } else if lease.contains(['{', '}']) && !has_hash_tag(&lease) {
        format!("{lease:?} has braces that are no valid hash tag, such as {{app}}")
    } else if is_standard(&lease) || split_at_stem(&lease).is_some() {
        format!("{lease:?} has the form of a key that taskrunner uses for another group")
    } else {
        return Ok(lease);
    };
    Err(Error::options(format!("the lease key {problem}; choose another lease prefix or group name")))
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
    if is_custom(lease) { membership(lease) } else { format!("{STANDARD_PREFIX}{}", membership(lease)) }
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

/// An unused key that an ACL for the whole prefix allows. It only routes a request to a cluster node, which varies with `label`.
pub(crate) fn route(prefix: Option<&str>, label: &str) -> String {
    format!("{}{STANDARD_PREFIX}{label}", prefix.unwrap_or_default())
}

/// The key of the record of since when a server has been unchanged. All groups share it.
pub(crate) fn server_record(prefix: Option<&str>) -> String {
    format!("{}{STANDARD_PREFIX}server", prefix.unwrap_or_default())
}

/// The pattern for `SCAN` that finds all keys that [`recognize`] knows.
pub(crate) fn scan_pattern(prefix: Option<&str>) -> String {
    match prefix.map(escape_glob) {
        None => format!("*{STANDARD_PREFIX}*"),
        Some(prefix) => format!("{prefix}*}}:*"),
    }
}

/// `None` unless the key shows that a store with this lease prefix has a group or a shard. A custom lease key does not,
/// since it looks like the user's other data.
pub(crate) fn recognize<'a>(prefix: Option<&str>, key: &'a str) -> Option<ScannedKey<'a>> {
    if prefix.is_none() && is_standard(key) {
        return Some(ScannedKey::Election { lease: key });
    }
    let (lease, rest) = split_at_stem(key).filter(|(lease, _)| match prefix {
        None => is_standard(lease),
        Some(prefix) => is_custom(lease) && lease.starts_with(prefix) && *lease != prefix,
    })?;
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

/// Whether this group or shard is under a lease prefix.
pub(crate) fn is_custom(lease: &str) -> bool {
    !is_standard(group_of(lease))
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

pub(crate) fn has_hash_tag(key: &str) -> bool {
    hash_tag(key) != key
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
    if is_standard(lease) { format!("{{{lease}}}") } else { format!("{lease}:{{{lease}}}") }
}

/// Takes `STEM:REST` apart, and returns the group's lease key and the rest.
fn split_at_stem(key: &str) -> Option<(&str, &str)> {
    let (head, rest) = key.rsplit_once("}:")?;
    if let Some(lease) = head.strip_prefix('{').filter(|lease| is_standard(lease)) {
        return Some((lease, rest));
    }
    // A custom lease key can contain any separator, so `LEASE:{LEASE` is split in the middle.
    let (first, second) = head.split_at_checked(head.len() / 2)?;
    let lease = first.strip_suffix(':')?;
    (second.strip_prefix('{') == Some(lease) && !is_standard(lease)).then_some((lease, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::slot;

    #[test]
    fn the_keys_under_a_prefix_have_these_stored_forms() {
        let lease = custom_lease("app:", "leader").expect("a usable key");
        let shard = shard(&lease, "example");
        assert_eq!(lease, "app:leader");
        assert_eq!(term(&lease), "app:leader:{app:leader}:term");
        assert_eq!(membership(&lease), "app:leader:{app:leader}:shards");
        assert_eq!(roster(&lease), "app:leader:{app:leader}:roster");
        assert_eq!(shard, "app:leader:{app:leader}:shard:YNEZYJZJOMFH7AD67ODHNKJNZNXYUP4P");
        assert_eq!(term(&shard), format!("{shard}:term"));
    }

    #[test]
    fn every_key_of_a_custom_lease_begins_with_it_shares_its_slot_and_leads_back_to_it() {
        const PARTS: [&str; 9] = ["", "a", "ü", "{", "}", "{a}", ":", ":shard:", ":term"];
        let pairs = Vec::from_iter(PARTS.iter().flat_map(|one| PARTS.map(|two| format!("{one}{two}"))));
        let mut usable = 0;
        for prefix in &pairs {
            for group in pairs.iter().filter(|group| !group.is_empty()) {
                let Ok(lease) = &custom_lease(prefix, group) else { continue };
                let shard = &shard(lease, "x");
                let others =
                    [term(lease), term(shard), roster(lease), membership_changes(lease), shard.clone()];
                for key in others.iter().chain(&scratch(lease)) {
                    assert!(key.starts_with(lease), "{key}");
                    assert_eq!(slot(key.as_bytes()), slot(lease.as_bytes()), "{key}");
                }

                let found = |key| recognize(Some(prefix), key);
                assert_eq!(found(lease), None);
                assert_eq!(found(&others[0]), Some(ScannedKey::Election { lease }));
                assert_eq!(found(&others[1]), Some(ScannedKey::Shard { group: lease, shard }));
                assert_eq!(found(&others[2]), Some(ScannedKey::Sharded { lease }));
                assert_eq!(recognize(None, &others[0]), None);
                assert!(is_shard(shard) && !is_shard(lease), "{lease}");
                usable += 1;
            }
        }
        assert!(usable > pairs.len().pow(2) / 2, "most keys are usable, but only {usable} were");
    }
}
