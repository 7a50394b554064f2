//! Idempotency keys, which make a dispatch safe to repeat.

use std::time::Duration;

use base32::Alphabet;
use sha1::{Digest, Sha1};

use crate::runner::error::Error;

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
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fingerprint {
    pub(crate) digest: [u8; 16],
    pub(crate) window: Duration,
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
        let hash = Sha1::new().chain_update(head).chain_update(payload.unwrap_or_default()).finalize();
        Fingerprint { digest: std::array::from_fn(|index| hash[index]), window: self.window }
    }
}

impl Fingerprint {
    pub(crate) fn name(&self) -> String {
        base32::encode(Alphabet::Rfc4648 { padding: false }, &self.digest)
    }
}
