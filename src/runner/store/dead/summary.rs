//! Reads the dead letters that a summary has not counted yet, or has to recount.
//!
//! A summary keeps its counts in *segments* of consecutive letters. If it has counted more letters than the stream has, some
//! were deleted, and it recounts one segment after another until the numbers agree.

use std::time::UNIX_EPOCH;

use super::DeadLetterStore;
use super::letter::{cause, died_at, is_own, task_id};
use super::read::{LetterBatch, LetterRead, SortOrder};
use crate::base::{Instant, from_unix_ms};
use crate::runner::error::Error;
use crate::runner::model::{CauseKey, DeadLetterSummary, Entry, LetterTally};

const LETTERS_PER_STEP: usize = 250;

impl DeadLetterStore<'_> {
    /// Brings a summary up to date, in steps. It takes at least one, and no further one after `deadline`.
    pub(crate) fn summarize(
        &mut self,
        summary: &mut DeadLetterSummary,
        deadline: Instant,
    ) -> Result<(), Error> {
        // A summary of another queue or group starts over.
        let keys = self.session.keys;
        let key = format!("{}\n{}", keys.dead_letters, keys.group);
        if summary.key != key {
            *summary = DeadLetterSummary::of_key(&key);
        }

        summary.is_complete = false;
        loop {
            // `length` is that of the stream at the last read of new letters.
            let has_counted_deleted = summary.counted() > summary.length;
            if has_counted_deleted {
                self.recount_letters(summary)?;
            } else {
                self.count_new_letters(summary)?;
            }
            if summary.is_complete || Instant::now() >= deadline {
                return Ok(());
            }
        }
    }

    /// Counts the next letters of a segment again, to find out which were deleted.
    fn recount_letters(&mut self, summary: &mut DeadLetterSummary) -> Result<(), Error> {
        let (after, last) = summary.range_to_recount();
        let batch = self.read_after(after, last)?;
        for letter in &batch.letters {
            summary.recount(self.own_cause(letter), tally(letter));
        }
        if !batch.has_more {
            summary.finish_segment();
        }
        Ok(())
    }

    /// Counts the next letters after the newest one of the summary. At the end of the stream, the summary is complete if it
    /// has counted as many letters as there are, and starts over if it has counted fewer.
    fn count_new_letters(&mut self, summary: &mut DeadLetterSummary) -> Result<(), Error> {
        let batch = self.read_after(summary.newest_id(), "+")?;
        for letter in &batch.letters {
            summary.append(self.own_cause(letter), tally(letter));
        }

        if !batch.has_more && summary.counted() < batch.stream_length {
            // Deleted letters are back, as after a failover or a restore.
            *summary = DeadLetterSummary::of_key(&summary.key);
        }
        summary.length = batch.stream_length;
        if !batch.has_more && summary.counted() == summary.length {
            summary.finish();
        }
        Ok(())
    }

    /// `None` for a letter of another group.
    fn own_cause(&self, letter: &Entry) -> Option<CauseKey> {
        is_own(letter, self.session.keys).then(|| cause(letter))
    }

    /// Reads the next letters after an id, or from the oldest on, up to `last`.
    fn read_after(&mut self, after: Option<&str>, last: &str) -> Result<LetterBatch, Error> {
        let read = LetterRead {
            order: SortOrder::OldestFirst,
            from: &format!("({}", after.unwrap_or("0-0")),
            to: last,
            count: LETTERS_PER_STEP,
            skips_payloads: true,
            known_names: &[],
            lists_omitted_errors: false,
        };
        read.send(&mut self.session)
    }
}

/// The count of a single letter.
fn tally(letter: &Entry) -> LetterTally {
    let at = died_at(letter).and_then(from_unix_ms).unwrap_or(UNIX_EPOCH);
    LetterTally {
        count: 1,
        first_failed_at: at,
        last_failed_at: at,
        newest_id: letter.id.to_string(),
        newest_task_id: task_id(letter),
    }
}
