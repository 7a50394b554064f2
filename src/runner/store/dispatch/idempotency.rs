//! The keys and the window that `idempotency.lua` takes, and deleting the copies that it leaves.
//!
//! A *fingerprint* is the digest of a task's idempotency key. It names three keys in Redis: the task's own, the one that
//! formats 4 and 5 stored, which is only read, and a *copy* that a server cannot evict. The *window* is for how long a key counts.

use redis::{Cmd, cmd};

use super::DispatchStore;
use crate::base::millis;
use crate::runner::error::Error;
use crate::runner::model::Fingerprint;
use crate::runner::store::script::FenceCheck;
use crate::runner::store::{ChoreError, ChoreFence, QueueKeys, Script, script};

const RELEASE_COPIES: Script = script!("dispatch/release_copies");

/// How many copies one script releases.
const MAX_COPIES: usize = 500;

impl QueueKeys {
    /// The idempotency keys of these tasks, and their window in ms. Either all tasks have a fingerprint, or none does.
    pub(in crate::runner::store) fn idempotency_keys(
        &self,
        fingerprints: impl IntoIterator<Item = Option<Fingerprint>>,
    ) -> (Vec<String>, u64) {
        let mut fingerprints = fingerprints.into_iter().flatten().peekable();
        let Some(first) = fingerprints.peek().copied() else { return (Vec::new(), 0) };

        let keys_of = |fingerprint: Fingerprint| {
            let [own, unsorted] = fingerprint.names();
            [self.idempotency_key(&own), self.idempotency_key(&unsorted), self.idempotency_copy(&own)]
        };
        let ends = first.needs_copy.then(|| self.idempotency_ends());
        (fingerprints.flat_map(keys_of).chain(ends).collect(), millis(first.window))
    }
}

impl DispatchStore<'_> {
    /// Deletes some copies whose window has ended. Returns whether there may be more.
    pub(crate) fn delete_ended_copies(&mut self, fence: &ChoreFence<'_>) -> Result<bool, ChoreError> {
        let releases_all = false;
        let Some(eval) = self.release_first(releases_all, |keys| fence.eval(RELEASE_COPIES, keys))? else {
            return Ok(false);
        };
        let (ends, action) = (self.session.keys.idempotency_ends(), self.releasing());
        let released: usize = fence.query(&mut self.session, &ends, &eval, || action.clone())?;
        Ok(released == MAX_COPIES)
    }

    /// Lets all copies expire with their window, since no leader will delete them.
    pub(in crate::runner::store) fn let_copies_expire(&mut self) -> Result<(), Error> {
        let (ends, releases_all) = (self.session.keys.idempotency_ends(), true);
        let unfenced = |keys: &[&str]| RELEASE_COPIES.eval_behind(FenceCheck::None, keys);
        while let Some(eval) = self.release_first(releases_all, unfenced)? {
            let released: usize =
                self.session.query(&ends, &eval).map_err(|error| Error::call(self.releasing(), error))?;
            if released < MAX_COPIES {
                break;
            }
        }
        Ok(())
    }

    /// The call that releases the copies which end first. `None` if there is none.
    fn release_first(
        &mut self,
        releases_all: bool,
        eval_on: impl Fn(&[&str]) -> Cmd,
    ) -> Result<Option<Cmd>, Error> {
        let keys = self.session.keys;
        let ends = keys.idempotency_ends();
        let first = self.session.query(&ends, cmd("ZRANGE").arg(&ends).arg(0).arg(MAX_COPIES - 1));
        let digests: Vec<String> = first.map_err(|error| Error::call(self.releasing(), error))?;
        if digests.is_empty() {
            return Ok(None);
        }

        let copies = Vec::from_iter(digests.iter().map(|digest| keys.idempotency_copy(digest)));
        let mut eval = eval_on(&Vec::from_iter([&ends].into_iter().chain(&copies).map(String::as_str)));
        eval.arg(releases_all).arg(digests);
        Ok(Some(eval))
    }

    fn releasing(&self) -> String {
        format!("clean up the idempotency keys of queue {:?}", self.session.store.name)
    }
}
