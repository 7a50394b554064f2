//! Moving due tasks on a cluster, where a set, its stream and the locks can be on different nodes.
//!
//! A move takes the locks, adds the tasks, and then removes their entries. So a task can be there twice, but is never lost.
//!
//! Only a unique task needs a lock. The lock's value is made from the entry, so a later attempt recognises it as its own.
//! If another task holds the lock, the entry is a *duplicate* and is dropped. It is *awaited* if its end has to be recorded,
//! for example as a result or in its batch. An error of kind `Unknown` means that the call may have been carried out.
//!
//! The *fence* makes a script fail once the leader's term has ended. Calls for locks have none, so they must end within the
//! term.

use std::collections::BTreeMap;

use redis::{Cmd, Value, cmd};

use super::DelayedStore;
use super::moves::{MoveReport, MoveResult, MoveTarget, PlannedMove, moving, source_key, target_key};
use crate::base::Instant;
use crate::redis::{CallError, Outcome};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::UniqueLock;
use crate::runner::store::connection::USAGE;
use crate::runner::store::dispatch::ADD_MOVED;
use crate::runner::store::locks::{CLUSTER_LOCKS, LockRequest, TakenLock};
use crate::runner::store::reply::{bytes, list, malformed};
use crate::runner::store::script::id_seed;
use crate::runner::store::settle::command::is_awaited;
use crate::runner::store::{ChoreError, ChoreFence, Script, Session, script};

const ADD_DEAD_LETTERS: Script = script!("delayed/add_dead_letters");
const REMOVE_DELAYED: Script = script!("delayed/remove");

/// The locks of some moves.
#[derive(Default)]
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

impl<'a> LockReport<'a> {
    /// Notes what has come of taking the lock of the entry at this position.
    fn note(&mut self, position: usize, lock: &'a UniqueLock, result: Result<Option<TakenLock>, CallError>) {
        match result {
            Ok(Some(taken)) => {
                // A lock that was not free is from an earlier attempt, which may have added the task. So it is left
                // out of those that are released after a failure.
                if taken.was_free {
                    self.taken.push(lock);
                }
                // A lock has two possible keys, and the message must name the one that was taken.
                self.named.insert(position, taken.lock);
                self.results[position] = MoveResult::Moved;
            }
            Ok(None) => self.results[position] = MoveResult::Duplicate,
            Err(error) => {
                let action = "take the unique lock of a delayed task (this is tried again)";
                self.error.get_or_insert_with(|| Error::call(action, error));
            }
        }
    }
}

/// The entries that were added to their target.
#[derive(Debug, Default)]
pub(crate) struct AddReport {
    /// Their new ids.
    pub(crate) ids: Vec<Vec<u8>>,
    /// Why the first of the others was refused.
    pub(crate) error: Option<Error>,
}

impl DelayedStore<'_> {
    /// Moves entries that all have the same source and target: takes their locks, adds the tasks, removes the entries.
    pub(super) fn move_on_cluster(
        &mut self,
        fence: &ChoreFence<'_>,
        moves: &[PlannedMove],
    ) -> Result<MoveReport, ChoreError> {
        // If the server refused to remove the entries, their tasks would be added again and again. So a removal of no
        // entries first checks that it would not.
        let keys = self.session.keys;
        let source = source_key(keys, moves);
        let remove_none = fence.eval(REMOVE_DELAYED, &[&source]);
        fence.send(&mut self.session, &source, &remove_none, || moving(keys, moves))?;

        let mut locks = self.take_locks(fence, moves)?;
        let added = match self.add_moved(fence, moves, &locks.named, &mut locks.results) {
            Ok(added) => added,
            Err(error) => {
                // The locks are released only if no task was added for certain. After a lost reply or the end of the term,
                // this leader or the next may have added them, so the locks stay. The next attempt recognises them.
                if matches!(&error, ChoreError::Failed(error) if error.kind() != ErrorKind::Unknown) {
                    self.release_locks(fence, &locks.taken);
                }
                return Err(error);
            }
        };

        let report = MoveReport {
            results: locks.results,
            error: locks.error.or(added.error),
            is_error_isolated: true,
        };
        self.remove_moved(fence, moves, report, &added.ids)
    }

    /// Takes the locks that entries need. An entry's result is `Moved` if it may be added now, `Duplicate` if another task
    /// holds its lock, and `Refused` if the call failed, so that it stays in its set. If a node does not answer, the
    /// entries of later round trips stay, too, since each might take as long.
    pub(crate) fn take_locks<'a>(
        &mut self,
        fence: &ChoreFence<'_>,
        moves: &'a [PlannedMove],
    ) -> Result<LockReport<'a>, ChoreError> {
        let mut report =
            LockReport { results: vec![MoveResult::Moved; moves.len()], ..LockReport::default() };
        let needed = Vec::from_iter(
            moves.iter().enumerate().filter_map(|(position, planned)| Some((position, planned.lock()?))),
        );
        for (position, _) in &needed {
            report.results[*position] = MoveResult::Refused;
        }

        let keys = self.session.keys;
        for part in needed.chunks(CLUSTER_LOCKS) {
            let limit = fence.unfenced_limit(&self.session)?;
            let requests =
                part.iter().map(|(_, (lock, lasts))| LockRequest::for_stored_task(keys, lock, *lasts));
            let results = self.session.locks().take_each(&Vec::from_iter(requests), limit);
            let is_unanswered = results
                .iter()
                .any(|result| result.as_ref().is_err_and(|error| error.outcome() != Outcome::Refused));

            for (&(position, (lock, _)), result) in part.iter().zip(results) {
                report.note(position, lock, result);
            }
            if is_unanswered {
                break;
            }
        }
        Ok(report)
    }

    /// Releases locks whose tasks were not added, within one call limit and the term: the next leader takes the same
    /// locks. It recognises those that are not released, or they expire.
    pub(crate) fn release_locks(&mut self, fence: &ChoreFence<'_>, locks: &[&UniqueLock]) {
        let end = Instant::now() + self.session.call_limit();
        for part in locks.chunks(CLUSTER_LOCKS) {
            let limit = end.time_left().min(fence.remaining());
            if limit.is_zero() {
                return;
            }
            self.session.locks().release_either_key(part, limit).for_each(drop);
        }
    }

    /// Adds the entries whose result is `Moved`, and changes it to `Refused` for those that the server refuses. `named`
    /// has the lock that a message must name, by its position.
    ///
    /// Before the call, `Moved` only means that the entry needs no lock or has got it. `results` has one for each move.
    pub(crate) fn add_moved(
        &mut self,
        fence: &ChoreFence<'_>,
        moves: &[PlannedMove],
        named: &BTreeMap<usize, UniqueLock>,
        results: &mut [MoveResult],
    ) -> Result<AddReport, ChoreError> {
        let positions =
            Vec::from_iter((0..moves.len()).filter(|position| results[*position] == MoveResult::Moved));
        if positions.is_empty() {
            return Ok(AddReport::default());
        }

        let keys = self.session.keys;
        let target = target_key(keys, moves);
        // The script for tasks also lists them in the index that finds a task by its id, and makes stream ids from a seed.
        let mut add = if *target == keys.dead_letters {
            fence.eval(ADD_DEAD_LETTERS, &[target])
        } else {
            fence.eval(ADD_MOVED, &[target, &keys.stream_index()]).arg(id_seed()).take()
        };
        for position in &positions {
            append_entry(&mut add, &moves[*position], named.get(position));
        }
        let reply =
            self.session.moving(|session| fence.send(session, target, &add, || moving(keys, moves)))?;

        let failed = |error| Error::call(moving(keys, moves), error);
        // One reply for each entry that was sent: its new id, or the server's refusal.
        let replies = list(reply).filter(|replies| replies.len() == positions.len());
        let mut report = AddReport::default();
        for (position, reply) in positions.into_iter().zip(replies.ok_or_else(|| failed(malformed()))?) {
            if let Value::ServerError(refused) = &reply {
                results[position] = MoveResult::Refused;
                report.error.get_or_insert_with(|| failed(USAGE.refused(refused)));
            } else {
                report.ids.push(bytes(reply).ok_or_else(|| failed(malformed()))?);
            }
        }
        Ok(report)
    }

    /// Removes from their set the entries that were added, and the duplicates that nobody awaits. Passes the report on.
    ///
    /// `ids` are those that the added tasks got in their target. They serve to delete the tasks again if this fails.
    pub(crate) fn remove_moved(
        &mut self,
        fence: &ChoreFence<'_>,
        moves: &[PlannedMove],
        report: MoveReport,
        ids: &[Vec<u8>],
    ) -> Result<MoveReport, ChoreError> {
        let are_all_refused = report.left() == moves.len();
        if are_all_refused {
            return Ok(report);
        }

        let Session { store, keys, .. } = self.session;
        let source = source_key(keys, moves);
        let mut remove = fence.eval(REMOVE_DELAYED, &[&source]);
        for (planned, result) in moves.iter().zip(&report.results) {
            let stays = match result {
                MoveResult::Refused => true,
                // An awaited one is removed later, by the script that records its end.
                MoveResult::Duplicate => is_awaited(store, &planned.entry),
                MoveResult::Moved | MoveResult::Gone => false,
            };
            if !stays {
                remove.arg(&planned.entry);
            }
        }
        let Err(error) =
            fence.send_while_protected(&mut self.session, &source, &remove, || moving(keys, moves))
        else {
            return Ok(report);
        };

        // The removal has failed, so the entries will be moved again. To avoid a second copy, the tasks that were added are
        // deleted, unless the entries may be gone after all: that could lose them. The locks stay, since the tasks may run
        // already; the next attempt recognises them.
        let may_be_removed =
            matches!(&error, ChoreError::Failed(error) if error.kind() == ErrorKind::Unknown);
        if !may_be_removed && !ids.is_empty() {
            let target = target_key(keys, moves);
            self.session.send(target, cmd("XDEL").arg(target).arg(ids)).ok();
        }
        Err(error)
    }
}

/// Appends the arguments for one entry: its fields for the stream, or its member and error for the dead letters.
fn append_entry(add: &mut Cmd, planned: &PlannedMove, taken_lock: Option<&UniqueLock>) {
    match &planned.target {
        MoveTarget::Stream { message, .. } => {
            let with_lock = taken_lock.map(|lock| lock.put_into(message));
            let fields = planned.fields(with_lock.as_deref().unwrap_or(message));
            add.arg(fields.len()).arg(fields)
        }
        MoveTarget::DeadLetters(why) => add.arg(&planned.entry).arg(why),
    };
}
