//! Failing tasks that wait for an instance that can read their payload: finding them, and taking them before they are due.
//!
//! An instance that cannot read a payload *refuses* the task, which then waits among the retries to be offered again.

use std::collections::HashSet;
use std::time::Duration;

use redis::Value;

use super::{RetryStore, move_keys};
use crate::base::Instant;
use crate::redis::CallError;
use crate::runner::model::{Entry, LONGEST_OFFER_MS};
use crate::runner::store::reply::lossy;
use crate::runner::store::script::id_seed;
use crate::runner::store::{ClaimedEntry, Script, script};
use crate::runner::text::{COULD_NOT_START, UNREADABLE_PAYLOAD, cause};

const FIND_REFUSED: Script = script!("retries/find_refused");
const TAKE_REFUSED: Script = script!("retries/take_refused");

/// How many failing tasks one call reads, unless they are large.
const STEP: u32 = 500;

/// A search remembers unreadable tasks for a millisecond per this many bytes, which limits the traffic of trying them again.
const BYTES_PER_MS: u64 = 4;

/// A task as the set of retries stores it.
pub(crate) struct StoredRetry(Vec<u8>);

/// The state of a search for refused tasks.
#[derive(Default)]
pub(crate) struct RefusedCursor {
    /// Where it goes on in the set of retries.
    rank: u64,
    /// The digests of the messages that this instance cannot read. A collision only leaves a task to the ordinary offers.
    unreadable: HashSet<u32>,
    /// The total size of their tasks.
    unreadable_bytes: u64,
    /// When it last forgot them.
    forgot_at: Option<Instant>,
}

impl RefusedCursor {
    /// Forgets the unreadable messages after a while, since reading one may depend on state that the program loads later.
    fn forget_if_due(&mut self, now: Instant) {
        let pause = Duration::from_millis((self.unreadable_bytes / BYTES_PER_MS).min(LONGEST_OFFER_MS));
        if self.forgot_at.is_none_or(|forgot_at| now >= forgot_at + pause) {
            *self = Self { rank: self.rank, forgot_at: Some(now), ..Self::default() };
        }
    }
}

impl RetryStore<'_> {
    /// Searches the next part of the set of retries, and returns the refused tasks that `can_read` accepts, without removing
    /// them. It skips the others for a while. It advances `cursor`, which wraps around to the start.
    pub(crate) fn find_refused(
        &mut self,
        cursor: &mut RefusedCursor,
        can_read: impl Fn(&Entry) -> bool,
    ) -> Result<Vec<StoredRetry>, CallError> {
        // The next rank, each candidate's digest, and for each wanted one its digest, member, error and entry.
        type StepReply = (u64, Vec<u32>, Vec<(u32, Vec<u8>, Vec<u8>, Value)>);
        let key = self.session.keys.retries();
        let mut eval = FIND_REFUSED.eval(&[&key]);
        // The script looks only at tasks that are due within the longest pause between two offers, and keeps those that
        // contain either text. That is a rough filter, which `is_refused` completes.
        eval.arg(cursor.rank).arg(STEP).arg(LONGEST_OFFER_MS).arg(UNREADABLE_PAYLOAD).arg(COULD_NOT_START);
        let (next_rank, mut wanted, _): StepReply = self.session.query(&key, &eval)?;
        cursor.rank = next_rank;

        cursor.forget_if_due(Instant::now());
        wanted.retain(|digest| !cursor.unreadable.contains(digest));
        if wanted.is_empty() {
            return Ok(Vec::new());
        }

        let (_, _, rows): StepReply = self.session.query(&key, eval.arg(wanted))?;
        let mut readable = Vec::new();
        for (digest, member, error, entry) in rows {
            let Some(entry) = Entry::from_value(entry).filter(&can_read) else {
                cursor.unreadable.insert(digest);
                cursor.unreadable_bytes += member.len() as u64;
                continue;
            };
            if is_refused(&entry, &lossy(&error)) {
                readable.push(StoredRetry(member));
            }
        }
        Ok(readable)
    }

    /// Moves these tasks to the stream, except those that have moved meanwhile, and fetches as many entries for a consumer.
    /// Those are the same tasks, unless the stream has a backlog.
    pub(crate) fn take_refused(
        &mut self,
        consumer: &str,
        tasks: &[StoredRetry],
    ) -> Result<Vec<ClaimedEntry>, CallError> {
        let keys = self.session.keys;
        let mut eval = TAKE_REFUSED.eval(&move_keys(keys).each_ref().map(String::as_str));
        eval.arg(id_seed()).arg(&keys.group).arg(consumer);
        for StoredRetry(member) in tasks {
            eval.arg(member);
        }

        // The entries are new, so this is their first delivery, and none has waited for an instance that knows its task.
        let ids: Vec<String> = self.session.query(&keys.stream, &eval)?;
        Ok(ids
            .into_iter()
            .map(|id| ClaimedEntry { id: id.into(), deliveries: 1, has_waited: false })
            .collect())
    }
}

/// Whether a task's last attempt was a refusal.
///
/// A task that was refused earlier may since have postponed itself, or been given up. It must then wait for its time.
fn is_refused(entry: &Entry, error: &str) -> bool {
    let counts = entry.counts();
    let is_refusal = error.starts_with(UNREADABLE_PAYLOAD) || cause(error).starts_with(COULD_NOT_START);
    is_refusal && counts.unreadable_ms > 0 && counts.given_up.is_none()
}
