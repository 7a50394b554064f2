//! The schedules that clients have set in one queue. There can be too many to read them all, so they have two indexes.
//!
//! - `fields.lua` describes their hash.
//! - `stored-due` scores each name by when the leader looks at it next. `done` alone decides what is due, so a score that is
//!   too early only costs a look. `NEVER_DUE_SCORE` and `PAUSED_SCORE` come after all times.
//! - `stored-names` sorts the names, for listings.
//!
//! While there is any, the hash of the declared schedules has the [marker](super::MARKER). It tells the leader to look, and keeps it
//! from forgetting the queue.

use redis::Value;

use super::group::Removals;
use super::replaced::ReplacedSchedule;
use super::{SCHEDULES_PER_CALL, ScheduleStore, not_read, parse_missed};
use crate::lua::constants::NEVER_DUE_SCORE;
use crate::redis::Repeat;
use crate::runner::error::Error;
use crate::runner::model::{DeclaredSchedule, ScheduleRecord};
use crate::runner::store::reply::{array, decode, list, malformed, text, unsigned};
use crate::runner::store::{ChoreError, ChoreFence, QueueStore, Script, script};
use crate::schedule::ScheduleTiming;

const SET_STORED: Script = script!("schedules/set_stored");
const READ_STORED: Script = script!("schedules/read_stored");
const POSTPONE_STORED: Script = script!("schedules/postpone_stored");
const REMOVE_STORED: Script = script!("schedules/remove_stored");

/// How many schedules one call reads, and after how many bytes it stops.
const MAX_READ: usize = 2 * SCHEDULES_PER_CALL;
const MAX_READ_BYTES: usize = 512 << 10;

/// The start of a range of an index, as far as one call reads it.
pub(crate) struct StoredRange {
    /// Empty only if the range is.
    pub(crate) schedules: Vec<ScheduleRecord>,
    /// The lowest score in the whole index.
    pub(crate) first_score: Option<u64>,
}

#[derive(PartialEq)]
pub(super) enum SetOutcome {
    Written,
    /// Nothing was written, since another client has taken the schedule or has used or cancelled the claim.
    Unclaimed,
}

impl ScheduleStore<'_> {
    /// Reads the first stored schedules that need a look at this time, in Unix ms.
    pub(crate) fn read_stored_due(&mut self, now: u64) -> Result<StoredRange, Error> {
        self.read_range(&self.session.keys.stored_due(), ["-inf", &now.to_string(), "BYSCORE"], MAX_READ)
    }

    /// Reads the first stored schedules with scores from `min` to `max`, as far as they fit into one call.
    pub(crate) fn read_stored_between(
        &mut self,
        min: u64,
        max: u64,
        limit: usize,
    ) -> Result<Vec<ScheduleRecord>, Error> {
        let index = self.session.keys.stored_due();
        Ok(self.read_range(&index, [&min.to_string(), &max.to_string(), "BYSCORE"], limit)?.schedules)
    }

    /// Reads the first stored schedules whose names come after this one, in as many calls as that takes.
    pub(crate) fn read_stored_after(
        &mut self,
        after: &str,
        limit: usize,
    ) -> Result<Vec<ScheduleRecord>, Error> {
        let index = self.session.keys.stored_names();
        let mut found = Vec::<ScheduleRecord>::new();
        while found.len() < limit {
            let from = format!("({}", found.last().map_or(after, |last| &last.name));
            let part = self.read_range(&index, [&from, "+", "BYLEX"], limit - found.len())?.schedules;
            if part.is_empty() {
                break;
            }
            found.extend(part);
        }
        Ok(found)
    }

    /// Removes these stored schedules, and returns how many of them there were.
    pub(crate) fn remove_stored(&mut self, names: &[&str], replicas: u32) -> Result<usize, Error> {
        names.chunks(SCHEDULES_PER_CALL).map(|part| Ok(self.send_removal(part, "", replicas)?.0)).sum()
    }

    /// Removes a stored schedule for the move with this claim. Returns the name's trace in this queue.
    pub(super) fn take_stored(
        &mut self,
        name: &str,
        claim: &str,
        removals: &mut Removals,
    ) -> Result<Option<String>, Error> {
        // A wait that failed here would leave the schedule in neither queue.
        let taken = self.send_removal(&[name], claim, 0);
        removals.note(taken.as_ref().map(|(count, _)| *count));
        taken.map(|(_, trace)| trace)
    }

    /// Gives later scores to stored schedules, by name, which [`read_stored_due`](Self::read_stored_due) has returned for `now`.
    pub(crate) fn postpone_stored(
        &mut self,
        fence: &ChoreFence<'_>,
        scores: &[(&str, u64)],
        now: u64,
    ) -> Result<(), ChoreError> {
        let key = self.session.keys.schedules();
        let index = self.session.keys.stored_due();
        for part in scores.chunks(SCHEDULES_PER_CALL) {
            let mut eval = fence.eval(POSTPONE_STORED, &[&key, &index]);
            eval.arg(now).arg(part);
            fence.send(&mut self.session, &key, &eval, || format!("postpone schedules in {index:?}"))?;
        }
        Ok(())
    }

    pub(super) fn read_stored(&mut self, name: &str) -> Result<Option<ScheduleRecord>, Error> {
        let only = format!("[{name}");
        Ok(self.read_range(&self.session.keys.stored_names(), [&only, &only, "BYLEX"], 1)?.schedules.pop())
    }

    /// Changes a stored schedule in this queue, or adds it if the queue still has this `claim`.
    pub(super) fn write_stored(
        &mut self,
        schedule: &DeclaredSchedule,
        replaced: Option<ReplacedSchedule>,
        claim: Option<&str>,
        replicas: u32,
    ) -> Result<SetOutcome, Error> {
        let DeclaredSchedule { name, timing, missed, message, .. } = schedule;
        let failed = |error| Error::call(format!("set the schedule {name:?}"), error);
        let new = ScheduleTiming::parse(timing).map_err(Error::options)?;
        let was_moved = replaced.as_ref().is_some_and(|old| old.was_moved);

        let now = self.session.server_millis().map_err(failed)?;
        let continues_from = replaced.as_ref().map(|old| old.continues_from(&new, now));
        let first_due = new.next_after(continues_from.unwrap_or(now));

        let keys = self.stored_keys();
        let mut eval = SET_STORED.eval(&keys.each_ref().map(String::as_str));
        eval.arg(name).arg(timing).arg(missed).arg(message);
        eval.arg(first_due.unwrap_or(NEVER_DUE_SCORE)).arg(self.session.keys.schedules_channel());
        eval.arg(continues_from.map(|time| time.to_string()).unwrap_or_default()).arg(was_moved);
        eval.arg(claim.unwrap_or_default());
        let reply = self
            .session
            .send_to_replicas(&keys[0], &eval, Repeat::AfterFailover, replicas)
            .map_err(failed)?;
        if reply == Value::Nil {
            self.check_undeclared("set", name)?;
            return Ok(SetOutcome::Unclaimed);
        }

        if let Some(old) = replaced.filter(|old| was_moved || old.timing.text != new.text) {
            old.log_losses(self.session.store, name, &new, now);
        }
        Ok(SetOutcome::Written)
    }

    /// Returns how many of these schedules there were, and the trace of a move. Only a move has a `claim`.
    fn send_removal(
        &mut self,
        names: &[&str],
        claim: &str,
        replicas: u32,
    ) -> Result<(usize, Option<String>), Error> {
        let keys = self.stored_keys();
        let mut eval = REMOVE_STORED.eval(&keys.each_ref().map(String::as_str));
        eval.arg(claim).arg(names);
        let reply =
            self.session.send_to_replicas(&keys[0], &eval, Repeat::AfterFailover, replicas).and_then(decode);
        reply.map_err(|error| Error::call(format!("remove a schedule from {:?}", keys[0]), error))
    }

    /// `range` has the arguments of `ZRANGE`.
    fn read_range(&mut self, index: &str, range: [&str; 3], limit: usize) -> Result<StoredRange, Error> {
        let key = self.session.keys.stored_schedules();
        let mut eval = READ_STORED.eval_with(&[&key, index], &range);
        eval.arg(limit.min(MAX_READ)).arg(MAX_READ_BYTES);
        let reply = self.session.send(&key, &eval);
        reply
            .and_then(|reply| parse_range(reply).ok_or_else(malformed))
            .map_err(|error| not_read(&key, error))
    }

    /// The keys of the scripts that set and remove.
    pub(super) fn stored_keys(&self) -> [String; 4] {
        let keys = self.session.keys;
        [keys.stored_schedules(), keys.stored_due(), keys.stored_names(), keys.schedules()]
    }
}

/// The error for a client that tries to `verb` a declared schedule.
pub(super) fn name_is_declared(verb: &str, name: &str, queue: &QueueStore) -> Error {
    Error::options(format!(
        "could not {verb} the schedule {name:?}: a runner declares it in queue {:?}, or did when the group last ran; \
         the name is free once the group runs without that periodic()",
        queue.name
    ))
}

fn parse_range(reply: Value) -> Option<StoredRange> {
    let [rows, first_score] = array(reply)?;
    Some(StoredRange {
        schedules: list(rows)?.into_iter().map(parse_row).collect::<Option<_>>()?,
        first_score: unsigned(&first_score),
    })
}

/// A schedule that lacks a necessary field gets no timing or no message. So it is still listed, and reported as unreadable.
fn parse_row(row: Value) -> Option<ScheduleRecord> {
    let [timing, missed, message, done, version, last, paused, name] = array(row)?;
    let times = unsigned(&done).zip(unsigned(&version));
    let (done_until, declared_at) = times.unwrap_or_default();
    Some(ScheduleRecord {
        name: text(&name)?.to_owned(),
        timing: times.and(text(&timing)).unwrap_or_default().to_owned(),
        missed: parse_missed(text(&missed)),
        message: text(&message).unwrap_or_default().to_owned(),
        done_until,
        declared_at,
        is_retired: false,
        revived_at: 0,
        last_id: text(&last).map(str::to_owned),
        is_paused: paused != Value::Nil,
        is_stored: true,
    })
}
