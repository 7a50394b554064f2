//! The follow-ups, batches and results of a test client. Results and finished batches never expire here.

use std::sync::MutexGuard;
use std::thread;
use std::time::Duration;

use super::{DispatchedTask, State, TestQueue, coalesce};
use crate::base::{Instant, locked};
use crate::runner::error::Error;
use crate::runner::model::{
    BatchInfo, Completion, Effects, FollowUp, PreparedTask, Progress, SavedRun, Tag, TaskMessage,
};
use crate::runner::store::{BatchChange, DueTime};

/// How often a waiter reads its record. A test queue sends no notifications.
const POLL_EVERY: Duration = Duration::from_millis(1);

/// What a server would keep for a task between its runs.
#[derive(Clone, Debug, Default)]
pub(in crate::runner::client) struct TestRun {
    pub(in crate::runner::client) saved: SavedRun,
    pub(in crate::runner::client) finished_batch: Option<BatchInfo>,
}

#[derive(Debug)]
pub(super) struct TestBatch {
    /// Its counts have only the follow-ups that were dropped as duplicates.
    info: BatchInfo,
    final_task: Option<PreparedTask>,
    is_sealed: bool,
}

impl DispatchedTask {
    /// `None` until it has ended.
    fn outcome(&self) -> Option<Completion<String>> {
        let completion = self.completion.clone().filter(|_| !self.is_cancelled);
        matches!(self.state, State::Ended).then(|| completion.unwrap_or(Completion::Cancelled))
    }

    fn is_in(&self, batch: &str) -> bool {
        Tag::parse(&self.tag).batch == Some(batch)
    }
}

impl TestQueue {
    /// Stores what a run has left, around `end`, which ends the attempt. `error` is `None` if it succeeded.
    pub(in crate::runner::client) fn settle(
        &self,
        index: usize,
        (run, effects): (TestRun, Effects),
        error: Option<String>,
        end: impl FnOnce(),
    ) {
        // Held throughout, so that no batch finishes between a member and its follow-ups.
        let mut batches = self.batches();
        let (tag, has_succeeded) = {
            let task = &mut self.tasks()[index];
            let has_succeeded = error.is_none() && !task.is_cancelled;
            task.tag = Tag::parse(&task.tag).with_result_ms(effects.result_ms).to_string();
            task.completion =
                Some(error.map_or_else(|| Completion::with_json(&effects.detail), Completion::Failed));
            task.run = run;
            (task.tag.clone(), has_succeeded)
        };
        end();
        for follow_up in effects.follow_ups.iter().filter(|_| has_succeeded) {
            let is_duplicate = match follow_up {
                FollowUp::Now(task) => self.enqueue(task).is_none(),
                FollowUp::After(delay, draft) => {
                    self.add_delayed(DueTime::After(*delay), draft);
                    false
                }
            };
            if is_duplicate
                && let Some(batch) =
                    batches.iter_mut().find(|batch| Tag::parse(&tag).batch == Some(&batch.info.id))
            {
                batch.info.cancelled += 1;
            }
        }
        drop(batches);
        self.update_batches();
    }

    pub(in crate::runner::client) fn result(&self, queue: &str, id: &str) -> Option<Completion<String>> {
        let is_it = |task: &&DispatchedTask| {
            task.queue == queue && task.id == id && Tag::parse(&task.tag).result_ms > 0
        };
        self.tasks().iter().find(is_it)?.outcome()
    }

    /// Notes that a task has a result. Its producer may not know that, and no runner has registered it.
    pub(in crate::runner::client) fn expect_result(&self, id: &str, result_ms: u64) {
        for task in self.tasks().iter_mut().filter(|task| task.id == id) {
            task.tag = Tag::parse(&task.tag).with_result_ms(result_ms).to_string();
        }
    }

    /// Calls `read` until it returns a value or an error, or the time is up.
    pub(in crate::runner::client) fn wait_until<T>(
        timeout: Duration,
        read: impl Fn() -> Result<Option<T>, Error>,
    ) -> Result<Option<T>, Error> {
        let deadline = Instant::now() + timeout;
        loop {
            let value = read()?;
            if value.is_some() || deadline <= Instant::now() {
                return Ok(value);
            }
            thread::sleep(POLL_EVERY);
        }
    }

    pub(in crate::runner::client) fn progress(&self, id: &str) -> Option<Progress> {
        self.tasks().iter().find(|task| task.id == id)?.run.saved.progress
    }

    pub(in crate::runner::client) fn batch_info(&self, id: &str) -> Option<BatchInfo> {
        self.batches().iter().find(|batch| batch.info.id == id).map(|batch| self.count(batch))
    }

    /// Returns whether the batch was unfinished, or `None` if there is no such batch.
    pub(in crate::runner::client) fn change_batch(&self, id: &str, change: BatchChange) -> Option<bool> {
        let mut batches = self.batches();
        match (change, batches.iter_mut().find(|batch| batch.info.id == id)) {
            (BatchChange::Open(task), _) => {
                let info =
                    BatchInfo { id: id.to_owned(), queue: task.queue.to_string(), ..BatchInfo::default() };
                batches.push(TestBatch { info, final_task: Some(task), is_sealed: false });
            }
            (_, None) => return None,
            (_, Some(batch)) if batch.info.is_finished => return Some(false),
            (BatchChange::Seal(_), Some(batch)) => batch.is_sealed = true,
            (BatchChange::Cancel, Some(batch)) => batch.info.is_cancelled = true,
            (BatchChange::Abandon(_) | BatchChange::Retire, Some(batch)) => {
                (batch.is_sealed, batch.info.is_cancelled, batch.final_task) = (true, true, None);
                batch.info.is_abandoned = true;
                self.tasks().iter_mut().filter(|task| task.is_in(id)).for_each(|task| task.lock = None);
            }
        }
        drop(batches);
        self.update_batches();
        Some(true)
    }

    /// Lets the members of sealed batches coalesce, cancels those of cancelled ones, and finishes the batches whose members
    /// have all ended.
    pub(in crate::runner::client) fn update_batches(&self) {
        for batch in
            self.batches().iter().filter(|it| it.is_sealed && !it.info.is_cancelled && !it.info.is_finished)
        {
            let mut tasks = self.tasks();
            for index in 0..tasks.len() {
                if !tasks[index].is_sealed && tasks[index].is_in(&batch.info.id) {
                    tasks[index].is_sealed = true;
                    coalesce(&mut tasks, index);
                }
            }
        }
        for batch in self.batches().iter_mut().filter(|batch| !batch.info.is_finished) {
            if batch.info.is_cancelled {
                self.tasks()
                    .iter_mut()
                    .filter(|task| task.is_in(&batch.info.id))
                    .for_each(|task| _ = task.cancel());
            }
            let BatchInfo { total, succeeded, dead, cancelled, .. } = self.count(batch);
            if total == Some(succeeded + dead + cancelled) {
                batch.info.is_finished = true;
                batch.info.final_task_id = batch.final_task.take().and_then(|task| self.enqueue(&task));
                let info = self.count(batch);
                if let Some(task) =
                    self.tasks().iter_mut().find(|task| Some(&task.id) == info.final_task_id.as_ref())
                {
                    task.run.finished_batch = Some(info);
                }
            }
        }
    }

    fn count(&self, batch: &TestBatch) -> BatchInfo {
        let (mut info, mut open) = (batch.info.clone(), 0);
        for task in self.tasks().iter().filter(|task| task.is_in(&batch.info.id)) {
            match task.outcome() {
                Some(Completion::Succeeded(_)) => info.succeeded += 1,
                Some(Completion::Failed(_)) => info.dead += 1,
                Some(Completion::Cancelled) => info.cancelled += 1,
                None => open += 1,
            }
        }
        BatchInfo {
            total: batch.is_sealed.then_some(open + info.succeeded + info.dead + info.cancelled),
            ..info
        }
    }

    /// Returns `None` for a duplicate.
    fn enqueue(&self, task: &PreparedTask) -> Option<String> {
        let message = TaskMessage::parse(task.message.as_bytes()).expect("a client has written it");
        self.add(&(*message.task_name).into(), task).ok()
    }

    fn batches(&self) -> MutexGuard<'_, Vec<TestBatch>> {
        locked(&self.batches)
    }
}
