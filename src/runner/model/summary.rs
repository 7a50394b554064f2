//! Dead letters counted by task and error.
//!
//! The counts are kept for consecutive segments of the stream. A stream only grows at its end, so a segment's count can
//! be too high but never too low: once the counts add up to the stream's length, each is exact. Until then, segments are
//! recounted, oldest first, because that is where retention deletes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::SystemTime;

/// How many causes a summary tells apart.
const MAX_CAUSES: usize = 200;
/// Beyond this many causes, only a task's first few are added, so that one task cannot crowd out the rest.
const FREELY_ADDED: usize = 100;
const FIRST_OF_TASK: usize = 3;
/// Anybody can write a task's name into the stream, at any length.
const MAX_NAME_BYTES: usize = 1000;
const SEGMENT_LETTERS: u64 = 2000;

/// A queue's dead letters, grouped by task and error. Start with the default, and pass it to
/// [`Client::summarize_dead_letters`](crate::runner::Client::summarize_dead_letters) whenever you need it up to date.
#[derive(Clone, Debug, Default)]
pub struct DeadLetterSummary {
    /// Identifies the queue and the group.
    pub(crate) key: String,
    /// The stream's length, as last read.
    pub(crate) length: u64,
    pub(crate) is_complete: bool,
    /// The segment that is being recounted, and the new counts so far.
    recount: (usize, Segment),
    segments: Vec<Segment>,
    causes: HashSet<Arc<CauseKey>>,
}

/// The dead letters of one task that have similar errors. [`DeadLetterFilter::cause`](super::DeadLetterFilter::cause)
/// selects them.
///
/// In the pattern, each word with a digit or an `@` becomes `*`. Short codes after words such as `HTTP` and
/// `status` are kept, and a long pattern keeps its first and last 120 characters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetterCause {
    /// The task's name. Empty if the message cannot be read.
    pub task: String,
    /// The error on one line, shortened, with `*` for ids, numbers and email addresses. Later versions may derive it
    /// differently, so do not store it.
    pub pattern: String,
    /// The number of dead letters.
    pub count: u64,
    /// When the first of them was given up, by the server's clock.
    pub first_failed_at: SystemTime,
    /// When the last of them was given up.
    pub last_failed_at: SystemTime,
    /// The [id](super::DeadLetter::id) of the newest one.
    pub newest_id: String,
    /// Its task's id, for [`Inspector::task`](crate::runner::Inspector::task).
    pub newest_task_id: String,
}

/// A task and a pattern.
pub(crate) type CauseKey = (String, String);

/// One or more letters of a cause.
#[derive(Clone, Debug)]
pub(crate) struct LetterTally {
    pub(crate) count: u64,
    pub(crate) first_failed_at: SystemTime,
    pub(crate) last_failed_at: SystemTime,
    pub(crate) newest_id: String,
    pub(crate) newest_task_id: String,
}

/// The letters after the previous segment, up to `last_id`.
#[derive(Clone, Debug, Default)]
struct Segment {
    last_id: String,
    count: u64,
    /// How many of them belong to other groups.
    foreign: u64,
    tallies: BTreeMap<Arc<CauseKey>, LetterTally>,
}

impl DeadLetterSummary {
    /// At most 200 causes, the most frequent first.
    #[must_use]
    pub fn causes(&self) -> Vec<DeadLetterCause> {
        let mut all = Segment::default();
        for (cause, tally) in self.segments.iter().flat_map(|segment| &segment.tallies) {
            all.add(Some(Arc::clone(cause)), tally.clone());
        }
        let mut causes = Vec::from_iter(all.tallies.into_iter().map(|(cause, tally)| {
            let (task, pattern) = CauseKey::clone(&cause);
            let LetterTally { count, first_failed_at, last_failed_at, newest_id, newest_task_id } = tally;
            DeadLetterCause {
                task,
                pattern,
                count,
                first_failed_at,
                last_failed_at,
                newest_id,
                newest_task_id,
            }
        }));
        causes.sort_by_key(|cause| Reverse(cause.count));
        causes
    }

    /// How many dead letters the queue has, without those that are known to belong to other groups.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.length.saturating_sub(self.segments.iter().map(|segment| segment.foreign).sum())
    }

    /// How many are in none of the [causes](Self::causes), because there are too many or they have not been read yet.
    #[must_use]
    pub fn others(&self) -> u64 {
        let tallies = self.segments.iter().flat_map(|segment| segment.tallies.values());
        self.total().saturating_sub(tallies.map(|tally| tally.count).sum())
    }

    /// Whether the last update finished. If not, counts can lack new letters and include deleted ones.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// The id of the newest letter that was counted, for [`DeadLetterFilter::up_to`](super::DeadLetterFilter::up_to).
    #[must_use]
    pub fn newest_id(&self) -> Option<&str> {
        self.segments.last().map(|segment| &*segment.last_id)
    }

    pub(crate) fn of_key(key: &str) -> Self {
        Self { key: key.to_owned(), ..Self::default() }
    }

    pub(crate) fn counted(&self) -> u64 {
        self.segments.iter().map(|segment| segment.count).sum()
    }

    /// Adds the letter after the [newest](Self::newest_id). Another group's letter has no cause.
    pub(crate) fn append(&mut self, cause: Option<CauseKey>, letter: LetterTally) {
        let mut last = self.segments.pop_if(|last| last.count < SEGMENT_LETTERS).unwrap_or_default();
        last.foreign += u64::from(cause.is_none());
        last.add(cause.and_then(|cause| self.admit(cause)), letter);
        self.segments.push(last);
    }

    /// The id after which to go on recounting, and the last id to recount.
    pub(crate) fn range_to_recount(&self) -> (Option<&str>, &str) {
        let (index, partial) = &self.recount;
        let before = if partial.count > 0 { Some(partial) } else { self.segments[..*index].last() };
        (before.map(|segment| &*segment.last_id), &self.segments[*index].last_id)
    }

    /// Adds the next letter of [that range](Self::range_to_recount).
    pub(crate) fn recount(&mut self, cause: Option<CauseKey>, letter: LetterTally) {
        self.recount.1.foreign += u64::from(cause.is_none());
        let cause = cause.and_then(|cause| self.causes.get(&cause).cloned());
        self.recount.1.add(cause, letter);
    }

    /// Replaces the segment that was recounted.
    pub(crate) fn finish_segment(&mut self) {
        let (index, segment) = std::mem::take(&mut self.recount);
        let next = index + usize::from(segment.count > 0);
        self.segments.splice(index..=index, Some(segment).filter(|segment| segment.count > 0));
        if next == self.segments.len() {
            // Ends the recount even if the length is out of date.
            self.length = self.length.max(self.counted());
        } else if self.counted() > self.length {
            self.recount.0 = next;
        }
    }

    /// Ends an update that has counted every letter. If that makes room for causes that were left out, it starts over
    /// instead: a cause must count all its letters, since people delete by that count.
    pub(crate) fn finish(&mut self) {
        let used =
            HashSet::from_iter(self.segments.iter().flat_map(|segment| segment.tallies.keys().cloned()));
        self.is_complete = true;
        if self.others() == 0 {
            self.causes = used;
        } else if 2 * used.len() < self.causes.len() {
            *self = Self { length: self.length, ..Self::of_key(&self.key) };
        }
    }

    /// Returns `None` if there is no room for the cause.
    fn admit(&mut self, cause: CauseKey) -> Option<Arc<CauseKey>> {
        if let Some(known) = self.causes.get(&cause) {
            return Some(Arc::clone(known));
        }
        let has_room = match self.causes.len() {
            ..FREELY_ADDED => true,
            MAX_CAUSES.. => false,
            _ => self.causes.iter().filter(|known| known.0 == cause.0).nth(FIRST_OF_TASK - 1).is_none(),
        };
        let cause = (has_room && cause.0.len() <= MAX_NAME_BYTES).then(|| Arc::new(cause))?;
        self.causes.insert(Arc::clone(&cause));
        Some(cause)
    }
}

impl Segment {
    fn add(&mut self, cause: Option<Arc<CauseKey>>, mut newer: LetterTally) {
        self.count += newer.count;
        self.last_id.clone_from(&newer.newest_id);
        let Some(cause) = cause else { return };
        if let Some(older) = self.tallies.get(&cause) {
            newer.count += older.count;
            newer.first_failed_at = newer.first_failed_at.min(older.first_failed_at);
            newer.last_failed_at = newer.last_failed_at.max(older.last_failed_at);
        }
        self.tallies.insert(cause, newer);
    }
}
