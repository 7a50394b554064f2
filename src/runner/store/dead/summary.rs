//! Reads the dead letters that a summary has not counted yet, or has to recount.

use std::time::{Duration, UNIX_EPOCH};

use super::letter::{cause, died_at, is_own, task_id};
use super::{DeadLetterStore, LetterBatch, read_letters};
use crate::base::Instant;
use crate::runner::error::Error;
use crate::runner::model::{CauseKey, DeadLetterSummary, Entry, LetterTally};
use crate::runner::store::QueueStore;

const LETTERS_PER_STEP: usize = 250;

impl DeadLetterStore<'_> {
    /// Takes at least one step, and no further one after `deadline`.
    pub(crate) fn summarize(
        &mut self,
        summary: &mut DeadLetterSummary,
        deadline: Instant,
    ) -> Result<(), Error> {
        let key = format!("{}\n{}", self.session.keys.dead_letters, self.session.keys.group);
        if summary.key != key {
            *summary = DeadLetterSummary::of_key(&key);
        }
        summary.is_complete = false;
        loop {
            if summary.counted() > summary.length {
                let batch = self.read_next(summary.range_to_recount())?;
                batch
                    .letters
                    .iter()
                    .for_each(|letter| summary.recount(self.session.store.own_cause(letter), tally(letter)));
                if !batch.has_more {
                    summary.finish_segment();
                }
            } else {
                self.count_new_letters(summary)?;
            }
            if summary.is_complete || Instant::now() >= deadline {
                return Ok(());
            }
        }
    }

    fn count_new_letters(&mut self, summary: &mut DeadLetterSummary) -> Result<(), Error> {
        let batch = self.read_next((summary.newest_id(), "+"))?;
        batch
            .letters
            .iter()
            .for_each(|letter| summary.append(self.session.store.own_cause(letter), tally(letter)));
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

    fn read_next(&mut self, (after, last): (Option<&str>, &str)) -> Result<LetterBatch, Error> {
        let first = format!("({}", after.unwrap_or("0-0"));
        read_letters(
            self.session.connection,
            self.session.keys,
            ["XRANGE", &first, last],
            LETTERS_PER_STEP,
            true,
        )
    }
}

impl QueueStore {
    fn own_cause(&self, letter: &Entry) -> Option<CauseKey> {
        is_own(letter, &self.keys).then(|| cause(letter))
    }
}

fn tally(letter: &Entry) -> LetterTally {
    let at = UNIX_EPOCH + Duration::from_millis(died_at(letter).unwrap_or(0));
    LetterTally {
        count: 1,
        first_failed_at: at,
        last_failed_at: at,
        newest_id: letter.id.to_string(),
        newest_task_id: task_id(letter),
    }
}
