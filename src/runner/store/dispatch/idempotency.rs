//! The keys and the window that `idempotency.lua` takes.
//!
//! A *fingerprint* is the digest of a task's idempotency key. It names two keys in Redis: the task's own, and the one that
//! formats 4 and 5 stored, which is only read. The *window* is for how long a key is kept.

use crate::base::millis;
use crate::runner::model::Fingerprint;
use crate::runner::store::QueueKeys;

impl QueueKeys {
    /// Both idempotency keys of each task, and their window in ms. Either all tasks have a fingerprint, or none does.
    pub(in crate::runner::store) fn idempotency_keys(
        &self,
        fingerprints: impl IntoIterator<Item = Option<Fingerprint>>,
    ) -> (Vec<String>, u64) {
        let mut fingerprints = fingerprints.into_iter().flatten().peekable();
        let window = fingerprints.peek().map_or(0, |fingerprint| millis(fingerprint.window));

        let names = fingerprints.flat_map(|fingerprint| fingerprint.names());
        let keys = names.map(|name| self.idempotency_key(&name)).collect();
        (keys, window)
    }
}
