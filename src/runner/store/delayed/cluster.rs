//! Moving due tasks on a cluster, where a set, its stream and the locks can be on different nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use redis::{Value, cmd};

use super::DelayedStore;
use super::due::{MoveReport, MoveResult, MoveTarget, PlannedMove, moving, source_key, target_key};
use crate::base::Instant;
use crate::redis::Outcome;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::UniqueLock;
use crate::runner::store::connection::USAGE;
use crate::runner::store::dispatch::ADD_MOVED;
use crate::runner::store::locks::LockRequest;
use crate::runner::store::reply::{bytes, list, malformed};
use crate::runner::store::script::id_seed;
use crate::runner::store::settle::command::is_awaited;
use crate::runner::store::{BoundedConnection, ChoreError, ChoreFence, Script, script};

const ADD_DEAD_LETTERS: Script = script!("delayed/add_dead_letters");
const REMOVE_DELAYED: Script = script!("delayed/remove");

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

impl DelayedStore<'_> {
    /// Moves entries on a cluster, where the keys can be on different nodes: adds each task and then removes its entry,
    /// so that a task can be there twice, but is never lost.
    pub(super) fn move_on_cluster(
        &mut self,
        fence: &ChoreFence<'_>,
        moves: &[PlannedMove],
    ) -> Result<MoveReport, ChoreError> {
        let keys = self.session.keys;
        let source = source_key(keys, moves);
        // Entries that cannot be removed would be added again and again.
        let check = fence.eval(REMOVE_DELAYED, &[&source]);
        fence.send(&mut self.session, &source, &check, || moving(keys, moves))?;
        let LockReport { mut results, taken, named, error } = self.take_locks(fence, moves)?;
        let (ids, add_error) = match self.add_moved(fence, moves, &named, &mut results) {
            Ok(added) => added,
            Err(error) => {
                // If the tasks may have been added, or the next leader may have added them by now, the locks stay: the
                // next attempt recognises them.
                if matches!(&error, ChoreError::Failed(error) if error.kind() != ErrorKind::Unknown) {
                    self.release_locks(fence, &taken);
                }
                return Err(error);
            }
        };
        let report = MoveReport { results, error: error.or(add_error), is_error_isolated: true };
        self.remove_moved(fence, moves, report, &ids)
    }

    /// Takes the locks that entries need, on a cluster. An entry whose lock is refused stays. If a node does not
    /// answer, all later entries that need a lock stay, too, since each call might take as long.
    pub(crate) fn take_locks<'a>(
        &mut self,
        fence: &ChoreFence<'_>,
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
                    let limit = fence.unfenced_limit(&self.session)?;
                    let request = LockRequest::for_stored_task(self.session.keys, lock, *lasts);
                    match self.session.locks().take(&request, limit) {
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
    pub(crate) fn release_locks(&mut self, fence: &ChoreFence<'_>, locks: &[&UniqueLock]) {
        let end = Instant::now() + self.session.call_limit();
        for lock in locks {
            let limit = end.saturating_duration_since(Instant::now()).min(fence.remaining());
            if limit.is_zero() {
                return;
            }
            let request = LockRequest::for_stored_task(self.session.keys, lock, Duration::ZERO);
            self.session.locks().give_back(&request, limit).ok();
        }
    }

    /// Adds the entries whose result is `Moved`, on a cluster. Changes it to `Refused` for those that the server
    /// refuses.
    pub(crate) fn add_moved(
        &mut self,
        fence: &ChoreFence<'_>,
        moves: &[PlannedMove],
        named: &BTreeMap<usize, UniqueLock>,
        results: &mut [MoveResult],
    ) -> Result<AddReport, ChoreError> {
        let keys = self.session.keys;
        let target = target_key(keys, moves);
        let mut add = match *target == keys.dead_letters {
            true => fence.eval(ADD_DEAD_LETTERS, &[target]),
            false => fence.eval(ADD_MOVED, &[target, &keys.stream_index()]).arg(id_seed()).take(),
        };
        let mut added = Vec::with_capacity(moves.len());
        for ((position, planned), result) in
            moves.iter().enumerate().zip(results).filter(|(_, result)| **result == MoveResult::Moved)
        {
            match &planned.target {
                MoveTarget::Stream { message, .. } => {
                    let renamed = named.get(&position).map(|lock| lock.put_into(message));
                    let fields = planned.fields(renamed.as_deref().unwrap_or(message));
                    add.arg(fields.len()).arg(fields)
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
        let reply = fence.send(&mut self.session, target, &add, || moving(keys, moves))?;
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
        &mut self,
        fence: &ChoreFence<'_>,
        moves: &[PlannedMove],
        report: MoveReport,
        ids: &[Vec<u8>],
    ) -> Result<MoveReport, ChoreError> {
        if report.left() == moves.len() {
            return Ok(report);
        }
        let keys = self.session.keys;
        let source = source_key(keys, moves);
        let mut remove = fence.eval(REMOVE_DELAYED, &[&source]);
        let removed = moves.iter().zip(&report.results).filter(|(planned, result)| match result {
            MoveResult::Duplicate => !is_awaited(self.session.store, &planned.entry),
            result => **result != MoveResult::Refused,
        });
        removed.for_each(|(planned, _)| _ = remove.arg(&planned.entry));
        let Err(error) = fence.send(&mut self.session, &source, &remove, || moving(keys, moves)) else {
            return Ok(report);
        };
        // The entries are moved again, here or by the next leader. So the tasks that were added are deleted, unless the
        // entries may have been removed. The locks stay, since the tasks may run already; the next attempt recognises
        // them.
        let may_be_removed =
            matches!(&error, ChoreError::Failed(error) if error.kind() == ErrorKind::Unknown);
        if !may_be_removed && !ids.is_empty() {
            let target = target_key(keys, moves);
            self.session.send(target, cmd("XDEL").arg(target).arg(ids)).ok();
        }
        Err(error)
    }
}
