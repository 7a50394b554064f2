//! Which unique lock a schedule's task needs, and whose turn it is when several schedules need the same one.

use std::collections::HashMap;
use std::time::Duration;

use serde_json::value::RawValue;

use crate::runner::error::Error;
use crate::runner::leader::term::Chores;
use crate::runner::model::{AnyTask, ScheduleRecord};

/// For how many ms a waiting schedule keeps its turn without asking again. It asks at least once a second, unless it is gone.
const TURN_LASTS: u64 = 3000;

/// A lock's name, and how long it lasts.
pub(super) type ScheduleLock = (String, Duration);

/// The lock of each schedule's task, or why its message is unreadable. If the stored message has none, this instance's
/// definition of the task decides.
///
/// A schedule gets no lock if the closure for its key fails or is slow. Its task's worker then takes the lock.
pub(super) fn locks_of(
    chores: &Chores,
    schedules: &[ScheduleRecord],
) -> Vec<Result<Option<ScheduleLock>, Error>> {
    let mut needing_closure = Vec::<(usize, AnyTask, Box<RawValue>)>::new();
    let mut lock_of = |(position, schedule): (usize, &ScheduleRecord)| {
        let message = schedule.task()?;
        Ok(match chores.tasks.get(&*message.task_name) {
            _ if schedule.is_paused || schedule.is_retired => None,
            _ if message.unique => Some((message.unique_key.to_string(), message.lock_lasts())),
            Some(task) if task.has_key_closure() => {
                needing_closure.push((position, task.clone(), message.payload.to_owned()));
                None
            }
            Some(task) => task.lock(message.payload)?,
            None => None,
        })
    };
    let mut locks = Vec::from_iter(schedules.iter().enumerate().map(&mut lock_of));

    if !needing_closure.is_empty() {
        let calls =
            needing_closure.into_iter().map(|(position, task, payload)| (position, task.lock(&payload)));
        for (position, lock) in chores.key_thread.start(calls).take() {
            locks[position] = Ok(lock.ok().flatten());
        }
    }
    locks
}

/// For each lock that schedules wait for, the oldest occurrence among them. Later ones leave the lock to it, so none starves.
#[derive(Debug, Default)]
pub(super) struct LockTurns(HashMap<String, Turn>);

/// Times are in Unix ms.
#[derive(Debug)]
struct Turn {
    schedule: String,
    due: u64,
    asked_at: u64,
}

impl LockTurns {
    /// Forgets the schedules that have stopped asking.
    pub(super) fn expire(&mut self, now: u64) {
        self.0.retain(|_, turn| turn.asked_at.abs_diff(now) < TURN_LASTS);
    }

    /// Whether another schedule waits for this lock with an older occurrence than `due`.
    pub(super) fn is_reserved(&self, lock: &str, schedule: &str, due: u64) -> bool {
        self.0.get(lock).is_some_and(|turn| turn.due < due && turn.schedule != schedule)
    }

    /// Notes that a schedule has found its lock taken.
    pub(super) fn waits(&mut self, lock: &str, schedule: &str, due: u64, now: u64) {
        if self.0.get(lock).is_none_or(|turn| due < turn.due || turn.schedule == schedule) {
            self.0.insert(lock.to_owned(), Turn { schedule: schedule.to_owned(), due, asked_at: now });
        }
    }

    /// Notes that a schedule no longer waits for its lock.
    pub(super) fn leaves(&mut self, lock: &str, schedule: &str) {
        if self.0.get(lock).is_some_and(|turn| turn.schedule == schedule) {
            self.0.remove(lock);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_reserved_for_the_oldest_occurrence_until_that_leaves_or_stops_asking() {
        let mut turns = LockTurns::default();
        turns.waits("lock", "newer", 20, 100);
        turns.waits("lock", "older", 10, 100);
        turns.waits("lock", "newer", 20, 200);
        assert!(turns.is_reserved("lock", "newer", 20));
        assert!(!turns.is_reserved("lock", "older", 10));
        assert!(!turns.is_reserved("lock", "as old", 10));
        assert!(!turns.is_reserved("another lock", "newer", 20));

        turns.leaves("lock", "newer");
        turns.expire(100 + TURN_LASTS - 1);
        assert!(turns.is_reserved("lock", "newer", 20));
        turns.expire(100 + TURN_LASTS);
        assert!(!turns.is_reserved("lock", "newer", 20));

        turns.waits("lock", "older", 10, 100);
        turns.leaves("lock", "older");
        assert!(!turns.is_reserved("lock", "newer", 20));
    }
}
