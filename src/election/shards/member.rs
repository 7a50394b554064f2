//! What an instance publishes in the membership record, and its encoding.

use base32::Alphabet::{self, Rfc4648};

use crate::election::store::membership::{MemberEntry, Texts};

/// The capacity of an instance without `max_per_instance`.
pub(super) const UNLIMITED: u32 = u32::MAX;

const FAILING: &str = "failing";
const METADATA: &str = "metadata=";
const BASE32: Alphabet = Rfc4648 { padding: false };

// The flags that say what a member does with a shard.
const HELD_ELIGIBLE: u8 = b'h';
const HELD_INELIGIBLE: u8 = b'r';
const UNHELD_ELIGIBLE: u8 = b'.';
const UNHELD_INELIGIBLE: u8 = b'x';

/// An instance of the group, as its entry in the membership record describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member<'a> {
    pub(super) id: &'a str,
    /// How many shards it may hold. Zero while it is drained.
    pub(super) capacity: u32,
    /// Whether it has been healthy for long enough to take shards from others.
    pub(super) is_settled: bool,
    /// Whether its work keeps failing on shards that run well elsewhere.
    pub(super) is_failing: bool,
    pub(super) metadata: Option<String>,
    /// Sorted by name.
    pub(super) shards: Vec<KnownShard<'a>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KnownShard<'a> {
    pub(super) name: &'a str,
    pub(super) is_held: bool,
    /// Whether the member may take or keep it.
    pub(super) is_eligible: bool,
}

impl<'a> Member<'a> {
    /// Whether the work runs well on this member: it holds shards, and at least as many as it avoids. A member avoids
    /// the shards that have just failed on it.
    ///
    /// An instance blames itself for failures only while another member is working.
    pub(super) fn is_working(&self) -> bool {
        let held = self.shards.iter().filter(|shard| shard.is_held).count();
        let avoided = self.shards.iter().filter(|shard| !shard.is_held && !shard.is_eligible).count();
        held > 0 && held >= avoided
    }

    /// The two texts of this member's entry. The first has the shard names, one per line. The second is the state:
    /// `CAPACITY SETTLED FLAGS [failing] [metadata=BASE32]`, with one flag per name.
    pub(super) fn encode(&self) -> [String; 2] {
        let names: Vec<_> = self.shards.iter().map(|shard| shard.name).collect();
        let mut state = format!("{} {} ", self.capacity, u8::from(self.is_settled));
        let flags = self.shards.iter().map(|shard| match (shard.is_held, shard.is_eligible) {
            (true, true) => HELD_ELIGIBLE,
            (true, false) => HELD_INELIGIBLE,
            (false, true) => UNHELD_ELIGIBLE,
            (false, false) => UNHELD_INELIGIBLE,
        });
        state.extend(flags.map(char::from));
        if self.is_failing {
            state.extend([" ", FAILING]);
        }
        if let Some(metadata) = &self.metadata {
            state.extend([" ", METADATA, &base32::encode(BASE32, metadata.as_bytes())]);
        }
        // The final newline keeps the text from being empty, which the store would take for an omitted one.
        [names.join("\n") + "\n", state]
    }

    /// Reads a member from the texts that [`encode`](Self::encode) wrote. `None` if a text is missing or malformed.
    /// Unknown words in the state are ignored, so that it can be extended.
    pub(super) fn decode(entry: &'a MemberEntry, texts: &'a Texts) -> Option<Self> {
        let [names_digest, state_digest] = &entry.digests;
        // The state is `CAPACITY SETTLED FLAGS [failing] [metadata=BASE32]`.
        let mut words = texts.get(state_digest)?.split(' ');
        let capacity = words.next()?.parse().ok()?;
        let is_settled = words.next()? == "1";
        let flags = words.next()?;
        let is_failing = words.clone().any(|word| word == FAILING);
        let metadata = words.find_map(decode_metadata);

        let shards = texts.get(names_digest)?.lines().zip(flags.bytes()).map(|(name, flag)| KnownShard {
            name,
            is_held: matches!(flag, HELD_ELIGIBLE | HELD_INELIGIBLE),
            is_eligible: matches!(flag, HELD_ELIGIBLE | UNHELD_ELIGIBLE),
        });
        let shards: Vec<_> = shards.collect();
        if shards.len() != flags.len() {
            return None;
        }
        Some(Self { id: &entry.id, capacity, is_settled, is_failing, metadata, shards })
    }
}

/// Decodes `metadata=BASE32`. `None` for any other word.
fn decode_metadata(word: &str) -> Option<String> {
    let bytes = base32::decode(BASE32, word.strip_prefix(METADATA)?)?;
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_with_more_flags_than_names_is_unreadable() {
        let entry = MemberEntry { id: "id".into(), digests: ["names".into(), "state".into()] };
        // The state has the capacity, whether the member is settled, and two flags.
        let texts =
            |names: &str| Texts::from([("names".into(), names.into()), ("state".into(), "9 1 h.".into())]);
        assert!(Member::decode(&entry, &texts("a\nb\n")).is_some());
        assert_eq!(Member::decode(&entry, &texts("a\n")), None);
    }
}
