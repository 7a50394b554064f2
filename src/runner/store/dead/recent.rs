//! Finding a queue's new dead letters, and the earlier ones of the same outage. Every search is bounded.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::SystemTime;

use super::letter::{cause, died_at, is_own, task_name};
use super::{DeadLetterParts, MAX_ENTRIES, read_letters_except};
use crate::base::{from_unix_ms, unix_ms};
use crate::runner::error::Error;
use crate::runner::model::{
    DeadLetter, DeadLetterFilter, Entry, NEW_DEAD_LETTER, NewDeadLetters, Outage, REPORT_DELAY, TaskStreaks,
    error_pattern,
};
use crate::runner::store::fetch::OTHER_GROUPS;
use crate::runner::store::{BoundedConnection, QueueKeys, QueueStore};

/// How many reads the search for new letters takes from the newest back. It then reads the oldest ones, too.
const NEWEST_READS: usize = 10;
/// How many task names it follows. Anybody can write any name into a stream.
const MAX_NAMES: usize = 10;
/// How many reads the search for the start of an outage takes. Each can go back by an hour.
const MAX_READS: u32 = 30;
/// How many letters it reads first in each hour. During an outage, one of the first is usually the one that it needs.
const FIRST_READ: usize = 25;

impl QueueStore {
    /// For each task name, this group's letters of the last hour, if a requeue would run any. The latest comes first.
    pub(in crate::runner::store) fn new_dead_letters(
        &self,
        connection: &mut BoundedConnection,
        streaks: &BTreeMap<String, TaskStreaks>,
    ) -> Result<Vec<NewDeadLetters>, Error> {
        let mut names = self.names_of_new_letters(connection)?;
        // The command line cannot select the letters of one group.
        if names.is_empty() || self.is_shared(connection)? {
            return Ok(names);
        }

        let all_names = task_names(&names);
        for NewDeadLetters { latest, outage, .. } in &mut names {
            let (Some(task), Some(failed_at)) = (&latest.task, latest.failed_at) else { continue };
            let streak = streaks.get(task).and_then(|streaks| streaks.runs.as_ref());
            let first_failure = streak.and_then(|streak| streak.since.checked_sub(REPORT_DELAY));
            let other_names = all_names.iter().filter(|name| *name != task).cloned().collect();
            let mut search =
                LetterSearch { connection, keys: &self.keys, task, other_names, reads_left: MAX_READS };
            let pattern = error_pattern(latest.error.as_deref().unwrap_or_default());
            *outage = search.outage(first_failure.map_or(failed_at, |at| at.min(failed_at)), &pattern)?;
        }
        Ok(names)
    }

    fn names_of_new_letters(&self, connection: &mut BoundedConnection) -> Result<Vec<NewDeadLetters>, Error> {
        let own = DeadLetterFilter::all().own_group().newer_than(NEW_DEAD_LETTER);
        let mut names = Vec::new();
        let mut newest = DeadLetterParts::begin(connection, &self.keys, &own, true)?.without_payloads();
        for _ in 0..NEWEST_READS {
            let Some(letters) = newest.next(connection)? else { return Ok(names) };
            self.add_to_names(connection, &letters, &mut names)?;
            newest.known_names = task_names(&names);
        }

        let mut oldest = DeadLetterParts::begin(connection, &self.keys, &own, false)?.without_payloads();
        let mut letters = oldest.next(connection)?.unwrap_or_default();
        letters.reverse();
        self.add_to_names(connection, &letters, &mut names)?;
        Ok(names)
    }

    /// The letters are in order, the newest first. A name's first one that is not superseded stands for it.
    fn add_to_names(
        &self,
        connection: &mut BoundedConnection,
        letters: &[Entry],
        names: &mut Vec<NewDeadLetters>,
    ) -> Result<(), Error> {
        let tasks = Vec::from_iter(letters.iter().map(task_name));
        let has_new_name = tasks.iter().any(|task| names.iter().all(|known| known.latest.task != *task));
        let superseded = match has_new_name && names.len() < MAX_NAMES {
            true => self.superseded_among(connection, letters)?,
            false => Vec::new(),
        };

        for (letter, task) in letters.iter().zip(tasks) {
            let since = died_at(letter).and_then(from_unix_ms);
            if let Some(known) = names.iter_mut().find(|known| known.latest.task == task) {
                known.since = known.since.min(since);
            } else if names.len() < MAX_NAMES && !superseded.iter().any(|id| **id == *letter.id) {
                let (latest, batch) = (DeadLetter::new(letter), letter.finished_batch());
                names.push(NewDeadLetters { latest, batch, since, outage: None });
            }
        }
        Ok(())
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

fn task_names(names: &[NewDeadLetters]) -> Vec<String> {
    names.iter().filter_map(|known| known.latest.task.clone()).collect()
}

/// A search among the dead letters of one task.
struct LetterSearch<'a> {
    connection: &'a mut BoundedConnection,
    keys: &'a QueueKeys,
    task: &'a str,
    /// The server need not send the letters of these tasks.
    other_names: Vec<String>,
    reads_left: u32,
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
        // The letters between this time and `began` have been read.
        let mut read_from = began;
        let mut unrelated = Vec::new();
        loop {
            let hour_before = began.checked_sub(NEW_DEAD_LETTER).unwrap_or(began);
            match self.find_oldest(&(hour_before..read_from), pattern, &mut unrelated)? {
                Found::Letter(at) => (began, read_from) = (at, hour_before),
                Found::Nothing => {
                    let earlier = unrelated.into_iter().filter(|at| *at < began);
                    let quiet_since = earlier.fold(hour_before, SystemTime::max);
                    return Ok(Some(Outage { began, quiet_since }));
                }
                Found::Unknown => return Ok(None),
            }
        }
    }

    /// Finds the oldest letter whose error has this pattern. The times of those that it passes are added to `unrelated`.
    fn find_oldest(
        &mut self,
        period: &Range<SystemTime>,
        pattern: &str,
        unrelated: &mut Vec<SystemTime>,
    ) -> Result<Found, Error> {
        let [mut from, to] = [period.start, period.end].map(|time| unix_ms(time).to_string());
        let mut count = FIRST_READ;
        while self.reads_left > 0 {
            self.reads_left -= 1;
            let range = ["XRANGE", &from, &to];
            let batch =
                read_letters_except(self.connection, self.keys, range, count, true, &self.other_names)?;
            let own = batch.letters.iter().filter(|letter| is_own(letter, self.keys));
            for letter in own.filter(|letter| task_name(letter).as_deref() == Some(self.task)) {
                match died_at(letter).and_then(from_unix_ms) {
                    Some(at) if period.contains(&at) && cause(letter).1 == pattern => {
                        return Ok(Found::Letter(at));
                    }
                    at => unrelated.extend(at),
                }
            }
            match batch.letters.last().filter(|_| batch.has_more) {
                Some(last) => (from, count) = (format!("({}", last.id), MAX_ENTRIES),
                None => return Ok(Found::Nothing),
            }
        }
        Ok(Found::Unknown)
    }
}
