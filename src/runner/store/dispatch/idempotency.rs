//! The keys and the window that `idempotency.lua` takes, and deleting the copies that it leaves.
//!
//! A *fingerprint* is the digest of a task's idempotency key. It names three keys in Redis: the task's own, the one that
//! formats 4 and 5 stored, which is only read, and a *copy* that a server cannot evict. The *window* is for how long a key counts.

use std::ops::Range;
use std::time::SystemTime;

use redis::{Cmd, cmd};

use super::DispatchStore;
use crate::base::{Instant, millis, unix_ms};
use crate::runner::error::Error;
use crate::runner::model::Fingerprint;
use crate::runner::store::script::FenceCheck;
use crate::runner::store::{ChoreError, ChoreFence, QueueKeys, Script, script};

const RELEASE_COPIES: Script = script!("dispatch/release_copies");

/// How many copies one script releases.
const MAX_COPIES: usize = 500;

#[derive(Clone, Copy, PartialEq)]
enum Copies {
    Ended,
    All,
}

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
        let Some(eval) = self.release_first(Copies::Ended, |keys| fence.eval(RELEASE_COPIES, keys))? else {
            return Ok(false);
        };
        let (ends, action) = (self.session.keys.idempotency_ends(), self.releasing());
        let released: usize = fence.query(&mut self.session, &ends, &eval, || action.clone())?;
        Ok(released == MAX_COPIES)
    }

    /// Lets a producer delete its share of the ended copies, since a Go leader deletes none. `written` are the positions of
    /// the copies that it has just added, among all that it has.
    pub(crate) fn keep_pace_with(&mut self, written: Range<usize>) -> Result<(), Error> {
        let batches_after = |count: usize| count.div_ceil(MAX_COPIES / 2);
        let batches = batches_after(written.end) - batches_after(written.start);
        // The caller's dispatch has succeeded, and should not wait long for this.
        let end = Instant::now() + self.session.call_limit() / 4;
        let store = self.session.store;
        self.session
            .connection
            .until(end, |connection| store.session(connection).dispatch().release(Copies::Ended, batches))
    }

    /// Lets all copies expire with their window, since no leader will delete them.
    pub(in crate::runner::store) fn let_copies_expire(&mut self) -> Result<(), Error> {
        self.release(Copies::All, usize::MAX)
    }

    fn release(&mut self, which: Copies, most_batches: usize) -> Result<(), Error> {
        for _ in 0..most_batches {
            let unfenced = |keys: &[&str]| RELEASE_COPIES.eval_behind(FenceCheck::None, keys);
            let Some(eval) = self.release_first(which, unfenced)? else { break };
            let released = self.session.query::<usize>(&self.session.keys.idempotency_ends(), &eval);
            if released.map_err(|error| Error::call(self.releasing(), error))? < MAX_COPIES {
                break;
            }
        }
        Ok(())
    }

    /// The call that releases the copies which end first. `None` if there is none.
    fn release_first(
        &mut self,
        which: Copies,
        eval_on: impl Fn(&[&str]) -> Cmd,
    ) -> Result<Option<Cmd>, Error> {
        let keys = self.session.keys;
        let (ends, releases_all) = (keys.idempotency_ends(), which == Copies::All);
        // The script checks them by the server's clock.
        let until = if releases_all { u64::MAX } else { unix_ms(SystemTime::now()) };
        let range = cmd("ZRANGE").arg(&ends).arg((0, until, "BYSCORE", "LIMIT", 0, MAX_COPIES)).take();
        let first = self.session.query(&ends, &range);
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
