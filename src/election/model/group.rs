//! A group, and the ids of its instances.

use std::fmt;
use std::sync::Arc;

use base32::Alphabet::Rfc4648;
use rand::TryRng;
use rand::rngs::SysRng;

use super::answer::PARKED_PREFIX;
use super::error::Error;
use super::keys;
use super::kind::GroupKind;
use super::names::warn_if_odd;

/// A group's name, and the two keys of its lease.
///
/// The *lease key* names the holder, and expires. The *term key* is a hash that describes the latest term. Its name has
/// the lease key in braces, so both keys are in the same cluster slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    name: Arc<str>,
    lease: Arc<str>,
    term: Arc<str>,
    kind: GroupKind,
    /// For an elector's listener: the instance that can be named as the successor.
    candidate: Option<InstanceId>,
    /// Whether the keys are in a `MemoryStore`.
    is_in_memory: bool,
}

impl Group {
    /// The group of this name, without a lease prefix.
    #[cfg(test)]
    pub(crate) fn new(name: &str) -> Result<Self, Error> {
        Self::under(None, name)
    }

    /// The group of this name, in a store with this lease prefix.
    ///
    /// An empty name is refused, because it is usually a missing setting. A name with stray characters, such as quotes
    /// around it, is accepted with a warning in the log.
    pub(crate) fn under(prefix: Option<&str>, name: &str) -> Result<Self, Error> {
        if name.is_empty() {
            return Err(Error::options(
                "the group's name is empty; all instances that elect one leader need the same name",
            ));
        }
        warn_if_odd("group", name);
        let lease = match prefix {
            None => keys::standard_lease(name),
            Some(prefix) => {
                warn_if_odd("lease prefix", prefix);
                keys::custom_lease(prefix, name)?
            }
        };
        let term = keys::term(&lease);
        Ok(Self {
            name: name.into(),
            lease: lease.into(),
            term: term.into(),
            kind: GroupKind::Election,
            candidate: None,
            is_in_memory: false,
        })
    }

    pub(crate) fn with_kind(self, kind: GroupKind) -> Self {
        Self { kind, ..self }
    }

    /// Names the instance that listens to this group, so that it hears when a release chooses it as the successor.
    pub(crate) fn with_candidate(self, id: &InstanceId) -> Self {
        Self { candidate: Some(id.clone()), ..self }
    }

    pub(crate) fn candidate(&self) -> Option<&InstanceId> {
        self.candidate.as_ref()
    }

    pub(crate) fn kind(&self) -> GroupKind {
        self.kind
    }

    /// Notes whether the keys are in a `MemoryStore`, where the script of a fenced write cannot check them.
    pub(crate) fn in_memory(self, is_in_memory: bool) -> Self {
        Self { is_in_memory, ..self }
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        self.is_in_memory
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// One shard of this group. All shards are in the group's cluster slot, so their operations can share a pipeline.
    pub(crate) fn shard(&self, shard: &str) -> Self {
        let lease = keys::shard(&self.lease, shard);
        let name = format!("{}/{shard}", self.name);
        let term = keys::term(&lease);
        Self {
            name: name.into(),
            lease: lease.into(),
            term: term.into(),
            kind: GroupKind::Shards,
            candidate: None,
            ..*self
        }
    }

    /// For a job of a crontab: a pseudo-shard with the keys of [`keys::crontab`].
    pub(crate) fn crontab_record(&self) -> Self {
        let lease = keys::crontab(keys::group_of(&self.lease));
        Self { term: keys::term(&lease).into(), lease: lease.into(), ..self.clone() }
    }

    /// For a job of a crontab: another of that crontab's jobs.
    #[cfg(feature = "cli")]
    pub(crate) fn sibling_job(&self, job: &str) -> Self {
        let (crontab, _) = self.name.rsplit_once('/').unwrap_or_default();
        Self { name: crontab.into(), lease: keys::group_of(&self.lease).into(), ..self.clone() }.shard(job)
    }

    pub(crate) fn is_shard(&self) -> bool {
        self.kind == GroupKind::Shards
    }

    /// A pseudo-group to listen to for changes of the membership record. It has a notification channel, but no lease.
    pub(crate) fn membership_changes(&self) -> Self {
        Self { lease: keys::membership_changes(&self.lease).into(), ..self.clone() }
    }

    /// The key of the lease. Its value is the id of the instance that holds it.
    pub(crate) fn lease(&self) -> &str {
        &self.lease
    }

    /// Whether the user has chosen the lease key, which another program may then use too.
    pub(crate) fn has_custom_key(&self) -> bool {
        keys::is_custom(&self.lease)
    }

    /// A key in the group's slot that never has the user's data.
    pub(crate) fn own_key(&self) -> &str {
        if self.has_custom_key() { &self.term } else { &self.lease }
    }

    /// The hash tag that all keys of this group or shard share.
    pub(crate) fn hash_tag(&self) -> &str {
        keys::hash_tag(&self.lease)
    }

    /// The key of a hash about the term: `token`, `holder`, `since`, `ttl`, `attempt` and more.
    pub(crate) fn term(&self) -> &str {
        &self.term
    }
}

/// The id of one instance: 16 random bytes in base32, with the instance's name and a slash before them if it has a name.
///
/// Every start of an elector draws a new id. So if a lease has this id, this very instance has won it.
#[derive(Clone, Default)]
pub(crate) struct InstanceId {
    id: Arc<str>,
    /// What the instance publishes while it leads. It never changes, and comparisons ignore it.
    metadata: Option<Arc<str>>,
}

impl InstanceId {
    /// Draws a new id: `NAME/RANDOM`, or only `RANDOM` without a name. The id is stored as the lease's value, whose
    /// format includes the base32 padding.
    pub(crate) fn random(name: Option<&str>) -> Result<Self, Error> {
        let mut bytes = [0; 16];
        SysRng
            .try_fill_bytes(&mut bytes)
            .map_err(|e| Error::system("could not draw an instance id from the system's random source", e))?;
        let id = base32::encode(Rfc4648 { padding: true }, &bytes);
        Ok(match name {
            Some(name) => Self::from(&*format!("{name}/{id}")),
            None => Self::from(&*id),
        })
    }

    pub(crate) fn with_metadata(self, metadata: Option<&str>) -> Self {
        Self { metadata: metadata.map(Arc::from), ..self }
    }

    pub(crate) fn metadata(&self) -> Option<&str> {
        self.metadata.as_deref()
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.id
    }
}

/// The value of this lease key as text. Another program's value gets quotes if it would pass for a parked lease.
pub(crate) fn holder_text(lease: &str, value: &[u8]) -> String {
    let text = String::from_utf8_lossy(value);
    // A parked lease names nobody, or an id with the padding of 16 bytes in base32.
    let is_lookalike =
        text.strip_prefix(PARKED_PREFIX).is_some_and(|id| !id.is_empty() && !id.ends_with("======"));
    if is_lookalike && keys::is_custom(lease) { format!("{text:?}") } else { text.into_owned() }
}

/// The name that an instance was given: the part of its id before the last slash.
pub(crate) fn name_in(id: &str) -> Option<&str> {
    id.rsplit_once('/').map(|(name, _)| name)
}

/// The instance's name, or its id if it has none.
pub(crate) fn instance_name(id: &str) -> &str {
    name_in(id).unwrap_or(id)
}

impl PartialEq for InstanceId {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for InstanceId {}

impl From<&str> for InstanceId {
    fn from(id: &str) -> Self {
        Self { id: id.into(), metadata: None }
    }
}

impl fmt::Display for InstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.id)
    }
}

impl fmt::Debug for InstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.id, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_key_is_the_one_other_implementations_use() {
        for (group, key) in [
            ("example", "taskrunner:leader:YNEZYJZJOMFH7AD67ODHNKJNZNXYUP4P"),
            ("my-app-coordinator", "taskrunner:leader:ECOIULZN7TPW3JFMC3LZ42VJAEOWE6U4"),
            ("grüße", "taskrunner:leader:ZVLMWCWEK2IHGGX62577MZSV37PYK5W2"),
            ("", "taskrunner:leader:3I42H3S6NNFQ2MSVX7XZKYAYSCX5QBYJ"),
        ] {
            assert_eq!(keys::standard_lease(group), key, "group {group:?}");
        }
    }

    #[test]
    fn the_term_key_hashes_to_the_slot_of_the_lease_key() {
        let group = Group::new("example").expect("a good name");
        assert_eq!(group.term(), "{taskrunner:leader:YNEZYJZJOMFH7AD67ODHNKJNZNXYUP4P}:term");
        // What a cluster hashes is what stands between the first brace and the next closing one.
        let tag = group.term().split(['{', '}']).nth(1);
        assert_eq!(tag, Some(group.lease()));
    }

    /// Seen elsewhere: two applications met on one key, or on one channel.
    #[test]
    fn unlike_groups_have_unlike_keys_whatever_is_in_their_names() {
        let long = "a".repeat(10_000);
        let names =
            ["a", "b", "A", "a:b", "a{b}", "{a}b", "a b", " a", "a\n", "a\0", "grüße", "gru\u{308}ße", &long];
        let mut keys: Vec<_> = names.iter().map(|name| Group::new(name).expect("not empty")).collect();
        for key in &keys {
            let (prefix, hash) = key.lease().split_at("taskrunner:leader:".len());
            assert_eq!((prefix, hash.len()), ("taskrunner:leader:", 32));
            assert!(hash.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'2'..=b'7')), "{hash}");
        }
        keys.sort_by(|a, b| a.lease().cmp(b.lease()));
        keys.dedup_by(|a, b| a.lease() == b.lease());
        assert_eq!(keys.len(), names.len());
    }

    #[test]
    fn an_empty_group_is_refused() {
        let error = Group::new("").expect_err("an empty name");
        assert!(error.to_string().contains("group's name is empty"), "{error}");
    }

    #[test]
    fn ids_are_random_and_carry_the_given_name() {
        let (one, two) = (InstanceId::random(None), InstanceId::random(None));
        let (one, two) = (one.expect("an id"), two.expect("an id"));
        assert_ne!(one, two);
        assert_eq!((one.as_str().len(), one.as_str().matches('=').count()), (32, 6));
        let named = InstanceId::random(Some("web-1")).expect("an id");
        let (name, random) = named.as_str().split_once('/').expect("a slash after the name");
        assert_eq!((name, random.len()), ("web-1", 32));
    }
}
