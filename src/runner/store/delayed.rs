//! Reading the delayed tasks that are due, and moving them to the stream or the dead letters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use redis::{Value, cmd};

use super::connection::{BoundedConnection, USAGE};
use super::dispatch::LockRequest;
use super::fence::{ChoreError, FencedStore};
use super::keys::{DelayedSet, QueueKeys};
use super::queue::QueueStore;
use super::reply::{bytes, list, malformed, text};
use super::scripts::{self, Script, script};
use crate::clock::Instant;
use crate::redis::Outcome;
use crate::runner::error::{Error, ErrorKind, counted};
use crate::runner::model::{UniqueLock, millis};

const MOVE_DUE: Script = script!("scripts/leader/move_due");
pub(crate) const ADD_TASKS: Script = script!("scripts/leader/add_tasks");

/// How many entries one call reads. Moving one takes up to nine arguments, and a command must have fewer than 3,000.
pub(crate) const MAX_ENTRIES: usize = 320;

/// Entries that are due, as many as fit into one call.
#[derive(Debug, PartialEq)]
pub(crate) struct DueEntries {
    pub(crate) entries: Vec<Vec<u8>>,
    /// How long until the next entry after them is due.
    pub(crate) next: Option<Duration>,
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

/// The locks of some moves.
pub(crate) struct LockReport<'a> {
    /// `Moved` for each entry that can be moved now.
    results: Vec<MoveResult>,
    /// The locks that were free before.
    pub(crate) taken: Vec<&'a UniqueLock>,
    /// The lock that each message must name, by the position of its entry.
    named: BTreeMap<usize, UniqueLock>,
    /// Why the first lock was refused.
    error: Option<Error>,
}

/// The ids of the entries that were added, and why the first of the others was refused.
pub(crate) type AddReport = (Vec<Vec<u8>>, Option<Error>);

/// A delayed task that was too large to move in time.
pub(crate) struct Postponed {
    /// In bytes.
    pub(crate) size: i64,
    /// Its first bytes, which identify it.
    pub(crate) beginning: Vec<u8>,
    pub(crate) is_dead_letter: bool,
}

impl QueueStore {
    /// Reads entries that are due by the server's clock, after skipping the first ones.
    pub(crate) fn read_due(
        &self,
        connection: &mut BoundedConnection,
        (set, skipped): (DelayedSet, usize),
        max_bytes: usize,
    ) -> Result<DueEntries, Error> {
        let key = &self.keys.delayed_set(set);
        let failed = |error| Error::call(format!("read the delayed tasks in {key:?}"), error);
        let eval = scripts::READ_DUE.eval_with(&[key], &[MAX_ENTRIES, max_bytes, skipped]);
        let reply = connection.send(key, &eval).map_err(failed)?;
        parse_due(reply).ok_or_else(|| failed(malformed()))
    }
}

impl FencedStore<'_> {
    /// Moves entries that all have the same source and target. After an error of the call, each of them may have been moved.
    pub(crate) fn move_entries(
        &self,
        connection: &mut BoundedConnection,
        moves: &[PlannedMove],
    ) -> Result<MoveReport, ChoreError> {
        if self.keys().is_cluster {
            return self.move_on_cluster(connection, moves);
        }
        let keys = self.keys();
        let locks = moves.iter().filter_map(PlannedMove::lock);
        let locks: Vec<_> = locks.flat_map(|(lock, _)| keys.lock_keys(&lock.name, lock.scope())).collect();
        let source = source_key(keys, moves);
        let index = keys.stream_index();
        // Only the keys that are needed, since the user may lack access to others.
        let all = [&source, target_key(keys, moves), &index].into_iter().chain(&locks).map(String::as_str);
        let mut eval = self.eval(MOVE_DUE, &all.collect::<Vec<_>>());
        for PlannedMove { entry, retry, headers, target, .. } in moves {
            let (kind, text, lock) = match target {
                MoveTarget::Stream { message, lock: None } => ("plain", message, None),
                MoveTarget::Stream { message, lock: Some(lock) } => ("unique", message, Some(lock)),
                MoveTarget::DeadLetters(why) => ("dead", why, None),
            };
            eval.arg(kind).arg(entry).arg(text).arg(retry);
            match lock {
                Some((lock, lasts)) => eval.arg(&lock.value).arg(millis(*lasts)),
                None => eval.arg("").arg(""),
            };
            eval.arg(headers);
        }
        let failed = |error| Error::call(moving(keys, moves), error);
        let reply = self.send(connection, &source, &eval, || moving(keys, moves))?;
        let replies = list(reply).filter(|replies| replies.len() == moves.len());
        let mut error = None;
        let results = replies.ok_or_else(|| failed(malformed()))?.into_iter().map(|reply| match reply {
            Value::ServerError(refused) => {
                error.get_or_insert_with(|| failed(USAGE.refused(&refused)));
                Some(MoveResult::Refused)
            }
            reply => match text(&reply)? {
                "moved" => Some(MoveResult::Moved),
                "held" => Some(MoveResult::Duplicate),
                _ => Some(MoveResult::Gone),
            },
        });
        let results = results.collect::<Option<_>>().ok_or_else(|| failed(malformed()))?;
        Ok(MoveReport { results, error, is_error_isolated: false })
    }

    /// Postpones the first due task after `skipped` by `pause`, if it exceeds `max_bytes`. If its beginning is in
    /// `too_often`, it becomes a dead letter instead.
    pub(crate) fn postpone(
        &self,
        connection: &mut BoundedConnection,
        (set, skipped): (DelayedSet, usize),
        max_bytes: usize,
        pause: Duration,
        why: &str,
        too_often: Vec<Vec<u8>>,
    ) -> Result<Option<Postponed>, ChoreError> {
        let (delayed, dead_letters) = (&self.keys().delayed_set(set), &self.keys().dead_letters);
        // On a cluster the keys can be on different nodes, so it is postponed again and again.
        let given_up = if self.keys().is_cluster { Vec::new() } else { too_often };
        // A user without access to the dead letters can still postpone entries.
        let keys: &[&str] = if given_up.is_empty() { &[delayed] } else { &[delayed, dead_letters] };
        let mut eval = self.eval(scripts::POSTPONE, keys);
        let micros = pause.as_micros().to_string();
        eval.arg(skipped).arg(max_bytes).arg(micros).arg(why).arg(given_up);
        let action = || format!("postpone a delayed task in {delayed:?}");
        let reply = self.send(connection, delayed, &eval, action)?;
        let mut parts = list(reply).unwrap_or_default().into_iter();
        let (Some(Value::Int(size)), Some(beginning)) = (parts.next(), parts.next().and_then(bytes)) else {
            return Ok(None);
        };
        Ok(Some(Postponed { size, beginning, is_dead_letter: parts.next().is_some() }))
    }

    /// Moves entries on a cluster, where the keys can be on different nodes: adds each task and then removes its entry,
    /// so that a task can be there twice, but is never lost.
    fn move_on_cluster(
        &self,
        connection: &mut BoundedConnection,
        moves: &[PlannedMove],
    ) -> Result<MoveReport, ChoreError> {
        let keys = self.keys();
        let source = source_key(keys, moves);
        // Entries that cannot be removed would be added again and again.
        let check = self.eval(scripts::CHECK_REMOVAL, &[&source]);
        self.send(connection, &source, &check, || moving(keys, moves))?;
        let LockReport { mut results, taken, named, error } = self.take_locks(connection, moves)?;
        let (ids, add_error) = match self.add_moved(connection, moves, &named, &mut results) {
            Ok(added) => added,
            Err(error) => {
                // If the tasks may have been added, or the next leader may have added them by now, the locks stay: the
                // next attempt recognises them.
                if matches!(&error, ChoreError::Failed(error) if error.kind() != ErrorKind::Unknown) {
                    self.release_locks(connection, &taken);
                }
                return Err(error);
            }
        };
        let report = MoveReport { results, error: error.or(add_error), is_error_isolated: true };
        self.remove_moved(connection, moves, report, &ids)
    }

    /// Takes the locks that entries need, on a cluster. An entry whose lock is refused stays. If a node does not
    /// answer, all later entries that need a lock stay, too, since each call might take as long.
    pub(crate) fn take_locks<'a>(
        &self,
        connection: &mut BoundedConnection,
        moves: &'a [PlannedMove],
    ) -> Result<LockReport<'a>, ChoreError> {
        let mut report = LockReport {
            results: Vec::with_capacity(moves.len()),
            taken: Vec::new(),
            named: BTreeMap::new(),
            error: None,
        };
        let mut is_unanswered = false;
        for planned in moves {
            let result = match planned.lock() {
                None => MoveResult::Moved,
                Some(_) if is_unanswered => MoveResult::Refused,
                Some((lock, lasts)) => {
                    let limit = self.unfenced_limit(connection)?;
                    match self.lock_request(lock, *lasts).take(connection, limit) {
                        // If it was not free, it is from an earlier attempt, which may not have added the task.
                        Ok(Some(taken)) => {
                            report.taken.extend(taken.was_free.then_some(lock));
                            report.named.insert(report.results.len(), taken.lock);
                            MoveResult::Moved
                        }
                        Ok(None) => MoveResult::Duplicate,
                        Err(error) => {
                            is_unanswered = error.outcome() != Outcome::Refused;
                            let name = &lock.name;
                            let action =
                                || format!("take the lock {name:?} of a delayed task (this is tried again)");
                            report.error.get_or_insert_with(|| Error::call(action(), error));
                            MoveResult::Refused
                        }
                    }
                }
            };
            report.results.push(result);
        }
        Ok(report)
    }

    /// Releases locks whose tasks were not added, within one call limit and the term: the next leader takes the same
    /// locks. It recognises those that are not released, or they expire.
    pub(crate) fn release_locks(&self, connection: &mut BoundedConnection, locks: &[&UniqueLock]) {
        let end = Instant::now() + connection.call_limit();
        for lock in locks {
            let limit = end.saturating_duration_since(Instant::now()).min(self.remaining());
            if limit.is_zero() {
                return;
            }
            self.lock_request(lock, Duration::ZERO).release(connection, limit).ok();
        }
    }

    pub(super) fn lock_request<'a>(&self, lock: &'a UniqueLock, lasts: Duration) -> LockRequest<'a> {
        let keys = self.keys().lock_keys(&lock.name, lock.scope());
        LockRequest { keys, value: &lock.value, lasts, ignores_maxmemory: true }
    }

    /// Adds the entries whose result is `Moved`, on a cluster. Changes it to `Refused` for those that the server
    /// refuses.
    pub(crate) fn add_moved(
        &self,
        connection: &mut BoundedConnection,
        moves: &[PlannedMove],
        named: &BTreeMap<usize, UniqueLock>,
        results: &mut [MoveResult],
    ) -> Result<AddReport, ChoreError> {
        let keys = self.keys();
        let target = target_key(keys, moves);
        let mut add = match *target == keys.dead_letters {
            true => self.eval(scripts::ADD_DEAD_LETTERS, &[target]),
            false => self.eval(ADD_TASKS, &[target, &keys.stream_index()]),
        };
        let mut added = Vec::with_capacity(moves.len());
        for ((position, planned), result) in
            moves.iter().enumerate().zip(results).filter(|(_, result)| **result == MoveResult::Moved)
        {
            match &planned.target {
                MoveTarget::Stream { message, .. } => {
                    let renamed = named.get(&position).map(|lock| lock.put_into(message));
                    add.arg(renamed.as_deref().unwrap_or(message)).arg(&planned.retry).arg(&planned.headers)
                }
                MoveTarget::DeadLetters(why) => add.arg(&planned.entry).arg(why),
            };
            added.push(result);
        }
        let (mut ids, mut error) = (Vec::new(), None);
        if added.is_empty() {
            return Ok((ids, error));
        }
        let failed = |error| Error::call(moving(keys, moves), error);
        let reply = self.send(connection, target, &add, || moving(keys, moves))?;
        let replies = list(reply).filter(|replies| replies.len() == added.len());
        for (result, reply) in added.into_iter().zip(replies.ok_or_else(|| failed(malformed()))?) {
            if let Value::ServerError(refused) = &reply {
                *result = MoveResult::Refused;
                error.get_or_insert_with(|| failed(USAGE.refused(refused)));
            } else {
                ids.push(bytes(reply).ok_or_else(|| failed(malformed()))?);
            }
        }
        Ok((ids, error))
    }

    /// Removes the entries that were added under these ids, and those that are dropped, on a cluster.
    pub(crate) fn remove_moved(
        &self,
        connection: &mut BoundedConnection,
        moves: &[PlannedMove],
        report: MoveReport,
        ids: &[Vec<u8>],
    ) -> Result<MoveReport, ChoreError> {
        if report.left() == moves.len() {
            return Ok(report);
        }
        let keys = self.keys();
        let source = source_key(keys, moves);
        let mut remove = self.eval(scripts::REMOVE_DELAYED, &[&source]);
        let removed = moves.iter().zip(&report.results).filter(|(_, result)| **result != MoveResult::Refused);
        removed.for_each(|(planned, _)| _ = remove.arg(&planned.entry));
        let Err(error) = self.send(connection, &source, &remove, || moving(keys, moves)) else {
            return Ok(report);
        };
        // The entries are moved again, here or by the next leader. So the tasks that were added are deleted, unless the
        // entries may have been removed. The locks stay, since the tasks may run already; the next attempt recognises
        // them.
        let may_be_removed =
            matches!(&error, ChoreError::Failed(error) if error.kind() == ErrorKind::Unknown);
        if !may_be_removed && !ids.is_empty() {
            let target = target_key(keys, moves);
            connection.send(target, cmd("XDEL").arg(target).arg(ids)).ok();
        }
        Err(error)
    }
}

fn parse_due(reply: Value) -> Option<DueEntries> {
    let mut parts = list(reply)?.into_iter();
    let now_micros = text(&parts.next()?)?.parse::<u64>().ok()?;
    let entries = list(parts.next()?)?.into_iter().map(bytes).collect::<Option<_>>()?;
    let next = match parts.next() {
        None | Some(Value::Nil) => None,
        Some(Value::Double(score)) => Some(score),
        Some(score) => Some(text(&score)?.parse::<f64>().ok()?),
    };
    // An infinite score is never due, and a negative one is.
    let until = |score: f64| {
        Duration::try_from_secs_f64(score.max(0.0))
            .map_or(Duration::MAX, |due| due.saturating_sub(Duration::from_micros(now_micros)))
    };
    Some(DueEntries { entries, next: next.map(until) })
}

/// The key of the set that these entries come from.
fn source_key(keys: &QueueKeys, moves: &[PlannedMove]) -> String {
    keys.delayed_set(moves.first().map(|planned| planned.source).unwrap_or_default())
}

/// The key of the stream that these entries go to.
fn target_key<'a>(keys: &'a QueueKeys, moves: &[PlannedMove]) -> &'a String {
    match moves.first().is_some_and(PlannedMove::is_unreadable) {
        true => &keys.dead_letters,
        false => &keys.stream,
    }
}

/// The action for errors, see [`Error::call`].
fn moving(keys: &QueueKeys, moves: &[PlannedMove]) -> String {
    let (tasks, target) = (counted(moves.len(), "delayed task"), target_key(keys, moves));
    match moves.first().is_some_and(PlannedMove::is_unreadable) {
        true => format!("move {tasks} that cannot be read to the stream {target:?} (this is tried again)"),
        false => format!("move {tasks} to the stream {target:?}"),
    }
}
