//! What links a task to its batch and its result, and what its run leaves behind.

use std::fmt;
use std::time::Duration;

use base32::Alphabet;
use serde::Deserialize;

use super::entry::Entry;
use super::message::{DelayedDraft, PreparedTask};

const NONCE_CHARS: usize = 26;
const ID_ALPHABET: Alphabet = Alphabet::Rfc4648Lower { padding: false };

/// How a [task with a result](crate::runner::TaskWithResult) has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Completion<R> {
    /// It returned this value.
    Succeeded(R),
    /// It was given up, with this error from its last attempt.
    Failed(String),
    /// It was cancelled, purged or [replaced](crate::runner::Task::coalesce_by), has
    /// [expired](crate::runner::Dispatch::expires_at), or was delayed and then dropped as a duplicate.
    Cancelled,
}

/// What a task has [reported](crate::runner::Context::report_progress), in units of its choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// How much is done.
    pub done: u64,
    /// How much there is in all, or 0 if that is unknown.
    pub total: u64,
}

/// The state of a [batch](crate::runner::Batch). All counts include the members' follow-ups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BatchInfo {
    /// Its id.
    pub id: String,
    /// The queue of its final task.
    pub queue: String,
    /// How many tasks it has so far. `None` until it is sealed or abandoned.
    pub total: Option<u64>,
    /// How many have succeeded.
    pub succeeded: u64,
    /// How many were given up.
    pub dead: u64,
    /// How many were cancelled, purged or replaced, have expired, or were dropped as duplicate follow-ups.
    pub cancelled: u64,
    /// Whether the batch as a whole was cancelled.
    pub is_cancelled: bool,
    /// Whether it was dropped without being sealed, or its group was forgotten. Then its final task never runs.
    pub is_abandoned: bool,
    /// Whether it is sealed or abandoned, and all its members have ended. Its final task may not have run yet.
    pub is_finished: bool,
    /// The id of its final task, once that is enqueued.
    pub final_task_id: Option<String>,
}

impl Completion<String> {
    /// The JSON is empty if the handler has no result, or middleware has skipped it.
    pub(crate) fn with_json(json: &str) -> Self {
        Self::Succeeded(if json.is_empty() { "null" } else { json }.to_owned())
    }

    /// Reads a record: the outcome, a space, and the value or error.
    pub(crate) fn parse(record: &str) -> Option<Self> {
        match record.split_once(' ')? {
            ("succeeded", json) => Some(Self::with_json(json)),
            ("dead", error) => Some(Self::Failed(error.to_owned())),
            ("cancelled", _) => Some(Self::Cancelled),
            _ => None,
        }
    }
}

impl BatchInfo {
    /// Reads the JSON that `batches.lua` writes.
    pub(crate) fn parse(json: &[u8]) -> Option<Self> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct StoredBatch {
            id: String,
            members: Option<u64>,
            added: u64,
            succeeded: u64,
            dead: u64,
            cancelled: u64,
            is_cancelled: bool,
            is_abandoned: bool,
            is_finished: bool,
            final_task_id: Option<String>,
        }
        let stored: StoredBatch = serde_json::from_slice(json).ok()?;
        let queue = queue_of_batch(&stored.id)?;
        Some(Self {
            id: stored.id,
            queue,
            total: stored.members.map(|members| members.saturating_add(stored.added)),
            succeeded: stored.succeeded,
            dead: stored.dead,
            cancelled: stored.cancelled,
            is_cancelled: stored.is_cancelled,
            is_abandoned: stored.is_abandoned,
            is_finished: stored.is_finished,
            final_task_id: stored.final_task_id,
        })
    }
}

/// A batch's id includes the queue that counts it, so that it can be found from the id alone. Its random part ends in a
/// digest of its group.
pub(crate) fn batch_id(nonce: [u8; 16], group: &str, queue: &str) -> String {
    let [nonce, queue] = [&nonce, queue.as_bytes()].map(|bytes| base32::encode(ID_ALPHABET, bytes));
    format!("batch-{nonce}{:08x}-{queue}", group_digest(group))
}

/// FNV-1a, which is cheap enough to compute for every member.
fn group_digest(group: &str) -> u32 {
    group.bytes().fold(0x811c_9dc5, |digest, byte| (digest ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// Whether another group of the stream has opened this batch. The ids of format 3 do not say.
pub(crate) fn is_batch_of_other_group(id: &str, group: &str) -> bool {
    let digest = id.split('-').nth(1).and_then(|part| u32::from_str_radix(part.get(NONCE_CHARS..)?, 16).ok());
    digest.is_some_and(|digest| digest != group_digest(group))
}

/// `None` if this is not the id of a batch.
pub(crate) fn queue_of_batch(id: &str) -> Option<String> {
    let (_, queue) = id.strip_prefix("batch-")?.split_once('-')?;
    String::from_utf8(base32::decode(ID_ALPHABET, queue)?).ok()
}

/// Says what follows when a task ends: `<ms to keep its result>`, then ` <batch id>` for a member.
///
/// It is stored as the header with the empty name, which users can neither set nor see. So it survives delays, retries
/// and requeues, and comes first in the JSON, where scripts find it without parsing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tag<'a> {
    /// 0 if no result is kept.
    pub(crate) result_ms: u64,
    pub(crate) batch: Option<&'a str>,
}

impl<'a> Tag<'a> {
    pub(crate) const HEADER: &'static str = "";

    pub(crate) fn parse(text: &'a str) -> Self {
        let (ms, batch) = text.split_once(' ').map_or((text, None), |(ms, batch)| (ms, Some(batch)));
        ms.parse().map(|result_ms| Self { result_ms, batch }).unwrap_or_default()
    }

    pub(crate) fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// To another group, a member is an ordinary task.
    pub(crate) fn of_group(self, group: &str) -> Self {
        Self { batch: self.batch.filter(|id| !is_batch_of_other_group(id, group)), ..self }
    }

    /// Applies the worker's own retention, if it has one: a producer may not know that the task has a result.
    pub(crate) fn with_result_ms(self, result_ms: u64) -> Self {
        if result_ms == 0 { self } else { Self { result_ms, ..self } }
    }
}

impl fmt::Display for Tag<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.result_ms, self.batch) {
            (0, None) => Ok(()),
            (ms, None) => write!(f, "{ms}"),
            (ms, Some(batch)) => write!(f, "{ms} {batch}"),
        }
    }
}

impl Entry {
    pub(crate) fn tag(&self) -> Tag<'_> {
        let text = || {
            let rest = self.fields.get(Self::HEADERS_FIELD)?.strip_prefix(br#"{"":""#)?;
            std::str::from_utf8(rest.split(|byte| *byte == b'"').next()?).ok()
        };
        text().map(Tag::parse).unwrap_or_default()
    }

    /// A member's headers for its dead letter, which must not count again if it is requeued.
    pub(crate) fn headers_without_batch(&self) -> Option<Vec<u8>> {
        let (batch, headers) = (self.tag().batch?, self.fields.get(Self::HEADERS_FIELD)?);
        Some(String::from_utf8_lossy(headers).replacen(&format!(" {batch}"), "", 1).into())
    }

    /// The batch whose final task this is.
    pub(crate) fn finished_batch(&self) -> Option<BatchInfo> {
        let batch = BatchInfo::parse(self.fields.get("finished_batch")?)?;
        Some(BatchInfo { final_task_id: Some(self.task_id().to_owned()), ..batch })
    }
}

pub(crate) enum FollowUp {
    Now(PreparedTask),
    After(Duration, DelayedDraft),
}

/// What is written together with a task's acknowledgement.
#[derive(Default)]
pub(crate) struct Effects {
    /// In the order in which the run added them, which decides between those with the same coalescing key.
    pub(crate) follow_ups: Vec<FollowUp>,
    /// The size of all follow-ups.
    pub(crate) follow_up_bytes: usize,
    /// How many plain follow-ups would take the server as long as these.
    pub(crate) follow_up_work: usize,
    /// The task's result as JSON, or its error.
    pub(crate) detail: String,
    /// For how long its worker keeps the result, or 0 to leave that to its producer.
    pub(crate) result_ms: u64,
    /// The run has used its progress or checkpoint, which have to be deleted.
    pub(crate) has_saved: bool,
}

/// How many follow-ups a run had at some point, and how much of the limits they used.
#[derive(Clone, Copy, Default)]
pub(crate) struct FollowUpMark {
    count: usize,
    bytes: usize,
    work: usize,
}

impl Effects {
    /// For a task that did not succeed.
    pub(crate) fn of_failure(result_ms: u64, error: String) -> Self {
        Self { detail: error, result_ms, ..Self::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.follow_up_count() == 0 && self.result_ms == 0 && !self.has_saved
    }

    pub(crate) fn follow_up_count(&self) -> usize {
        self.follow_ups.len()
    }

    /// Whether a follow-up is due now in another queue than this one.
    pub(crate) fn has_follow_up_outside(&self, queue: &str) -> bool {
        self.follow_ups
            .iter()
            .any(|follow_up| matches!(follow_up, FollowUp::Now(task) if *task.queue != *queue))
    }

    pub(crate) fn mark_follow_ups(&self) -> FollowUpMark {
        FollowUpMark { count: self.follow_ups.len(), bytes: self.follow_up_bytes, work: self.follow_up_work }
    }

    /// Discards the follow-ups that were added after the mark.
    pub(crate) fn discard_follow_ups(&mut self, mark: FollowUpMark) {
        self.follow_ups.truncate(mark.count);
        self.follow_up_bytes = mark.bytes;
        self.follow_up_work = mark.work;
    }

    pub(crate) fn size(&self) -> usize {
        self.follow_up_bytes + self.detail.len()
    }
}

/// What a task's runs have saved.
#[derive(Clone, Debug, Default)]
pub(crate) struct SavedRun {
    pub(crate) progress: Option<Progress>,
    /// As JSON.
    pub(crate) checkpoint: Option<String>,
}
