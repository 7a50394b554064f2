//! The model's coalescing keys. A task's number is its place in the order of dispatches.

use super::{Job, Kind, Model, ModelTask, State};

/// What holds back the first task in a key's line.
#[derive(Debug, Default)]
pub(super) struct KeyWaits {
    is_debouncing: bool,
    pub(super) is_postponed: bool,
}

impl ModelTask {
    pub(super) fn key(&self) -> String {
        format!("{:?}", self.job.lane())
    }

    fn supersedes(&self, other: &Self) -> bool {
        self.job.number > other.job.number
            && (self.open_batch.is_none() || self.open_batch == other.open_batch)
    }

    fn replace(&mut self) {
        (self.state, self.is_replaced) = (State::Ended, true);
    }
}

impl Model {
    /// The other unfinished tasks that have joined the key of a coalescing task.
    fn rivals(&self, number: usize) -> Vec<usize> {
        let job = &self.tasks[number].job;
        let is_rival =
            |other: &ModelTask| job.kind.coalesces() && other.is_open() && other.job.lane() == job.lane();
        self.lined_up
            .iter()
            .copied()
            .filter(|&other| other != number && is_rival(&self.tasks[other]))
            .collect()
    }

    fn is_superseded(&self, number: usize) -> bool {
        self.rivals(number).iter().any(|&other| self.tasks[other].supersedes(&self.tasks[number]))
    }

    /// Ends the waiting tasks that this one supersedes. Returns whether one of them was in the queue.
    fn replace_older(&mut self, new: usize) -> bool {
        let rivals = self.rivals(new);
        let is_replaceable = |&old: &usize| match self.tasks[old].state {
            State::Limited | State::Failing => true,
            // One that was running when its successor came keeps its turn after a hand-back.
            State::Waiting => !rivals.iter().any(|&other| self.tasks[other].supersedes(&self.tasks[old])),
            _ => false,
        };
        let older = rivals.iter().copied().filter(|&old| self.tasks[new].supersedes(&self.tasks[old]));
        let older = Vec::from_iter(older.filter(is_replaceable));
        let was_queued = older.iter().any(|&old| self.tasks[old].state == State::Waiting);
        older.into_iter().for_each(|old| self.tasks[old].replace());
        was_queued
    }

    /// Puts a task into its lane, unless a newer one is there.
    pub(super) fn join_lane(&mut self, new: usize) {
        if self.is_superseded(new) {
            return self.tasks[new].replace();
        }
        let (was_queued, rivals) = (self.replace_older(new), self.rivals(new));
        let waits = self.waits.entry(self.tasks[new].key()).or_default();
        match was_queued && rivals.is_empty() {
            true => *waits = KeyWaits::default(),
            false => waits.is_debouncing = self.tasks[new].job.kind == Kind::Debounced,
        }
        let is_later = |other: &usize| {
            *other > new && rivals.contains(other) && self.tasks[*other].state == State::Limited
        };
        self.lined_up.insert(self.lined_up.iter().position(is_later).unwrap_or(self.lined_up.len()), new);
    }

    /// A member that takes the place of a task in the queue no longer waits for a quiet time.
    pub(super) fn seal_member(&mut self, member: usize) {
        if self.replace_older(member) {
            self.waits.remove(&self.tasks[member].key());
        }
    }

    /// Applies the end of a run to its key.
    pub(super) fn leave_key(&mut self, number: usize, is_postponed: bool) {
        let task = &self.tasks[number];
        if !task.job.kind.coalesces() || task.is_cancelled {
            return;
        }
        if task.state == State::Failing {
            self.waits.entry(task.key()).or_default().is_postponed = is_postponed;
            if self.is_superseded(number) {
                self.tasks[number].replace();
            }
            return;
        }
        if task.state == State::Ended {
            let newest = self.newest_successes.entry(task.key()).or_default();
            *newest = number.max(*newest);
        }
        (self.tasks[number].finished_at, self.tasks[number].open_batch) = (self.steps, None);
        self.replace_older(number);
    }

    pub(super) fn forget_keys_without_letters(&mut self) {
        self.newest_successes
            .retain(|key, _| self.tasks.iter().any(|task| task.state == State::Dead && task.key() == *key));
    }

    pub(super) fn is_stale_letter(&self, task: &ModelTask) -> bool {
        self.newest_successes.get(&task.key()).is_some_and(|newest| *newest > task.job.number)
    }

    /// Whether a requeue by this job's name leaves all other letters alone. Several would join their keys in any order.
    pub(crate) fn requeues_no_other(&self, job: &Job) -> bool {
        let letters = self.tasks.iter().filter(|task| task.state == State::Dead && task.job != *job);
        letters
            .filter(|task| (task.job.kind, task.job.queue) == (job.kind, job.queue))
            .all(|task| self.is_stale_letter(task))
    }

    /// Marks the first task of each line that has to wait, and forgets the keys without tasks.
    pub(super) fn apply_waits(&mut self) {
        let Self { tasks, lined_up, waits, .. } = self;
        lined_up.iter().for_each(|&task| tasks[task].is_debouncing = false);
        waits.retain(|key, waits| {
            let own = Vec::from_iter(lined_up.iter().copied().filter(|&task| tasks[task].key() == *key));
            if let Some(&first) = own.iter().find(|&&task| tasks[task].state == State::Limited) {
                tasks[first].is_debouncing = waits.is_debouncing || waits.is_postponed;
            }
            !own.is_empty()
        });
    }

    /// Each key's newest payload has run last, still waits or is a dead letter, unless it was cancelled or has expired. An
    /// older one may run after it only if that became due or was requeued after its end, and after a success only by
    /// its id.
    pub(crate) fn assert_newest_payloads_win(&self) {
        let tasks = || self.tasks.iter().filter(|task| task.job.kind.coalesces());
        // A batch that was cancelled before its seal excuses only its own members.
        let counts = |task: &ModelTask| task.open_batch.is_none_or(|batch| !self.batches[batch].is_cancelled);
        for task in tasks() {
            let newer =
                || tasks().filter(|it| it.job.lane() == task.job.lane() && it.job.number > task.job.number);
            assert!(
                !task.is_replaced || !counts(task) || newer().any(counts),
                "the newest is lost: {task:?}"
            );
            let is_outdated = newer().any(|it| {
                let has_succeeded = self.results.get(&it.job.number) == Some(&"succeeded");
                it.finished_at > task.died_at.filter(|_| has_succeeded).unwrap_or(task.joined_at)
            });
            assert!(task.state != State::Running || !is_outdated, "it runs after a newer one: {task:?}");
        }
    }
}
