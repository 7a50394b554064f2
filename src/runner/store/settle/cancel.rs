//! Cancelling a task by its id, wherever it is.

use std::collections::BTreeSet;
use std::time::Duration;

use redis::{Value, cmd};

use crate::base::{log, millis};
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{Cancellation, DelayedMessage, queue_of_batch};
use crate::runner::store::reply::{bytes, malformed, parse_id};
use crate::runner::store::{BoundedConnection, DelayedSet, QueueStore, Script, Session, script};

const CANCEL: Script = script!("settle/cancel");

/// How long the id of a cancelled task or batch is kept for the instances, unless it ends sooner.
const KEPT_FOR: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// How many members and about how many bytes one call of ZSCAN looks at.
const SCANNED_AT_ONCE: usize = 5000;
const SCANNED_BYTES: usize = 4 << 20;

/// The cancelled tasks and batches of a queue.
pub(crate) struct CancellationStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl CancellationStore<'_> {
    pub(crate) fn cancel(&mut self, id: &str) -> Result<Cancellation, Error> {
        if !is_id(id) {
            return Ok(Cancellation::NotFound);
        }
        let store = self.session.registry().with_registered_options()?;
        let outcome = self
            .session
            .for_queue(&store)
            .cancellations()
            .find_and_cancel(id)
            .map_err(|error| Error::call(format!("cancel the task {id}"), error))?;
        if outcome == Cancellation::Removed
            && let Err(error) = self.session.for_queue(&store).endings().clean_up_for_client()
        {
            log::warn!("{error}");
        }
        Ok(outcome)
    }

    fn find_and_cancel(&mut self, id: &str) -> Result<Cancellation, CallError> {
        let keys = self.session.keys;
        // First, because a delayed task goes from here to the queue. Its id is never that of an entry.
        for key in DelayedSet::ALL.map(|set| keys.delayed_set(set)).iter().filter(|_| parse_id(id).is_none())
        {
            if self.cancel_by_id(key, id)? {
                return Ok(Cancellation::Removed);
            }
        }
        let mut cursor = String::new();
        loop {
            let mut eval = self.session.store.eval_ending(CANCEL, &[]);
            eval.arg(id).arg(keys.cancel_channel()).arg(millis(KEPT_FOR)).arg(&cursor);
            cursor = self.session.query(&keys.stream, &eval)?;
            match &*cursor {
                "removed" => return Ok(Cancellation::Removed),
                "requested" => return Ok(Cancellation::Requested),
                "none" => return Ok(Cancellation::NotFound),
                more if more.contains(' ') => {}
                _ => return Err(malformed()),
            }
        }
    }

    /// Cancels a delayed task by its entry. Returns whether it was there.
    pub(crate) fn cancel_entry(&mut self, entry: &str) -> Result<bool, Error> {
        let store = self.session.registry().with_registered_options()?;
        let mut cancel = || {
            for key in DelayedSet::ALL.map(|set| self.session.keys.delayed_set(set)) {
                if self.session.for_queue(&store).endings().cancel_member(&key, entry.as_bytes())? {
                    return Ok(true);
                }
            }
            // The entry that a repeat has returned can differ from the first one in all but its id.
            match DelayedMessage::parse(entry.as_bytes()).ok().filter(|it| it.idempotency_key.is_some()) {
                Some(task) if is_id(&task.id) => self
                    .session
                    .for_queue(&store)
                    .cancellations()
                    .cancel_by_id(&store.keys.own_delayed(), &task.id),
                _ => Ok(false),
            }
        };
        let was_there = cancel().map_err(|error| Error::call("cancel a delayed task", error))?;
        if was_there
            && store.is_awaited(entry.as_bytes())
            && let Err(error) = self.session.for_queue(&store).endings().clean_up_for_client()
        {
            log::warn!("{error}");
        }
        Ok(was_there)
    }

    /// Searches a set of delayed tasks. Returns whether the task was there.
    fn cancel_by_id(&mut self, set: &str, id: &str) -> Result<bool, CallError> {
        match scan_for(self.session.connection, set, &format!(r#"{{"id":"{id}"*"#), 1)?.pop() {
            Some(member) if !self.session.store.is_for_other_queue(&member) => {
                self.session.endings().cancel_member(set, &member)
            }
            _ => Ok(false),
        }
    }
}

/// Whether a task can have this id. It then has no character that is special in a pattern.
fn is_id(id: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    (1..=100).contains(&id.len()) && id.bytes().all(is_plain) && queue_of_batch(id).is_none()
}

/// Scans a sorted set until at least `enough` members match.
pub(crate) fn scan_for(
    connection: &mut BoundedConnection,
    key: &str,
    pattern: &str,
    enough: usize,
) -> Result<Vec<Vec<u8>>, CallError> {
    // The server copies each member before it matches it, so a sample tells how many it can take.
    let (_, sample): (String, Vec<Value>) =
        connection.query(key, cmd("ZSCAN").arg(key).arg(0).arg("COUNT").arg(8))?;
    let largest = sample.into_iter().filter_map(bytes).map(|member| member.len()).max().unwrap_or(0);
    let count = (SCANNED_BYTES / largest.max(1)).clamp(1, SCANNED_AT_ONCE);
    let (mut cursor, mut found) = ("0".to_owned(), BTreeSet::new());
    loop {
        let mut scan = cmd("ZSCAN");
        scan.arg(key).arg(&cursor).arg("MATCH").arg(pattern).arg("COUNT").arg(count);
        let with_scores: Vec<Value>;
        (cursor, with_scores) = connection.query(key, &scan)?;
        found.extend(with_scores.into_iter().step_by(2).filter_map(bytes));
        if cursor == "0" || found.len() >= enough {
            return Ok(Vec::from_iter(found));
        }
    }
}
