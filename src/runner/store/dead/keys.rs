//! The coalescing keys that have dead letters, and forgetting them. `coalesce/dead_keys.lua` has what is remembered.
//!
//! A letter is *superseded* if a newer task with the same coalescing key has succeeded, and a requeue skips it. To tell
//! that, the sorted set `dead_keys` has a member `letter <id> ...` for each letter with such a key, in lexical order.
//!
//! On a cluster, the letters are in another slot. A letter's id is never used again, so the steps need not be atomic.

use redis::cmd;

use super::DeadLetterStore;
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::Entry;
use crate::runner::store::script::FenceCheck;
use crate::runner::store::{ChoreError, ChoreFence, MAX_IDS, Script, is_denied, script};

const FIND_MISSING: Script = script!("dead/find_missing");
const SUPERSEDED: Script = script!("dead/superseded");
const FORGET_LETTERS: Script = script!("dead/forget_letters");

impl DeadLetterStore<'_> {
    /// The ids of the letters that a requeue would skip. Empty if the user may not read which those are.
    pub(super) fn superseded_among(&mut self, letters: &[Entry]) -> Result<Vec<String>, Error> {
        if letters.is_empty() {
            return Ok(Vec::new());
        }
        let key = self.session.keys.dead_keys();
        let ids = Vec::from_iter(letters.iter().map(|letter| &*letter.id));
        match self.session.query(&key, &SUPERSEDED.eval_with(&[&key], &ids)) {
            Err(error) if is_denied(&error) => Ok(Vec::new()),
            reply => reply.map_err(|error| Error::call(format!("read {key:?}"), error)),
        }
    }

    /// Forgets the coalescing keys of these letters, which were deleted.
    pub(super) fn forget_letters(&mut self, ids: &[String]) -> Result<(), CallError> {
        let keys = self.session.keys;
        let dead_keys = &keys.dead_keys();
        // Most queues have none, and a cluster refuses a script with a missing key while its slot migrates.
        let has_keys = self.session.query(dead_keys, cmd("EXISTS").arg(dead_keys))?;
        if has_keys {
            // The leader runs the same script behind its fence. A client is no leader, so it asks for no check.
            let mut eval = FORGET_LETTERS.eval_behind(FenceCheck::None, &[&keys.stream, dead_keys]);
            self.session.send(&keys.stream, eval.arg(ids))?;
        }
        Ok(())
    }

    /// Forgets the coalescing keys of all letters that no longer exist.
    pub(in crate::runner::store) fn forget_missing_letters(&mut self) -> Result<(), CallError> {
        let mut cursor = Some(Vec::new());
        while cursor.is_some() {
            let missing = self.next_missing_letters(&mut cursor)?;
            self.forget_letters(&missing)?;
        }
        Ok(())
    }

    /// Checks the next remembered letters, and returns the ids of those that no longer exist. The cursor is the last id:
    /// empty at first, and `None` at the end or after an error.
    fn next_missing_letters(&mut self, cursor: &mut Option<Vec<u8>>) -> Result<Vec<String>, CallError> {
        let Some(last) = cursor.take() else { return Ok(Vec::new()) };
        let keys = self.session.keys;
        let dead_keys = keys.dead_keys();

        // The members are `letter <id> ...`, and `~` sorts after all that can follow. So the range starts behind the member
        // of the letter `last`, and ends behind the last member that begins with `letter`.
        let mut range = cmd("ZRANGE");
        range.arg(&dead_keys).arg([b"(letter ", &last[..], b" ~"].concat()).arg("(letter ~");
        range.arg("BYLEX").arg("LIMIT").arg(0).arg(MAX_IDS);
        let members: Vec<String> = self.session.query(&dead_keys, &range)?;
        let ids = Vec::from_iter(members.iter().filter_map(|member| member.split(' ').nth(1)));
        if ids.is_empty() {
            return Ok(Vec::new());
        }

        // The script stops early if the letters are large, so it says how far it has got.
        let find = FIND_MISSING.eval_with(&[&keys.dead_letters], &ids);
        let (last_checked, missing) = self.session.query(&keys.dead_letters, &find)?;
        *cursor = Some(last_checked);
        Ok(missing)
    }

    /// Does one step of forgetting the letters that the retention or another program has deleted. Returns how many.
    /// `cursor` is that of [`next_missing_letters`](Self::next_missing_letters).
    pub(in crate::runner::store) fn sweep_keys(
        &mut self,
        fence: &ChoreFence<'_>,
        cursor: &mut Option<Vec<u8>>,
    ) -> Result<u64, ChoreError> {
        let keys = self.session.keys;
        let dead_keys = &keys.dead_keys();
        let action = || format!("clean up {dead_keys:?}");

        let missing = self.next_missing_letters(cursor).map_err(|error| Error::call(action(), error))?;
        if !missing.is_empty() {
            let mut eval = fence.eval(FORGET_LETTERS, &[&keys.stream, dead_keys]);
            fence.send(&mut self.session, &keys.stream, eval.arg(&missing), action)?;
        }
        Ok(missing.len() as u64)
    }
}
