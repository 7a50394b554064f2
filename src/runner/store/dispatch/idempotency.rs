//! The keys and arguments of a script that includes `idempotency.lua`.

use redis::Cmd;

use crate::runner::model::{Fingerprint, millis};
use crate::runner::store::QueueKeys;

impl QueueKeys {
    /// Completes the command that `eval` makes of the given keys and its own. Either all of its tasks have a fingerprint, or
    /// none does.
    pub(in crate::runner::store) fn eval_idempotent(
        &self,
        fingerprints: impl IntoIterator<Item = Option<Fingerprint>>,
        own: &[&str],
        eval: impl FnOnce(&[&str]) -> Cmd,
    ) -> Cmd {
        let fingerprints = Vec::from_iter(fingerprints.into_iter().flatten());
        let keys = Vec::from_iter(fingerprints.iter().map(|it| self.idempotency_key(it)));
        let window = fingerprints.first().map_or(0, |it| millis(it.window));
        let all = Vec::from_iter(keys.iter().map(String::as_str).chain(own.iter().copied()));
        eval(&all).arg(keys.len()).arg(window).take()
    }
}
