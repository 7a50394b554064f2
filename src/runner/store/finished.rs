//! The tasks that a queue keeps after they have finished. They are records as in `workflow/records.lua`, in keys of their own.
//!
//! A record is named after its task's id. It is `<state> <Unix ms> <attempts>`, then ` <ms since its start> <host>` if a run has
//! ended the task, a newline, and the start of the task's message or of its member among the delayed tasks.

use std::collections::HashMap;

use serde_json::value::RawValue;

use super::reply::{bytes, lossy, malformed};
use super::workflow::records::READ;
use super::{BoundedConnection, QueueKeys, QueueStore, Session};
use crate::base::{from_unix_ms, millis};
use crate::runner::error::Error;
use crate::runner::model::{Entry, FinalState, FinishedTask, dispatched_at};

/// `keep.lua` has the same number.
const KEPT_BYTES: usize = 8192;
const YEAR_MS: u64 = 365 * 86_400_000;

impl QueueKeys {
    /// The hash of the finished tasks, and the sorted set of when they expire. They are in the stream's slot.
    pub(super) fn finished(&self) -> [String; 2] {
        ["finished", "finished-expiries"].map(|name| self.beside_stream(name))
    }
}

/// The tasks that a queue keeps after they have finished.
pub(crate) struct FinishedStore<'a> {
    pub(super) session: Session<'a>,
}

impl FinishedStore<'_> {
    pub(crate) fn read(&mut self, id: &str) -> Result<Option<FinishedTask>, Error> {
        let [hash, expiries] = &self.session.keys.finished();
        self.session
            .send(hash, READ.eval(&[hash, expiries]).arg(id))
            .and_then(|reply| {
                bytes(reply).map(|it| parse_record(id, &lossy(&it)).ok_or_else(malformed)).transpose()
            })
            .map_err(|error| Error::call(format!("look up task {id:?} in {hash:?}"), error))
    }
}

impl QueueStore {
    /// For scripts: the ms for which finished tasks are kept, a space, and any limit on their number. Empty if none are.
    pub(super) fn finished_retention(&self) -> String {
        let Some(retention) = self.options.finished else { return String::new() };
        let count = retention.max_count.map(|count| count.min(u32::MAX.into()).to_string());
        format!(
            "{} {}",
            retention.max_age.map_or(YEAR_MS, millis).clamp(1, YEAR_MS),
            count.unwrap_or_default()
        )
    }
}

/// As much of an entry's message as a record has.
pub(super) fn kept_message(entry: &Entry) -> &[u8] {
    let message = entry.message().unwrap_or_default();
    &message[..message.len().min(KEPT_BYTES)]
}

fn parse_record(id: &str, record: &str) -> Option<FinishedTask> {
    let (head, message) = record.split_once('\n')?;
    let mut words = head.splitn(5, ' ');
    let (state, ms) = (FinalState::parse(words.next()?)?, words.next()?.parse().ok()?);
    let parse = |json: &str| serde_json::from_str::<HashMap<String, Box<RawValue>>>(json).ok();
    let before_payload = || parse(&format!("{}}}", message.split_once(r#","payload":"#)?.0));
    let fields = parse(message).or_else(before_payload).unwrap_or_default();
    Some(FinishedTask {
        state,
        task: fields
            .get("task_name")
            .or(fields.get("task"))
            .and_then(|it| serde_json::from_str(it.get()).ok()),
        payload: fields.get("payload").map(|payload| payload.get().to_owned()),
        attempts: words.next()?.parse().unwrap_or(u32::MAX),
        dispatched_at: dispatched_at(id),
        finished_at: from_unix_ms(ms)?,
        started_at: words.next().and_then(|age| from_unix_ms(ms.checked_sub(age.parse().ok()?)?)),
        host: words.next().map(str::to_owned),
    })
}
