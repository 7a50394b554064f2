//! The entries of a group's standbys in its term key. No I/O.
//!
//! An acquire that does not win writes the caller's entry to a slot; `redis/scripts/includes/slots.lua` has the layout. The slots
//! are fixed, so the storage is bounded and `HMGET` can read all of it.
//!
//! A follower's next attempt comes after its `wait` or at the lease's end, whichever is first. An entry lasts that long
//! plus the follower's ttl, which covers its jitter and its call limit.

use crate::election::model::{Rank, parse_token};
use crate::lua::constants::STANDBY_SLOTS;

pub(crate) struct StandbyEntry<'a> {
    /// The time of the last attempt, in Unix milliseconds by the store's clock.
    pub(crate) seen_ms: u64,
    pub(crate) id: &'a str,
    pub(crate) metadata: Option<&'a str>,
}

impl<'a> StandbyEntry<'a> {
    /// Parses an entry. `None` if it is damaged or has expired.
    ///
    /// An entry's time is in the future if the clock was set back, so its lifetime counts in both directions. A small
    /// jump of the clock then hides no live standby, and a large jump keeps no dead one.
    pub(crate) fn parse_live(text: &'a str, now_ms: u64) -> Option<Self> {
        let (line, metadata) = match text.split_once('\n') {
            Some((line, metadata)) => (line, Some(metadata)),
            None => (text, None),
        };
        let mut words = line.splitn(3, ' ');
        // These times are not tokens, but have the same format: only decimal digits.
        let seen_ms = parse_token(words.next()?)?;
        let lifetime_ms = parse_token(words.next()?)?;
        let id = words.next().filter(|id| !id.is_empty())?;
        (now_ms.abs_diff(seen_ms) < lifetime_ms).then_some(Self { seen_ms, id, metadata })
    }

    /// Parses the rank field of this entry's slot. A rank with another time or id is left from an earlier entry, and is ignored.
    pub(crate) fn rank(&self, field: Option<&str>) -> Rank {
        let Some(field) = field else { return Rank::DEFAULT };
        let own_suffix = format!(" {} {}", self.seen_ms, self.id);
        field.strip_suffix(&own_suffix).and_then(Rank::parse).unwrap_or(Rank::DEFAULT)
    }
}

/// The fields of each slot: its entry and its rank.
pub(crate) fn slot_fields() -> impl Iterator<Item = [String; 2]> {
    (0..STANDBY_SLOTS).map(|slot| [format!("standby:{slot}"), format!("standby:{slot}:rank")])
}
