//! The model's batches, follow-ups, results and checkpoints.

use super::{Event, Job, Model, ModelTask, Outcome, State, Verdict};
use crate::tasks::model::operation::WorkflowStep;

const OUTCOMES: [&str; 3] = ["succeeded", "dead", "cancelled"];

#[derive(Debug, Default)]
pub(crate) struct ModelBatch {
    pub(crate) is_sealed: bool,
    pub(crate) is_finished: bool,
    /// In the order of `OUTCOMES`.
    pub(crate) counts: [u64; 3],
    pub(crate) is_cancelled: bool,
    has_final_run: bool,
    /// Without their follow-ups.
    members: Vec<usize>,
}

/// A task's part in workflows. A requeued task starts afresh.
#[derive(Debug, Default)]
pub(crate) struct TaskFlow {
    pub(crate) checkpoint: Option<u64>,
    pub(super) has_succeeded: bool,
    /// Everything that follows from its end has happened.
    pub(super) is_settled: bool,
    pub(super) batch: Option<usize>,
}

impl Model {
    pub(super) fn change_workflow(&mut self, step: &WorkflowStep) -> Outcome {
        match *step {
            WorkflowStep::Open => self.batches.push(ModelBatch::default()),
            WorkflowStep::Add(batch, ref job) => {
                self.batches[batch].members.push(job.number);
                return self.add(job, Some(batch));
            }
            WorkflowStep::Seal(batch) => self.seal(batch),
            WorkflowStep::Cancel(batch) => {
                self.batches[batch].is_cancelled = true;
                return Outcome::Count((!self.batches[batch].is_finished).into());
            }
            WorkflowStep::Save(task, cursor) => self.tasks[task].flow.checkpoint = Some(cursor),
            WorkflowStep::Follow(task, verdict, ref job) => self.follow(task, verdict, job),
        }
        Outcome::Done
    }

    fn seal(&mut self, batch: usize) {
        self.batches[batch].is_sealed = true;
        for member in self.batches[batch].members.clone() {
            if !self.batches[batch].is_cancelled
                && self.tasks[member].is_open()
                && self.tasks[member].open_batch.take().is_some()
            {
                self.seal_member(member);
            }
        }
    }

    pub(crate) fn can_predict_seal(&self, batch: usize) -> bool {
        self.batches[batch].members.iter().all(|member| self.can_predict(&self.tasks[*member].job))
    }

    /// The leader ends a killed instance's task only once another instance has handed it back. In a paused queue, it is
    /// chance whether that happened before the queue's last instance stopped.
    pub(crate) fn can_predict_cancel(&self, batch: usize) -> bool {
        let has_instance = |queue| self.instances.values().any(|version| version.serves(queue));
        let may_be_handed_back = |task: &ModelTask| task.waits() && task.met_pause && task.kills > 0;
        let mut members = self.tasks.iter().filter(|task| task.flow.batch == Some(batch));
        members.all(|task| !may_be_handed_back(task) || has_instance(task.job.queue))
    }

    fn follow(&mut self, task: usize, verdict: Verdict, job: &Job) {
        self.finish(task, verdict);
        let TaskFlow { has_succeeded, batch, .. } = self.tasks[task].flow;
        if has_succeeded
            && self.add(job, batch) == Outcome::Duplicate
            && let Some(batch) = batch
        {
            self.batches[batch].counts[2] += 1;
        }
    }

    fn add(&mut self, job: &Job, batch: Option<usize>) -> Outcome {
        let (state, outcome) = if self.is_locked(job) {
            (State::Refused, Outcome::Duplicate)
        } else {
            (State::Waiting, Outcome::Done)
        };
        self.tasks.push(ModelTask {
            flow: TaskFlow { batch, ..TaskFlow::default() },
            open_batch: batch,
            ..ModelTask::new(job.clone(), state)
        });
        outcome
    }

    /// Applies what follows from cancelled batches and from the tasks that have ended.
    pub(super) fn advance_workflows(&mut self) {
        for task in self.tasks.iter_mut().filter(|task| !task.flow.is_settled) {
            let (number, batch) = (task.job.number, task.flow.batch.map(|batch| &mut self.batches[batch]));
            if batch.as_ref().is_some_and(|batch| batch.is_cancelled) && !task.is_cancelled {
                task.is_cancelled = true;
                self.awaited.extend((task.state == State::Running).then_some(Event::SawCancellation(number)));
            }
            // The leader ends the members that no instance has.
            if batch.as_ref().is_some_and(|batch| batch.is_cancelled)
                && !self.instances.is_empty()
                && task.is_open()
                && !task.is_fetched()
            {
                task.state = State::Ended;
            }
            let outcome = match task.state {
                State::Ended if task.flow.has_succeeded => 0,
                State::Dead => 1,
                State::Ended => 2,
                _ => continue,
            };
            batch.into_iter().for_each(|batch| batch.counts[outcome] += 1);
            self.results.extend(task.job.kind.has_result().then_some((number, OUTCOMES[outcome])));
            task.flow = TaskFlow { is_settled: true, ..TaskFlow::default() };
        }
        for (number, batch) in self.batches.iter_mut().enumerate() {
            batch.is_finished = batch.is_sealed
                && !self.tasks.iter().any(|task| task.flow.batch == Some(number) && task.is_open());
            if batch.is_finished && !batch.has_final_run && !self.instances.is_empty() {
                batch.has_final_run = true;
                self.awaited.push(Event::BatchFinished(number, batch.counts));
            }
        }
    }

    pub(super) fn waiting_final_tasks(&self) -> usize {
        self.batches.iter().filter(|batch| batch.is_finished && !batch.has_final_run).count()
    }
}
