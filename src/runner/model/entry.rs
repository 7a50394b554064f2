//! An entry of a stream, and what its fields say about its task.
//!
//! A *lane* is one key under one rate or concurrency limit, see [`LaneList`]. A limited task needs a *permit* from each
//! of its lanes. With all of them it is *admitted*: it enters the stream, and its field `permit` lists those lanes.
//!
//! An entry has these fields. Only `payload` is required, and Go instances ignore the others.
//!
//! - `payload` is the task message, see `message.rs`.
//! - `headers` is a JSON object of strings. The header with the empty name is reserved, and comes first. Its value is
//!   `<ms to keep the result>`, followed by a space and `<batch id>` for a batch's member.
//! - `finished_batch` is the record of a final task's batch.
//! - `enqueued` is when a follow-up or a final task was enqueued, in Unix ms, if its id has no time.
//! - `due` is a periodic task's scheduled time.
//! - `permit` shows that a task's limits have admitted it. It is valid only if its first line is the entry's own id. A line
//!   `<numbers> <lane>` follows for each limit; see `store/limits.rs`.
//! - `counts` is described in `counts.rs`. It is ignored unless its attempts match those in `retry`.
//! - `retry` is described in `message.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::counts::{Arrival, COUNTS_FIELD, Counts};
use super::fields::{Field, Fields};
use super::lanes::LaneList;
use super::message::{DUE_FIELD, FIELD, RETRY_FIELD, Retried};
use super::time::dispatched_at;
use super::workflow::Tag;
use crate::base::from_unix_ms;

/// An entry of the stream, as it was delivered.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) id: Arc<str>,
    pub(crate) fields: Fields,
    /// How often the entry was delivered, this time included.
    pub(crate) deliveries: u32,
    /// The entry has waited long enough for an instance that knows its task, and can be given up.
    pub(crate) has_waited: bool,
}

impl Entry {
    /// The field with a task's headers, as a JSON object of strings. It follows the message.
    pub(crate) const HEADERS_FIELD: &str = "headers";

    /// Parses the headers. Anybody can write a field that has another form, which is ignored.
    pub(crate) fn headers(&self) -> BTreeMap<String, String> {
        let found = self.fields.get(Self::HEADERS_FIELD);
        let mut headers: BTreeMap<_, _> =
            found.and_then(|value| serde_json::from_slice(value).ok()).unwrap_or_default();
        // The tag is our own header, not the user's.
        headers.remove(Tag::HEADER);
        headers
    }

    /// The task's message, which is not parsed. Its field has the name `payload`.
    pub(crate) fn message(&self) -> Option<&[u8]> {
        self.fields.get(FIELD)
    }

    /// The earlier attempts, if the task has failed and is back in the stream.
    pub(crate) fn retried(&self) -> Option<Retried<'_>> {
        // The server adds this field as the last one.
        Retried::parse(self.fields.values_from(1, RETRY_FIELD).last()?)
    }

    /// Whether its id has the form of ours, with a random ten-digit number after the dash. `XADD *` counts from 0.
    pub(crate) fn has_random_id(&self) -> bool {
        self.id.split_once('-').is_some_and(|(_, number)| number.len() >= 10)
    }

    /// When a periodic task was due, in Unix ms.
    pub(crate) fn due(&self) -> Option<u64> {
        std::str::from_utf8(self.fields.get(DUE_FIELD)?).ok()?.parse().ok()
    }

    /// When a follow-up or a final task was enqueued, in Unix ms.
    pub(crate) fn enqueued_ms(&self) -> Option<u64> {
        std::str::from_utf8(self.fields.get("enqueued")?).ok()?.parse().ok()
    }

    /// The id that the task got when it was added to the queue.
    pub(crate) fn task_id(&self) -> &str {
        self.retried().map_or(&*self.id, |retried| retried.first_id)
    }

    /// How many attempts the task has had before this entry.
    pub(crate) fn earlier_attempts(&self) -> u32 {
        self.retried().map_or(0, |retried| retried.attempts)
    }

    /// Whether the task ran as an earlier entry. It may have failed, postponed itself, or been requeued.
    pub(crate) fn has_run(&self) -> bool {
        // A task that was only delayed has a `retry` field too, but without a group.
        self.retried().is_some_and(|retried| !retried.group.is_empty()) && !self.stored_counts().can_expire()
    }

    /// The arrival that gives the task its order: this one, unless an instance could not read its key at an earlier one.
    pub(crate) fn arrival(&self) -> Arrival {
        let counts = self.stored_counts();
        counts.first_refusal.unwrap_or_else(|| Arrival {
            entry: String::from(&*self.id),
            has_come_back: self.has_run() || counts.unreadable_ms > 0,
        })
    }

    /// The number of this attempt, from 1.
    pub(crate) fn attempt(&self) -> u32 {
        self.counts().attempts
    }

    /// What has happened to the task, including this delivery.
    pub(crate) fn counts(&self) -> Counts {
        self.stored_counts().delivered(self.deliveries)
    }

    /// What had happened to the task before this entry. `counts` is only read directly before a final `retry`.
    fn stored_counts(&self) -> Counts {
        let index = self.fields.len_before(&[COUNTS_FIELD, RETRY_FIELD]);
        Counts::parse(
            index.and_then(|index| self.fields.values_from(index, COUNTS_FIELD).next()),
            self.earlier_attempts(),
        )
    }

    /// The fields that the task keeps for life: all except `counts` and `retry` at the end.
    pub(crate) fn task_fields(&self) -> Vec<Field<'_>> {
        let fields = &self.fields;
        let len =
            fields.len_before(&[COUNTS_FIELD, RETRY_FIELD]).or_else(|| fields.len_before(&[RETRY_FIELD]));
        fields.iter().take(len.unwrap_or(fields.len())).collect()
    }

    /// The record of an admitted task's permits: a line with its entry's id, and its [`LaneList`]. A copy, such as a retry or a
    /// requeued dead letter, has another id. So there the field admits nothing, and only says which lanes the task had.
    pub(crate) fn permit(&self) -> Option<&[u8]> {
        self.fields.values_from(1, "permit").next()
    }

    /// Whether this very entry was admitted under exactly these limits.
    pub(crate) fn is_admitted(&self, lanes: &LaneList) -> bool {
        self.admitted_lanes() == Some(lanes.lines().as_bytes())
    }

    /// If these lanes have admitted the task, as this entry or an earlier one, the time from then until this entry was added.
    pub(crate) fn time_since_admission(&self, lanes: &LaneList) -> Option<Duration> {
        let (admitted, lines) = str::from_utf8(self.permit()?).ok()?.split_once('\n')?;
        let time = dispatched_at(&self.id)?.duration_since(dispatched_at(admitted)?).unwrap_or_default();
        (lines == lanes.lines()).then_some(time)
    }

    /// When the task was dispatched, if its id or its fields say so.
    pub(crate) fn dispatch_time(&self) -> Option<SystemTime> {
        dispatched_at(self.task_id()).or_else(|| from_unix_ms(self.enqueued_ms()?))
    }

    /// The name of the lane that has admitted this very entry, if there is just one.
    pub(crate) fn only_lane(&self) -> Option<&[u8]> {
        let line = self.admitted_lanes()?.strip_suffix(b"\n").filter(|line| !line.contains(&b'\n'))?;
        // The line is `<count> <period> <burst> <name>`, and the name may contain spaces.
        line.splitn(4, |byte| *byte == b' ').nth(3)
    }

    /// The lanes in the [`permit`](Self::permit) field, one on each line. `None` if it is missing or names another entry.
    fn admitted_lanes(&self) -> Option<&[u8]> {
        self.permit()?.strip_prefix(self.id.as_bytes())?.strip_prefix(b"\n")
    }

    /// The entry as it is handed back unused: this delivery does not count.
    pub(crate) fn returned(&self) -> ReturnedEntry {
        (Arc::clone(&self.id), self.deliveries.saturating_sub(1))
    }

    /// Roughly how many bytes it has.
    pub(crate) fn size(&self) -> usize {
        self.fields.size()
    }
}

/// The id of an entry that is returned to the group, and how many of its deliveries count.
pub(crate) type ReturnedEntry = (Arc<str>, u32);
