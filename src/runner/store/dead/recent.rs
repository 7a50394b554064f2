//! Finding a queue's new dead letters, and the earlier ones of the same outage. Every search is bounded.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, SystemTime};

use super::letter::{cause, died_at, is_own, task_name};
use super::{DeadLetterParts, MAX_ENTRIES, read_letters};
use crate::base::{from_unix_ms, unix_ms};
use crate::runner::error::Error;
use crate::runner::model::{
    DeadLetter, DeadLetterFilter, NEW_DEAD_LETTER, NewDeadLetters, Outage, TaskStreaks, error_pattern,
};
use crate::runner::store::fetch::OTHER_GROUPS;
use crate::runner::store::{BoundedConnection, QueueKeys, QueueStore};

/// How many superseded letters the search for a new one passes.
const MAX_SUPERSEDED: usize = 1000;
/// How many reads the search for the start of an outage takes. Each can go back by an hour.
const MAX_READS: u32 = 30;
/// Instances report their failures every few seconds, so a letter can be this much older than its streak.
const REPORT_DELAY: Duration = Duration::from_secs(10);

impl QueueStore {
    /// `None` if the last hour has no letter of this group that a requeue would run.
    pub(in crate::runner::store) fn new_dead_letters(
        &self,
        connection: &mut BoundedConnection,
        streaks: &BTreeMap<String, TaskStreaks>,
    ) -> Result<Option<NewDeadLetters>, Error> {
        let own = DeadLetterFilter::all().own_group().newer_than(NEW_DEAD_LETTER);
        let Some(latest) = self.latest_unsuperseded(connection, &own)? else { return Ok(None) };
        let since = self.first_death(connection, &own)?.or(latest.failed_at);

        let mut outage = None;
        // The command line cannot select the letters of one group.
        if let (Some(task), Some(failed_at)) = (&latest.task, latest.failed_at)
            && !self.is_shared(connection)?
        {
            let streak = streaks.get(task).and_then(|streaks| streaks.runs.as_ref());
            let first_failure = streak.and_then(|streak| streak.since.checked_sub(REPORT_DELAY));
            let mut search = LetterSearch { connection, keys: &self.keys, task, reads_left: MAX_READS };
            let pattern = error_pattern(latest.error.as_deref().unwrap_or_default());
            outage = search.outage(first_failure.map_or(failed_at, |at| at.min(failed_at)), &pattern)?;
        }
        Ok(Some(NewDeadLetters { latest, since, outage }))
    }

    fn latest_unsuperseded(
        &self,
        connection: &mut BoundedConnection,
        filter: &DeadLetterFilter,
    ) -> Result<Option<DeadLetter>, Error> {
        let mut parts = DeadLetterParts::begin(connection, &self.keys, filter, true)?;
        parts.next_size = 1;
        let mut superseded = 0;
        while superseded < MAX_SUPERSEDED
            && let Some(letters) = parts.next(connection)?
        {
            superseded += letters.len();
            if let Some(latest) = self.without_superseded(connection, letters)?.first() {
                return Ok(Some(DeadLetter::new(latest)));
            }
        }
        Ok(None)
    }

    /// Whether another group reads the stream.
    fn is_shared(&self, connection: &mut BoundedConnection) -> Result<bool, Error> {
        let QueueKeys { stream, group, .. } = &self.keys;
        let others: Vec<Vec<u8>> = connection
            .query(stream, &OTHER_GROUPS.eval_with(&[stream], &[group]))
            .map_err(|error| Error::call(format!("list the groups of {stream:?}"), error))?;
        Ok(!others.is_empty())
    }
}

/// A search among the dead letters of one task.
struct LetterSearch<'a> {
    connection: &'a mut BoundedConnection,
    keys: &'a QueueKeys,
    task: &'a str,
    reads_left: u32,
}

#[derive(Clone, Copy)]
enum Order {
    OldestFirst,
    NewestFirst,
}

enum Found {
    /// When its task was given up.
    Letter(SystemTime),
    Nothing,
    /// The search has used all its reads.
    Unknown,
}

impl LetterSearch<'_> {
    /// The outage that was under way at this time. It goes back for as long as each hour has a letter with this error,
    /// since a success ends a streak. `None` if that is too far, as for a task that always has some.
    fn outage(&mut self, mut began: SystemTime, pattern: &str) -> Result<Option<Outage>, Error> {
        loop {
            match self.find(&hour_before(began), Order::OldestFirst, Some(pattern))? {
                Found::Letter(at) => began = at,
                Found::Nothing => break,
                Found::Unknown => return Ok(None),
            }
        }

        let hour = hour_before(began);
        let quiet_since = match self.find(&hour, Order::NewestFirst, None)? {
            Found::Letter(at) => at,
            Found::Nothing => hour.start,
            Found::Unknown => began,
        };
        Ok(Some(Outage { began, quiet_since }))
    }

    /// With a pattern, it finds only a letter whose error has that.
    fn find(
        &mut self,
        period: &Range<SystemTime>,
        order: Order,
        pattern: Option<&str>,
    ) -> Result<Found, Error> {
        let [start, end] = [period.start, period.end].map(|time| unix_ms(time).to_string());
        let (command, mut from, to) = match order {
            Order::OldestFirst => ("XRANGE", start, end),
            Order::NewestFirst => ("XREVRANGE", end, start),
        };
        while self.reads_left > 0 {
            self.reads_left -= 1;
            let batch = read_letters(self.connection, self.keys, [command, &from, &to], MAX_ENTRIES, true)?;
            let own = batch.letters.iter().filter(|letter| is_own(letter, self.keys));
            let same = own.filter(|letter| task_name(letter).as_deref() == Some(self.task));
            let same = same.filter(|letter| pattern.is_none_or(|pattern| cause(letter).1 == pattern));
            let mut deaths = same.filter_map(|letter| from_unix_ms(died_at(letter)?));
            if let Some(at) = deaths.find(|at| period.contains(at)) {
                return Ok(Found::Letter(at));
            }
            match batch.letters.last().filter(|_| batch.has_more) {
                Some(last) => from = format!("({}", last.id),
                None => return Ok(Found::Nothing),
            }
        }
        Ok(Found::Unknown)
    }
}

fn hour_before(time: SystemTime) -> Range<SystemTime> {
    time.checked_sub(NEW_DEAD_LETTER).unwrap_or(time)..time
}
