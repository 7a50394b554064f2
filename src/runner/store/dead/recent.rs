//! Finding a queue's new dead letters, and the earlier ones of the same outage. Every search is bounded.
//!
//! A letter is *new* for an hour. An *outage* is the period in which the tasks of one name have kept dying of the same
//! error; the diagnosis uses it to suggest a requeue of just those letters. A *streak* is a period in which most runs of a
//! task have failed. A letter is *superseded* if a newer task with the same coalescing key has succeeded.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::SystemTime;

use super::DeadLetterStore;
use super::letter::{cause, died_at, error_of, is_own, task_name};
use super::read::{LetterRead, MAX_ENTRIES, Selection, SortOrder};
use crate::base::{from_unix_ms, log, unix_ms};
use crate::runner::error::Error;
use crate::runner::model::{
    DeadLetter, DeadLetterFilter, Entry, ErrorCounts, NEW_DEAD_LETTER, NewDeadLetters, Outage, QueueSnapshot,
    REPORT_DELAY, TaskStreaks, error_pattern,
};
use crate::runner::store::Session;
use crate::runner::store::reply::parse_id;

/// How many reads the search for new letters takes from the newest back. It then reads the oldest ones, too.
const NEWEST_READS: usize = 10;
/// How many task names it follows. Anybody can write any name into a stream.
const MAX_NAMES: usize = 10;
/// How many reads the search for the start of an outage takes. Each can go back by an hour.
const MAX_READS: u32 = 30;

impl DeadLetterStore<'_> {
    /// Gives each name with new letters its outage, unless other groups read the stream or the search gives up.
    ///
    /// This can take hundreds of reads, and only improves the advice. So it comes after all else that shares its deadline,
    /// and a failure is only logged.
    pub(crate) fn add_outages(&mut self, queue: &mut QueueSnapshot) {
        let details = &mut queue.details;
        if let Err(error) = self.find_outages(&mut details.dead_letters, &details.streaks) {
            log::debug!("gave up the search for the start of an outage: {error}");
        }
    }

    fn find_outages(
        &mut self,
        names: &mut [NewDeadLetters],
        streaks: &BTreeMap<String, TaskStreaks>,
    ) -> Result<(), Error> {
        // An outage only serves to suggest a requeue command, and that cannot select the letters of just one group.
        if names.is_empty() || self.is_shared()? {
            return Ok(());
        }

        let all_names = task_names(names);
        for NewDeadLetters { latest, outage, .. } in names {
            let (Some(task), Some(failed_at)) = (&latest.task, latest.failed_at) else { continue };
            // The outage was under way when its streak of failures began, or else at the latest letter.
            let streak = streaks.get(task).and_then(|streaks| streaks.runs.as_ref());
            // A failure is reported up to `REPORT_DELAY` after it has happened.
            let first_failure = streak.and_then(|streak| streak.since.checked_sub(REPORT_DELAY));
            let under_way_at = first_failure.map_or(failed_at, |at| at.min(failed_at));

            let search = OutageSearch {
                session: self.session.reborrow(),
                task,
                pattern: error_pattern(latest.error.as_deref().unwrap_or_default()),
                other_names: all_names.iter().filter(|name| *name != task).cloned().collect(),
                unrelated: Vec::new(),
                reads_left: MAX_READS,
            };
            *outage = search.run(under_way_at)?;
        }
        Ok(())
    }

    /// For each task name, this group's letters of the last hour, if a requeue would run any. The latest comes first, and
    /// none has its outage yet.
    ///
    /// If [`NEWEST_READS`] reads do not reach the start of the hour, it reads the oldest letters once, and skips those in between.
    pub(in crate::runner::store) fn list_new(&mut self) -> Result<Vec<NewDeadLetters>, Error> {
        let own = DeadLetterFilter::all().own_group().newer_than(NEW_DEAD_LETTER);
        let mut names = Vec::new();

        let mut newest = Selection::begin(&mut self.session, &own, SortOrder::NewestFirst)?;
        newest.skips_payloads = true;
        let mut read_back_to = None;
        for _ in 0..NEWEST_READS {
            let Some(letters) = newest.next(&mut self.session)? else { return Ok(names) };
            self.add_to_names(&letters, &mut names)?;
            for (task, error) in &newest.omitted_errors {
                if let Some(known) = names.iter_mut().find(|known| known.latest.task.as_ref() == Some(task)) {
                    known.errors.add(error);
                }
            }
            read_back_to = letters.last().and_then(|letter| parse_id(&letter.id)).or(read_back_to);
            // From now on, the server can leave out most letters of these names.
            newest.known_names = task_names(&names);
        }

        let mut oldest = Selection::begin(&mut self.session, &own, SortOrder::OldestFirst)?;
        oldest.skips_payloads = true;
        let mut letters = oldest.next(&mut self.session)?.unwrap_or_default();
        // No letter may count twice.
        letters.retain(|letter| read_back_to.is_none() || parse_id(&letter.id) < read_back_to);
        // `add_to_names` takes the newest first.
        letters.reverse();
        self.add_to_names(&letters, &mut names)?;
        Ok(names)
    }

    /// Adds letters, which are sorted newest first, to the entries of their task names. A name's first letter that is not
    /// superseded creates its entry, up to [`MAX_NAMES`]. Its older letters add their errors, and move `since` back.
    fn add_to_names(&mut self, letters: &[Entry], names: &mut Vec<NewDeadLetters>) -> Result<(), Error> {
        let tasks = Vec::from_iter(letters.iter().map(task_name));
        let has_new_name = tasks.iter().any(|task| names.iter().all(|known| known.latest.task != *task));
        let may_add_name = has_new_name && names.len() < MAX_NAMES;
        // This costs a call, and only matters for a letter that could create an entry.
        let superseded = if may_add_name { self.superseded_among(letters)? } else { Vec::new() };

        for (letter, task) in letters.iter().zip(tasks) {
            let since = died_at(letter).and_then(from_unix_ms);
            if let Some(known) = names.iter_mut().find(|known| known.latest.task == task) {
                known.since = known.since.min(since);
                known.are_several |= *known.latest.id != *letter.id;
                known.errors.add(&error_of(letter));
            } else if names.len() < MAX_NAMES && !superseded.iter().any(|id| **id == *letter.id) {
                let mut errors = ErrorCounts::default();
                errors.add(&error_of(letter));
                names.push(NewDeadLetters {
                    latest: DeadLetter::new(letter),
                    // Set if the task was the final task of a batch.
                    batch: letter.finished_batch(),
                    since,
                    are_several: false,
                    errors,
                    outage: None,
                });
            }
        }
        Ok(())
    }

    /// Whether another group reads the stream.
    fn is_shared(&mut self) -> Result<bool, Error> {
        let stream = &self.session.keys.stream;
        let others = self.session.consumer_group().others();
        let others = others.map_err(|error| Error::call(format!("list the groups of {stream:?}"), error))?;
        Ok(!others.is_empty())
    }
}

fn task_names(names: &[NewDeadLetters]) -> Vec<String> {
    names.iter().filter_map(|known| known.latest.task.clone()).collect()
}

/// A search among the dead letters of one task for the start of an outage.
struct OutageSearch<'a> {
    session: Session<'a>,
    task: &'a str,
    /// The outage's error, with wildcards for ids and numbers.
    pattern: String,
    /// The server need not send the letters of these tasks.
    other_names: Vec<String>,
    /// The times of the task's letters with other errors that it has seen. A requeue of the outage should not include them.
    unrelated: Vec<SystemTime>,
    reads_left: u32,
}

enum Found {
    /// When its task was given up.
    Letter(SystemTime),
    Nothing,
    /// The search has used all its reads.
    Unknown,
}

impl OutageSearch<'_> {
    /// Finds the start of the outage that was under way at `began`. It moves `began` back for as long as the hour before
    /// has a letter with this error. `None` if the reads run out first, as for a task that always has such letters.
    fn run(mut self, mut began: SystemTime) -> Result<Option<Outage>, Error> {
        // The letters between this time and `began` have been read.
        let mut read_from = began;
        loop {
            let hour_before = began.checked_sub(NEW_DEAD_LETTER).unwrap_or(began);
            match self.find_oldest(&(hour_before..read_from))? {
                Found::Letter(at) => {
                    began = at;
                    read_from = hour_before;
                }
                // The hour before `began` has no letter with this error, so the outage began there.
                Found::Nothing => {
                    // The task had no letters from its last unrelated one until the outage, or else for the whole hour.
                    let earlier = self.unrelated.into_iter().filter(|at| *at < began);
                    let quiet_since = earlier.fold(hour_before, SystemTime::max);
                    return Ok(Some(Outage { began, quiet_since }));
                }
                Found::Unknown => return Ok(None),
            }
        }
    }

    /// Finds the task's oldest letter of this period that has the outage's error. It adds the times of the task's letters
    /// with other errors to `unrelated`.
    fn find_oldest(&mut self, period: &Range<SystemTime>) -> Result<Found, Error> {
        let keys = self.session.keys;
        let mut from = unix_ms(period.start).to_string();
        let to = &unix_ms(period.end).to_string();

        while self.reads_left > 0 {
            self.reads_left -= 1;
            let known_names = &self.other_names;
            let read = LetterRead {
                order: SortOrder::OldestFirst,
                from: &from,
                to,
                count: MAX_ENTRIES,
                skips_payloads: true,
                known_names,
                lists_omitted_errors: false,
            };
            let batch = read.send(&mut self.session)?;

            let own = batch.letters.iter().filter(|letter| is_own(letter, keys));
            for letter in own.filter(|letter| task_name(letter).as_deref() == Some(self.task)) {
                let Some(at) = died_at(letter).and_then(from_unix_ms) else { continue };
                let (_task, pattern) = cause(letter);
                if pattern != self.pattern {
                    self.unrelated.push(at);
                } else if period.contains(&at) {
                    // Its id alone would not prove that: a letter that was migrated from a legacy queue is older than its
                    // id.
                    return Ok(Found::Letter(at));
                }
            }

            let Some(last) = batch.letters.last().filter(|_| batch.has_more) else {
                return Ok(Found::Nothing);
            };
            // `(` excludes the letter that was just read.
            from = format!("({}", last.id);
        }
        Ok(Found::Unknown)
    }
}
