//! Reading dead letters in parts of a bounded size.

use std::collections::VecDeque;
use std::mem;
use std::ops::RangeInclusive;

use redis::Value;

use super::letter::{MAX_BYTES, cause, died_at, is_own, task_id, task_name};
use crate::base::millis;
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{Cutoff, DeadLetterFilter, Entry, is_task_id};
use crate::runner::store::reply::{malformed, parse_id};
use crate::runner::store::{QueueKeys, Script, Session, script};

const READ_DEAD_LETTERS: Script = script!("dead/read");
const NEWEST_DEAD_LETTER: Script = script!("dead/newest");

/// How many dead letters one call reads, moves or deletes at most.
pub(super) const MAX_ENTRIES: usize = 100;

#[derive(Clone, Copy)]
pub(super) enum SortOrder {
    OldestFirst,
    NewestFirst,
}

/// One call that reads letters.
pub(super) struct LetterRead<'a> {
    pub(super) order: SortOrder,
    /// The ids to begin and to end with, as `XRANGE` takes them.
    pub(super) from: &'a str,
    pub(super) to: &'a str,
    /// How many letters it reads at most.
    pub(super) count: usize,
    /// Whether it leaves out large payloads, so that more letters fit into the call.
    pub(super) skips_payloads: bool,
    /// Task names that the caller has seen already. To keep the reply small, the server may leave out their letters,
    /// except for the last one of each name.
    pub(super) known_names: &'a [String],
    /// Whether it returns the errors of the letters that it leaves out.
    pub(super) lists_omitted_errors: bool,
}

/// The reply to a [`LetterRead`].
pub(super) struct LetterBatch {
    pub(super) stream_length: u64,
    pub(super) has_more: bool,
    pub(super) letters: Vec<Entry>,
    /// The task name and the error of each letter of this group that was left out.
    omitted_errors: Vec<(String, String)>,
}

impl LetterRead<'_> {
    /// Reads the letters. Fewer than `count` come if they are large, and values are cut at [`MAX_BYTES`].
    pub(super) fn send(&self, session: &mut Session<'_>) -> Result<LetterBatch, Error> {
        let key = &session.keys.dead_letters;
        let command = match self.order {
            SortOrder::OldestFirst => "XRANGE",
            SortOrder::NewestFirst => "XREVRANGE",
        };
        let mut eval = READ_DEAD_LETTERS.eval_with(&[key], &[command, self.from, self.to]);
        eval.arg(self.count).arg(MAX_BYTES).arg(self.skips_payloads);
        eval.arg(if self.lists_omitted_errors { &*session.keys.group } else { "" }).arg(self.known_names);

        let (stream_length, has_more, letters, omitted): (_, _, Vec<Value>, Vec<(String, Vec<u8>)>) =
            session.unconfirmed(|session| session.query(key, &eval)).map_err(|error| not_read(key, error))?;
        let letters = Option::from_iter(letters.into_iter().map(Entry::from_value));
        let omitted =
            omitted.into_iter().map(|(task, error)| (task, String::from_utf8_lossy(&error).into_owned()));
        Ok(LetterBatch {
            stream_length,
            has_more,
            letters: letters.ok_or_else(|| not_read(key, malformed()))?,
            omitted_errors: omitted.collect(),
        })
    }
}

/// Whether a read may have cut one of this letter's values.
pub(super) fn is_large(letter: &Entry) -> bool {
    letter.fields.iter().any(|(_, value)| value.len() >= MAX_BYTES)
}

/// The dead letters that a filter selects, and how far they have been read.
pub(super) struct Selection<'a> {
    filter: &'a DeadLetterFilter,
    order: SortOrder,
    /// The ids from which and to which it still has to read.
    ranges: VecDeque<(String, String)>,
    /// When the selected ones became dead letters, in Unix ms.
    died: RangeInclusive<u64>,
    /// The highest id that is selected.
    up_to: Option<(u64, u64)>,
    /// How many letters the next part has at most. Later parts have up to [`MAX_ENTRIES`].
    pub(super) next_size: usize,
    /// As in a [`LetterRead`].
    pub(super) skips_payloads: bool,
    pub(super) known_names: Vec<String>,
    /// As in the last part's [`LetterBatch`].
    pub(super) omitted_errors: Vec<(String, String)>,
}

impl<'a> Selection<'a> {
    /// Selects from the letters that there are now. A task that becomes a dead letter again meanwhile is not among them.
    ///
    /// It reads only the server's time and the newest id, and plans the ranges of ids. Fails if the filter has an invalid
    /// id. Among `ids`, that of a task selects nothing, since the caller has replaced those that have a letter.
    pub(super) fn begin(
        session: &mut Session<'_>,
        filter: &'a DeadLetterFilter,
        order: SortOrder,
    ) -> Result<Self, Error> {
        let up_to = filter.up_to.as_ref().map(|id| parse_id(id).ok_or_else(|| invalid_id(id))).transpose()?;
        // Redis takes the first number alone for all ids that begin with it.
        let is_id = |id: &str| parse_id(id).is_some() || id.parse::<u64>().is_ok();
        if let Some(id) = filter.ids.iter().flatten().find(|id| !is_id(id) && !is_task_id(id)) {
            return Err(invalid_id(id));
        }

        let key = &session.keys.dead_letters;
        let (now_ms, newest): (u64, Option<String>) =
            session.query(key, &NEWEST_DEAD_LETTER.eval(&[key])).map_err(|error| not_read(key, error))?;
        let in_ms = |cutoff| match cutoff {
            Cutoff::Age(age) => now_ms.saturating_sub(millis(age)),
            #[cfg(feature = "cli")]
            Cutoff::Time(time) => crate::base::unix_ms(time),
        };
        let died = filter.newer_than.map_or(0, in_ms)..=filter.older_than.map_or(u64::MAX, in_ms);

        // An id begins with a time, so `newer_than` gives the lowest id. `older_than` gives no highest one, since a
        // letter that was migrated from a legacy queue got a new id and is older than that; `is_selected` checks it.
        let oldest = died.start().to_string();
        let ranges = match (&filter.ids, newest, order) {
            // Each requested id is a range of its own.
            (Some(ids), ..) => ids.iter().filter(|id| is_id(id)).map(|id| (id.clone(), id.clone())).collect(),
            (None, Some(newest), SortOrder::OldestFirst) => [(oldest, newest)].into(),
            (None, Some(newest), SortOrder::NewestFirst) => [(newest, oldest)].into(),
            // There are no dead letters.
            (None, None, _) => VecDeque::new(),
        };
        Ok(Self {
            filter,
            order,
            ranges,
            died,
            up_to,
            next_size: MAX_ENTRIES,
            skips_payloads: false,
            known_names: Vec::new(),
            omitted_errors: Vec::new(),
        })
    }

    /// Reads the next part, and returns those of its letters that the filter selects, which may be none. `None` at the end.
    pub(super) fn next(&mut self, session: &mut Session<'_>) -> Result<Option<Vec<Entry>>, Error> {
        let Some((from, to)) = self.ranges.front_mut() else { return Ok(None) };
        let read = LetterRead {
            order: self.order,
            from,
            to,
            count: mem::replace(&mut self.next_size, MAX_ENTRIES),
            skips_payloads: self.skips_payloads,
            known_names: &self.known_names,
            lists_omitted_errors: true,
        };
        let LetterBatch { mut letters, has_more, omitted_errors, .. } = read.send(session)?;
        self.omitted_errors = omitted_errors;

        // Go on behind the last letter (`(` excludes it), or with the next range if this one is exhausted.
        match letters.last() {
            Some(last) if has_more && *last.id != **to => *from = format!("({}", last.id),
            _ => {
                self.ranges.pop_front();
            }
        }
        letters.retain(|letter| self.is_selected(letter, session.keys));
        Ok(Some(letters))
    }

    /// Whether a letter meets every condition that the filter sets.
    fn is_selected(&self, letter: &Entry, keys: &QueueKeys) -> bool {
        let filter = self.filter;
        died_at(letter).is_none_or(|at| self.died.contains(&at))
            && (filter.task.is_none() || task_name(letter) == filter.task)
            && (filter.task_ids.is_empty() || filter.task_ids.contains(&task_id(letter)))
            && (!filter.own_group || is_own(letter, keys))
            && (self.up_to.is_none() || parse_id(&letter.id) <= self.up_to)
            && filter.cause.as_ref().is_none_or(|wanted| cause(letter) == *wanted)
    }
}

fn invalid_id(id: &str) -> Error {
    Error::options(format!(
        "{id:?} is not a dead letter's id, such as 1797543585618-0; for a task's id, use task_id()"
    ))
}

fn not_read(key: &str, error: CallError) -> Error {
    Error::call(format!("read the dead letters in {key:?}"), error)
}
