//! The entries of a group's standbys in its term key. No I/O.
//!
//! An acquire that does not win writes the caller's entry to one of the fields `standby:0` to `standby:31`, as
//! `SEEN LIFETIME ID` with times in milliseconds. A newline and the metadata follow if there is any. The slots are fixed,
//! so the storage is bounded and `HMGET` can read all of it.
//!
//! A follower's next attempt comes after its `wait` or at the lease's end, whichever is first. An entry lasts that long
//! plus the follower's ttl, which covers its jitter and its call limit.

use std::collections::HashMap;
use std::time::Duration;

use super::LeaseOperation;
use crate::election::term::parse_token;

/// How many standbys a group records. `standbys.lua` has the same number.
pub(crate) const SLOTS: usize = 32;

/// A lease without an expiry counts as this long, so that every entry expires.
const LONGEST_LEASE: Duration = Duration::from_secs(24 * 60 * 60);

pub(crate) struct StandbyEntry<'a> {
    /// The time of the last attempt, in Unix milliseconds by the store's clock.
    pub(crate) seen_ms: u64,
    pub(crate) id: &'a str,
    pub(crate) metadata: Option<&'a str>,
}

impl<'a> StandbyEntry<'a> {
    /// Parses an entry. `None` if it is damaged or has expired.
    ///
    /// The lifetime counts in both directions. So a clock that is slightly behind hides no standby, and one that was
    /// set far back keeps no dead one.
    pub(crate) fn parse_live(text: &'a str, now_ms: u64) -> Option<Self> {
        let (line, metadata) = text.split_once('\n').map_or((text, None), |(line, rest)| (line, Some(rest)));
        let mut words = line.splitn(3, ' ');
        let (seen_ms, lifetime_ms) = (parse_token(words.next()?)?, parse_token(words.next()?)?);
        let id = words.next().filter(|id| !id.is_empty())?;
        (now_ms.abs_diff(seen_ms) < lifetime_ms).then_some(Self { seen_ms, id, metadata })
    }
}

/// The fields of all slots.
pub(crate) fn slot_fields() -> impl Iterator<Item = String> {
    (0..SLOTS).map(|slot| format!("standby:{slot}"))
}

/// The entry of an instance that has found a lease with this much time `left`.
pub(super) fn new_entry(
    operation: &LeaseOperation,
    wait: Duration,
    left: Option<Duration>,
    now_ms: u64,
) -> String {
    let LeaseOperation { id, ttl, .. } = operation;
    let lifetime = wait.min(left.unwrap_or(LONGEST_LEASE)).saturating_add(*ttl);
    let metadata = id.metadata().map(|metadata| format!("\n{metadata}")).unwrap_or_default();
    format!("{now_ms} {} {id}{metadata}", lifetime.as_millis())
}

/// Does what `standbys.lua` does to the slots: `own` replaces the entry of this id.
pub(super) fn update_slots(
    fields: &mut HashMap<String, String>,
    id: &str,
    mut own: Option<String>,
    now_ms: u64,
) {
    for field in slot_fields() {
        let entry = fields.get(&field).and_then(|text| StandbyEntry::parse_live(text, now_ms));
        if entry.is_none_or(|entry| entry.id == id) {
            match own.take() {
                Some(own) => fields.insert(field, own),
                None => fields.remove(&field),
            };
        }
    }
}
