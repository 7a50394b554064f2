//! Reading the delayed tasks that are due, and moving them to the stream or the dead letters.

use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, Value};

use super::{DelayedStore, micros_of};
use crate::base::millis;
use crate::base::text::counted;
use crate::runner::error::Error;
use crate::runner::model::{Ending, Entry, FIELD, RETRY_FIELD, UniqueLock};
use crate::runner::store::connection::USAGE;
use crate::runner::store::reply::{decode, list, malformed, text};
use crate::runner::store::script::id_seed;
use crate::runner::store::settle::command::is_awaited;
use crate::runner::store::{
    BoundedConnection, ChoreError, ChoreFence, DelayedSet, QueueKeys, QueueStore, Script, script,
};

const MOVE_DUE: Script = script!("delayed/move_due");
const READ_DUE: Script = script!("delayed/read_due");
const POSTPONE: Script = script!("delayed/postpone");
/// How many entries one call reads. Moving one takes up to nine arguments, and a command must have fewer than 3,000.
pub(crate) const MAX_ENTRIES: usize = 320;

/// Entries that are due, as many as fit into one call.
#[derive(Debug, PartialEq)]
pub(crate) struct DueEntries {
    pub(crate) entries: Vec<Vec<u8>>,
    /// How long until the next entry after them is due.
    pub(crate) next: Option<Duration>,
    /// Some of the entries after them, each with the time until it is due.
    pub(crate) upcoming: Vec<(Duration, Vec<u8>)>,
}

/// An entry, and where to move it.
pub(crate) struct PlannedMove {
    pub(crate) entry: Vec<u8>,
    pub(crate) source: DelayedSet,
    /// The entry's queue, if that is not the one whose chore has read it.
    pub(crate) other_queue: Option<Arc<QueueStore>>,
    /// As JSON, or empty.
    pub(crate) headers: String,
    /// The field with which the task keeps its id. Every group of the stream runs it.
    pub(crate) retry: String,
    pub(crate) target: MoveTarget,
}

pub(crate) enum MoveTarget {
    /// The task's message, and the unique lock that it needs and for how long.
    Stream { message: String, lock: Option<(UniqueLock, Duration)> },
    /// Why the entry cannot be read.
    DeadLetters(String),
}

impl PlannedMove {
    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(self.target, MoveTarget::DeadLetters(_))
    }

    /// The fields and values of its entry in the stream.
    pub(crate) fn fields<'a>(&'a self, message: &'a str) -> Vec<&'a str> {
        let headers = [Entry::HEADERS_FIELD, &self.headers].into_iter().filter(|_| !self.headers.is_empty());
        [FIELD, message].into_iter().chain(headers).chain([RETRY_FIELD, &self.retry]).collect()
    }

    pub(crate) fn size(&self) -> usize {
        let (MoveTarget::Stream { message: text, .. } | MoveTarget::DeadLetters(text)) = &self.target;
        self.entry.len() + text.len() + self.headers.len()
    }

    pub(crate) fn lock(&self) -> Option<&(UniqueLock, Duration)> {
        match &self.target {
            MoveTarget::Stream { lock, .. } => lock.as_ref(),
            MoveTarget::DeadLetters(_) => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MoveResult {
    Moved,
    /// Another task holds its lock, and so it was dropped.
    Duplicate,
    /// It was cancelled, or moved before.
    Gone,
    /// It stays.
    Refused,
}

/// The result of each move, and why the first one was refused.
#[derive(Debug)]
pub(crate) struct MoveReport {
    pub(crate) results: Vec<MoveResult>,
    pub(crate) error: Option<Error>,
    /// The error may concern only the node of one lock, so other tasks can still be moved.
    pub(crate) is_error_isolated: bool,
}

impl MoveReport {
    /// How many entries stay.
    pub(crate) fn left(&self) -> usize {
        self.results.iter().filter(|result| **result == MoveResult::Refused).count()
    }
}

/// A delayed task that was too large to move in time.
pub(crate) struct Postponed {
    /// In bytes.
    pub(crate) size: i64,
    /// Its first bytes, which identify it.
    pub(crate) beginning: Vec<u8>,
    pub(crate) is_dead_letter: bool,
}

impl DelayedStore<'_> {
    /// Reads entries that are due by the server's clock, after skipping the first ones.
    pub(crate) fn read_due(
        &mut self,
        (set, skipped): (DelayedSet, usize),
        max_bytes: usize,
    ) -> Result<DueEntries, Error> {
        self.read_due_after(None, (set, skipped), (max_bytes, Duration::ZERO))
    }

    /// The same, in one round trip with an earlier command whose reply does not matter.
    fn read_due_after(
        &mut self,
        first: Option<Cmd>,
        (set, skipped): (DelayedSet, usize),
        (max_bytes, ahead): (usize, Duration),
    ) -> Result<DueEntries, Error> {
        let key = &self.session.keys.delayed_set(set);
        let failed = |error| Error::call(format!("read the delayed tasks in {key:?}"), error);
        let eval =
            READ_DUE.eval_with(&[key], &[MAX_ENTRIES, max_bytes, skipped]).arg(micros_of(ahead)).take();
        let mut replies = self.session.connection.send_in_any_order(key, first.iter().chain([&eval]));
        let reply = replies.pop().unwrap_or_else(|| Err(malformed()));
        let (now_micros, entries, next, upcoming): (_, _, Option<f64>, Vec<Value>) =
            reply.and_then(decode).map_err(failed)?;
        // An infinite score is never due, and a negative one is.
        let until = |score: f64| {
            Duration::try_from_secs_f64(score.max(0.0))
                .map_or(Duration::MAX, |due| due.saturating_sub(Duration::from_micros(now_micros)))
        };
        let upcoming =
            upcoming.into_iter().map(|pair| decode(pair).map(|(entry, score)| (until(score), entry)));
        Ok(DueEntries {
            entries,
            next: next.map(until),
            upcoming: upcoming.collect::<Result<_, _>>().map_err(failed)?,
        })
    }

    /// Whether [`move_and_read`](Self::move_and_read) can move entries of this set.
    pub(crate) fn moves_ahead(&self, set: DelayedSet) -> bool {
        !self.session.keys.is_cluster && set != DelayedSet::Workflow
    }

    /// Tries to move tasks without locks to this queue's stream, and reads what is due or will be within `ahead`, in one round
    /// trip. A task that was not moved, for whatever reason, is read again. So is one that was moved only after the read,
    /// because the server had lost the script; the next move finds it gone.
    pub(crate) fn move_and_read(
        &mut self,
        fence: &ChoreFence<'_>,
        moves: &[PlannedMove],
        from: (DelayedSet, usize),
        (max_bytes, ahead): (usize, Duration),
    ) -> Result<DueEntries, Error> {
        let first = (!moves.is_empty()).then(|| self.move_command(fence, moves));
        self.read_due_after(first, from, (max_bytes, ahead))
    }

    /// Moves entries that all have the same source and target. After an error of the call, each of them may have been moved.
    pub(crate) fn move_entries(
        &mut self,
        fence: &ChoreFence<'_>,
        moves: &[PlannedMove],
    ) -> Result<MoveReport, ChoreError> {
        if moves.first().is_some_and(|first| first.source == DelayedSet::Workflow && !first.is_unreadable()) {
            return self.enqueue_due(fence, moves);
        }
        let mut report = match self.session.keys.is_cluster {
            true => self.move_on_cluster(fence, moves)?,
            false => self.move_on_server(fence, moves)?,
        };
        let (store, source) = (self.session.store, source_key(self.session.keys, moves));
        for (planned, result) in moves.iter().zip(&mut report.results) {
            let ended = match (*result, &planned.target) {
                (MoveResult::Duplicate, _) if is_awaited(store, &planned.entry) => self
                    .session
                    .for_queue(&store)
                    .endings()
                    .cancel_member(&source, &planned.entry)
                    .map(drop)
                    .inspect_err(|_| *result = MoveResult::Refused),
                (MoveResult::Moved, MoveTarget::DeadLetters(why)) if is_awaited(store, &planned.entry) => {
                    self.session
                        .for_queue(&store)
                        .endings()
                        .end_delayed(None, &[&planned.entry], Ending::Dead, why)
                        .map(drop)
                }
                _ => continue,
            };
            if let Err(error) = ended {
                report.error.get_or_insert(Error::call(
                    "store the result of a delayed task that will not run",
                    error,
                ));
            }
        }
        Ok(report)
    }

    fn move_command(&self, fence: &ChoreFence<'_>, moves: &[PlannedMove]) -> Cmd {
        let keys = self.session.keys;
        let locks = moves.iter().filter_map(PlannedMove::lock);
        let locks: Vec<_> = locks.flat_map(|(lock, _)| keys.lock_keys(&lock.name, lock.scope())).collect();
        let source = source_key(keys, moves);
        let index = keys.stream_index();
        // Only the keys that are needed, since the user may lack access to others.
        let all = [&source, target_key(keys, moves), &index].into_iter().chain(&locks).map(String::as_str);
        let mut eval = fence.eval(MOVE_DUE, &all.collect::<Vec<_>>());
        eval.arg(id_seed());
        for PlannedMove { entry, retry, headers, target, .. } in moves {
            let (kind, text, lock) = match target {
                MoveTarget::Stream { message, lock: None } => ("plain", message, None),
                MoveTarget::Stream { message, lock: Some(lock) } => (
                    if is_awaited(self.session.store, entry) { "awaited" } else { "plain" },
                    message,
                    Some(lock),
                ),
                MoveTarget::DeadLetters(why) => ("dead", why, None),
            };
            eval.arg(kind).arg(entry).arg(text).arg(retry);
            match lock {
                Some((lock, lasts)) => eval.arg(&lock.value).arg(millis(*lasts)),
                None => eval.arg("").arg(""),
            };
            eval.arg(headers);
        }
        eval
    }

    fn move_on_server(
        &mut self,
        fence: &ChoreFence<'_>,
        moves: &[PlannedMove],
    ) -> Result<MoveReport, ChoreError> {
        let keys = self.session.keys;
        let (source, eval) = (source_key(keys, moves), self.move_command(fence, moves));
        let failed = |error| Error::call(moving(keys, moves), error);
        let reply = fence.send(&mut self.session, &source, &eval, || moving(keys, moves))?;
        let replies = list(reply).filter(|replies| replies.len() == moves.len());
        let mut error = None;
        let results = replies.ok_or_else(|| failed(malformed()))?.into_iter().map(|reply| match reply {
            Value::ServerError(refused) => {
                error.get_or_insert_with(|| failed(USAGE.refused(&refused)));
                Some(MoveResult::Refused)
            }
            reply => match text(&reply)? {
                "moved" => Some(MoveResult::Moved),
                "duplicate" => Some(MoveResult::Duplicate),
                _ => Some(MoveResult::Gone),
            },
        });
        let results = results.collect::<Option<_>>().ok_or_else(|| failed(malformed()))?;
        Ok(MoveReport { results, error, is_error_isolated: false })
    }

    /// Postpones the first due task after `skipped` by `pause`, if it exceeds `max_bytes`. If its beginning is in
    /// `too_often`, it becomes a dead letter instead.
    pub(crate) fn postpone(
        &mut self,
        fence: &ChoreFence<'_>,
        (set, skipped): (DelayedSet, usize),
        max_bytes: usize,
        pause: Duration,
        why: &str,
        too_often: Vec<Vec<u8>>,
    ) -> Result<Option<Postponed>, ChoreError> {
        let (delayed, dead_letters) = (&self.session.keys.delayed_set(set), &self.session.keys.dead_letters);
        // On a cluster the keys can be on different nodes, and a batch would not count it. So it is postponed again and again.
        let given_up =
            if self.session.keys.is_cluster || set == DelayedSet::Workflow { Vec::new() } else { too_often };
        // A user without access to the dead letters can still postpone entries.
        let keys: &[&str] = if given_up.is_empty() { &[delayed] } else { &[delayed, dead_letters] };
        let mut eval = fence.eval(POSTPONE, keys);
        let micros = pause.as_micros().to_string();
        eval.arg(skipped).arg(max_bytes).arg(micros).arg(why).arg(given_up);
        let action = || format!("postpone a delayed task in {delayed:?}");
        let reply: Option<_> = fence.query(&mut self.session, delayed, &eval, action)?;
        Ok(reply.map(|(size, beginning, is_dead_letter)| Postponed { size, beginning, is_dead_letter }))
    }
}

/// The key of the set that these entries come from.
pub(super) fn source_key(keys: &QueueKeys, moves: &[PlannedMove]) -> String {
    keys.delayed_set(moves.first().map(|planned| planned.source).unwrap_or_default())
}

/// The key of the stream that these entries go to.
pub(super) fn target_key<'a>(keys: &'a QueueKeys, moves: &[PlannedMove]) -> &'a String {
    match moves.first().is_some_and(PlannedMove::is_unreadable) {
        true => &keys.dead_letters,
        false => &keys.stream,
    }
}

/// The action for errors, see [`Error::call`].
pub(super) fn moving(keys: &QueueKeys, moves: &[PlannedMove]) -> String {
    let (tasks, target) = (counted(moves.len(), "delayed task"), target_key(keys, moves));
    match moves.first().is_some_and(PlannedMove::is_unreadable) {
        true => format!("move {tasks} that cannot be read to the stream {target:?} (this is tried again)"),
        false => format!("move {tasks} to the stream {target:?}"),
    }
}
