//! Idempotency keys, which make a dispatch safe to repeat.
//!
//! The digest in the name of a `sent` key covers the task's name and the idempotency key. In a bulk dispatch it also covers
//! the payload, with the fields of each object sorted.

use std::collections::BTreeMap;
use std::time::Duration;

use base32::Alphabet;
use serde_json::json;
use serde_json::value::RawValue;
use sha1::{Digest, Sha1};

use crate::runner::error::Error;

/// Only a `RawValue` can be nested more deeply. The rest of it is compared as text.
const MAX_DEPTH: u32 = 128;
const MAX_KEY_BYTES: usize = 255;
const SHORTEST_WINDOW: Duration = Duration::from_secs(1);
const LONGEST_WINDOW: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The user's key, and for how long it is remembered.
#[derive(Clone, Debug)]
pub(crate) struct IdempotencyKey {
    pub(crate) text: String,
    pub(crate) window: Duration,
}

/// What identifies one task and its repeats within a queue.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Fingerprint {
    pub(crate) digest: [u8; 16],
    /// The same without sorting the payload's objects, as formats 4 and 5 stored it. It is only looked up.
    text_digest: [u8; 16],
    pub(crate) window: Duration,
    /// Whether the server may evict a key that has an expiry.
    pub(crate) needs_copy: bool,
}

impl IdempotencyKey {
    pub(crate) fn check(&self, task: &str) -> Result<(), Error> {
        let problem = match (self.text.len(), self.window) {
            (0, _) => "is empty; use a text that names the event, such as an order's id".to_owned(),
            (bytes, _) if bytes > MAX_KEY_BYTES => {
                format!("has {bytes} bytes; the limit is {MAX_KEY_BYTES}, so use an id or a hash")
            }
            (_, window) if !(SHORTEST_WINDOW..=LONGEST_WINDOW).contains(&window) => {
                format!("has the window {window:?}; it must be from 1s to a year")
            }
            _ => return Ok(()),
        };
        Err(Error::options(format!("the idempotency key of task {task:?} {problem}")))
    }

    /// In a bulk dispatch, the `payload` tells the tasks apart. Their positions could differ in a repeat.
    pub(crate) fn fingerprint(&self, task: &str, payload: Option<&str>) -> Fingerprint {
        let head = format!("{task}\n{}\n{}", self.text.len(), self.text);
        let digest = |payload: &str| {
            let hash = Sha1::new().chain_update(&head).chain_update(payload).finalize();
            std::array::from_fn(|index| hash[index])
        };
        let text = payload.unwrap_or_default();
        Fingerprint {
            digest: digest(&sort_objects(text, MAX_DEPTH)),
            text_digest: digest(text),
            window: self.window,
            needs_copy: false,
        }
    }
}

impl Fingerprint {
    /// The names of both digests, which are often equal.
    pub(crate) fn names(&self) -> [String; 2] {
        [self.digest, self.text_digest]
            .map(|digest| base32::encode(Alphabet::Rfc4648 { padding: false }, &digest))
    }
}

/// Sorts the members of each object by name. All else keeps its text, since parsing would round long numbers.
fn sort_objects(json: &str, depth: u32) -> String {
    let inner = |value: &RawValue| sort_objects(value.get(), depth - 1);
    let sorted = match json.bytes().next().filter(|_| depth > 0 && json.contains('{')) {
        Some(b'[') => serde_json::from_str::<Vec<&RawValue>>(json)
            .ok()
            .map(|items| format!("[{}]", Vec::from_iter(items.into_iter().map(inner)).join(","))),
        Some(b'{') => serde_json::from_str::<BTreeMap<String, &RawValue>>(json).ok().map(|members| {
            let members =
                members.into_iter().map(|(name, value)| format!("{}:{}", json!(name), inner(value)));
            format!("{{{}}}", Vec::from_iter(members).join(","))
        }),
        _ => None,
    };
    // An object that has a name twice would lose a member, and could then equal a different one.
    sorted.filter(|sorted| sorted.len() == json.len()).unwrap_or_else(|| json.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorting_changes_only_the_order_of_members() {
        let sorted = sort_objects(r#"[2,{"b\n":{"y":1e999,"x":"{"},"a":[2,1]}]"#, MAX_DEPTH);
        assert_eq!(sorted, r#"[2,{"a":[2,1],"b\n":{"x":"{","y":1e999}}]"#);
        let deep = format!("{}{{}}{}", "[".repeat(9999), "]".repeat(9999));
        for unchanged in ["", r#"{"a":1,"a":2}"#, &deep] {
            assert_eq!(sort_objects(unchanged, MAX_DEPTH), unchanged);
        }
    }
}
