//! Reads the dead letters that a summary has not counted yet, or has to recount.

use std::time::{Duration, UNIX_EPOCH};

use redis::Value;

use super::letter::{MAX_BYTES, cause, died_at, is_own, task_id};
use super::reading;
use crate::clock::Instant;
use crate::runner::error::Error;
use crate::runner::model::{CauseKey, DeadLetterSummary, Entry, LetterTally};
use crate::runner::store::reply::{list, malformed, unsigned};
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const SUMMARIZE: Script = script!("dead/summarize");

struct LetterBatch {
    stream_length: u64,
    has_more: bool,
    letters: Vec<Entry>,
}

impl QueueStore {
    /// Takes at least one step, and no further one after `deadline`.
    pub(crate) fn summarize_dead_letters(
        &self,
        connection: &mut BoundedConnection,
        summary: &mut DeadLetterSummary,
        deadline: Instant,
    ) -> Result<(), Error> {
        let key = format!("{}\n{}", self.keys.dead_letters, self.keys.group);
        if summary.key != key {
            *summary = DeadLetterSummary::of_key(&key);
        }
        summary.is_complete = false;
        loop {
            if summary.counted() > summary.length {
                let batch = self.read_letters(connection, summary.range_to_recount())?;
                batch
                    .letters
                    .iter()
                    .for_each(|letter| summary.recount(self.own_cause(letter), tally(letter)));
                if !batch.has_more {
                    summary.finish_segment();
                }
            } else {
                self.count_new_letters(connection, summary)?;
            }
            if summary.is_complete || Instant::now() >= deadline {
                return Ok(());
            }
        }
    }

    fn count_new_letters(
        &self,
        connection: &mut BoundedConnection,
        summary: &mut DeadLetterSummary,
    ) -> Result<(), Error> {
        let batch = self.read_letters(connection, (summary.newest_id(), "+"))?;
        batch.letters.iter().for_each(|letter| summary.append(self.own_cause(letter), tally(letter)));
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

    fn own_cause(&self, letter: &Entry) -> Option<CauseKey> {
        is_own(letter, &self.keys).then(|| cause(letter))
    }

    fn read_letters(
        &self,
        connection: &mut BoundedConnection,
        (after, last): (Option<&str>, &str),
    ) -> Result<LetterBatch, Error> {
        let (key, first) = (&self.keys.dead_letters, format!("({}", after.unwrap_or("0-0")));
        let reply =
            connection.send(key, &SUMMARIZE.eval_with(&[key], &[&*first, last, &MAX_BYTES.to_string()]));
        reply.and_then(|reply| parse(reply).ok_or_else(malformed)).map_err(|error| reading(&self.keys, error))
    }
}

fn parse(reply: Value) -> Option<LetterBatch> {
    let [length, has_more, letters] = <[Value; 3]>::try_from(list(reply)?).ok()?;
    let letters = list(letters)?.into_iter().map(Entry::from_value).collect::<Option<_>>()?;
    Some(LetterBatch { stream_length: unsigned(&length)?, has_more: unsigned(&has_more)? == 1, letters })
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
