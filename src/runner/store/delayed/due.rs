//! Reading the delayed tasks that are due, and moving them to the stream or the dead letters.
//!
//! An *entry* is a member of a sorted set of delayed tasks. It is a *duplicate*, and is dropped, if another task holds its
//! unique lock. It is *awaited* if its end has to be recorded, for example as a result or in its batch. The *workflow* set
//! holds follow-ups and members of batches. The *fence* makes a script fail once the leader's term has ended.

use std::time::Duration;

use redis::{Cmd, Value};

use super::moves::{MoveReport, MoveResult, MoveTarget, PlannedMove, moving, source_key, target_key};
use super::{DelayedStore, micros_of};
use crate::base::millis;
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::Ending;
use crate::runner::store::connection::USAGE;
use crate::runner::store::reply::{decode, list, malformed, text};
use crate::runner::store::script::id_seed;
use crate::runner::store::settle::command::is_awaited;
use crate::runner::store::{ChoreError, ChoreFence, DelayedSet, Script, Session, script};

const MOVE_DUE: Script = script!("delayed/move_due");
const READ_DUE: Script = script!("delayed/read_due");
const POSTPONE: Script = script!("delayed/postpone");
/// How many entries one call reads. Moving one takes up to nine arguments, and a command must have fewer than 3,000.
pub(crate) const MAX_ENTRIES: usize = 320;

/// Which of the due entries one call handles.
#[derive(Clone, Copy)]
pub(crate) struct DueWindow {
    pub(crate) set: DelayedSet,
    /// How many entries at the beginning it skips.
    pub(crate) skipped: usize,
    /// How many bytes of entries it handles. A single entry can have more.
    pub(crate) max_bytes: usize,
}

/// Entries that are due, as many as fit into one call.
#[derive(Debug, PartialEq)]
pub(crate) struct DueEntries {
    pub(crate) entries: Vec<Vec<u8>>,
    /// How long until the next entry after them is due.
    pub(crate) next: Option<Duration>,
    /// Some of the entries after them, each with the time until it is due.
    pub(crate) upcoming: Vec<(Duration, Vec<u8>)>,
}

/// What to do with a delayed task that is too large to move in time.
pub(crate) struct Postponement<'a> {
    pub(crate) pause: Duration,
    /// The [beginnings](Postponed::beginning) of the tasks that become dead letters instead.
    pub(crate) given_up: &'a [Vec<u8>],
    /// The error of such a dead letter.
    pub(crate) why: &'a str,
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
    /// Reads entries that are due by the server's clock.
    pub(crate) fn read_due(&mut self, window: DueWindow) -> Result<DueEntries, Error> {
        self.read_due_after(None, window, Duration::ZERO)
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
        window: DueWindow,
        ahead: Duration,
    ) -> Result<DueEntries, Error> {
        let move_command = (!moves.is_empty()).then(|| self.move_command(fence, moves));
        self.read_due_after(move_command, window, ahead)
    }

    /// Moves entries that all have the same source and target. After an error of the call, each of them may have been moved.
    pub(crate) fn move_entries(
        &mut self,
        fence: &ChoreFence<'_>,
        moves: &[PlannedMove],
    ) -> Result<MoveReport, ChoreError> {
        // Follow-ups and members of batches have their own script, which also counts them in their batches.
        if moves.first().is_some_and(|first| first.source == DelayedSet::Workflow && !first.is_unreadable()) {
            return self.enqueue_due(fence, moves);
        }

        let mut report = if self.session.keys.is_cluster {
            self.move_on_cluster(fence, moves)?
        } else {
            self.move_on_server(fence, moves)?
        };
        self.end_dropped(moves, &mut report);
        Ok(report)
    }

    /// Postpones the first task in the window, if it is due and alone has more bytes than the window. If it was given up,
    /// it becomes a dead letter instead. Returns `None` if there is no such task.
    pub(crate) fn postpone(
        &mut self,
        fence: &ChoreFence<'_>,
        window: DueWindow,
        postponement: &Postponement<'_>,
    ) -> Result<Option<Postponed>, ChoreError> {
        let keys = self.session.keys;
        let set = keys.delayed_set(window.set);
        // The script cannot make a dead letter on a cluster, where the keys can be on different nodes, nor from the workflow
        // set, since the task's batch would not count it. There the task is postponed again and again.
        let can_give_up = !keys.is_cluster && window.set != DelayedSet::Workflow;
        let given_up = if can_give_up { postponement.given_up } else { &[] };

        // A user without access to the dead letters can still postpone entries.
        let script_keys: &[&str] = if given_up.is_empty() { &[&set] } else { &[&set, &keys.dead_letters] };
        let mut eval = fence.eval(POSTPONE, script_keys);
        eval.arg(window.skipped).arg(window.max_bytes).arg(postponement.pause.as_micros().to_string());
        eval.arg(postponement.why).arg(given_up);

        let action = || format!("postpone a delayed task in {set:?}");
        let reply: Option<_> = fence.query(&mut self.session, &set, &eval, action)?;
        Ok(reply.map(|(size, beginning, is_dead_letter)| Postponed { size, beginning, is_dead_letter }))
    }

    /// Reads due entries, in one round trip with a `first` command whose reply does not matter.
    fn read_due_after(
        &mut self,
        first: Option<Cmd>,
        window: DueWindow,
        ahead: Duration,
    ) -> Result<DueEntries, Error> {
        let key = &self.session.keys.delayed_set(window.set);
        let mut read = READ_DUE.eval(&[key]);
        read.arg(MAX_ENTRIES).arg(window.max_bytes).arg(window.skipped).arg(micros_of(ahead));

        let mut replies = self.session.connection.send_in_any_order(key, first.iter().chain([&read]));
        let reply = replies.pop().unwrap_or_else(|| Err(malformed()));
        reply
            .and_then(parse_due)
            .map_err(|error| Error::call(format!("read the delayed tasks in {key:?}"), error))
    }

    /// Moves entries with one script, which also takes their locks.
    fn move_on_server(
        &mut self,
        fence: &ChoreFence<'_>,
        moves: &[PlannedMove],
    ) -> Result<MoveReport, ChoreError> {
        let keys = self.session.keys;
        let eval = self.move_command(fence, moves);
        let reply = fence.send(&mut self.session, &source_key(keys, moves), &eval, || moving(keys, moves))?;

        let failed = |error| Error::call(moving(keys, moves), error);
        let replies = list(reply).filter(|replies| replies.len() == moves.len());
        let mut report =
            MoveReport { results: Vec::with_capacity(moves.len()), error: None, is_error_isolated: false };
        for reply in replies.ok_or_else(|| failed(malformed()))? {
            let result = match (&reply, text(&reply)) {
                (Value::ServerError(refused), _) => {
                    report.error.get_or_insert_with(|| failed(USAGE.refused(refused)));
                    MoveResult::Refused
                }
                (_, Some("moved")) => MoveResult::Moved,
                (_, Some("duplicate")) => MoveResult::Duplicate,
                // The script's only other word is "gone".
                (_, Some(_)) => MoveResult::Gone,
                (_, None) => return Err(failed(malformed()).into()),
            };
            report.results.push(result);
        }
        Ok(report)
    }

    /// The call of `move_due.lua`. It takes two keys for each lock, a seed for the new stream ids, and seven arguments for
    /// each move: its kind, the entry, its message or why it is unreadable, the `retry` field with which the task keeps its
    /// id, its lock's value and duration, and its headers.
    fn move_command(&self, fence: &ChoreFence<'_>, moves: &[PlannedMove]) -> Cmd {
        let Session { store, keys, .. } = self.session;
        let locks = moves.iter().filter_map(PlannedMove::lock);
        let lock_keys = Vec::from_iter(locks.flat_map(|(lock, _)| keys.lock_keys(&lock.name, lock.scope())));
        let source = source_key(keys, moves);
        // The index finds a task's stream entry by the task's id.
        let index = keys.stream_index();
        // Only the keys that are needed, since the user may lack access to others.
        let all_keys = [&source, target_key(keys, moves), &index].into_iter().chain(&lock_keys);
        let mut eval = fence.eval(MOVE_DUE, &Vec::from_iter(all_keys.map(String::as_str)));
        eval.arg(id_seed());

        for planned in moves {
            // The script leaves an awaited duplicate in its set, so that `end_dropped` can end it there.
            let (kind, message_or_why) = match &planned.target {
                MoveTarget::Stream { message, lock: Some(_) } if is_awaited(store, &planned.entry) => {
                    ("awaited", message)
                }
                MoveTarget::Stream { message, .. } => ("plain", message),
                MoveTarget::DeadLetters(why) => ("dead", why),
            };
            eval.arg(kind).arg(&planned.entry).arg(message_or_why).arg(&planned.retry);
            match planned.lock() {
                Some((lock, lasts)) => eval.arg(&lock.value).arg(millis(*lasts)),
                // No lock value, and no duration.
                None => eval.arg("").arg(""),
            };
            eval.arg(&planned.headers);
        }
        eval
    }

    /// Records the end of the duplicates and the new dead letters that somebody awaits. A failure goes into the report.
    fn end_dropped(&mut self, moves: &[PlannedMove], report: &mut MoveReport) {
        let Session { store, keys, .. } = self.session;
        let source = source_key(keys, moves);
        let mut endings = self.session.endings();

        for (planned, result) in moves.iter().zip(&mut report.results) {
            let entry = &planned.entry;
            let error = match (*result, &planned.target) {
                (MoveResult::Duplicate, _) if is_awaited(store, entry) => {
                    // The move has left it in its set. This removes it, and it ends as cancelled.
                    endings.cancel_member(&source, entry).err()
                }
                (MoveResult::Moved, MoveTarget::DeadLetters(why)) if is_awaited(store, entry) => {
                    // The move has removed it, so there is no set to name.
                    endings.end_delayed(None, &[entry], Ending::Dead, why).err()
                }
                _ => None,
            };
            let Some(error) = error else { continue };

            // A duplicate that could not be ended is still in its set.
            if *result == MoveResult::Duplicate {
                *result = MoveResult::Refused;
            }
            report
                .error
                .get_or_insert(Error::call("store the result of a delayed task that will not run", error));
        }
    }
}

/// Reads the reply of `read_due.lua`.
fn parse_due(reply: Value) -> Result<DueEntries, CallError> {
    // The server's time, the due entries, the score of the entry behind them, and `[entry, score]` of those due soon.
    let (now_micros, entries, next_score, upcoming): (_, _, Option<f64>, Vec<Value>) = decode(reply)?;
    let now = Duration::from_micros(now_micros);
    // A score is in Unix seconds. An infinite one is never due, and a negative one is.
    let time_until = |score: f64| {
        Duration::try_from_secs_f64(score.max(0.0)).map_or(Duration::MAX, |due| due.saturating_sub(now))
    };

    let upcoming = upcoming.into_iter().map(|pair| {
        let (entry, score) = decode(pair)?;
        Ok((time_until(score), entry))
    });
    Ok(DueEntries {
        entries,
        next: next_score.map(time_until),
        upcoming: upcoming.collect::<Result<_, CallError>>()?,
    })
}
