//! Performs the steps of workflows on a real group, and compares what it stores for them with the model.

use std::collections::BTreeMap;

use harness::CAP;
use taskrunner::runner::{Error, ErrorKind, TaskQuery, TaskState};

use super::{Group, Outcome, QUEUES, TICKS, eventually};
use crate::tasks::model::app::final_task;
use crate::tasks::model::expected::State;
use crate::tasks::model::operation::WorkflowStep;
use crate::tasks::model::process::Order;

impl Group<'_> {
    pub(super) fn execute_workflow(&mut self, step: &WorkflowStep) -> Result<Outcome, Error> {
        let order = |task, order| self.instances[&self.model.instance_of(task)].order(task, &order);
        match *step {
            WorkflowStep::Open => self.batches.push(self.client.batch(final_task(), &self.batches.len())?),
            WorkflowStep::Add(batch, ref job) => {
                match self.batches[batch].add(job.kind.task().queue(QUEUES[job.queue]), job) {
                    Err(error) if error.kind() == ErrorKind::Duplicate => return Ok(Outcome::Duplicate),
                    id => _ = self.ids.insert(job.number, id?),
                }
            }
            WorkflowStep::Seal(batch) => self.batches[batch].seal()?,
            WorkflowStep::Cancel(batch) => {
                return Ok(Outcome::Count(self.client.cancel_batch(self.batches[batch].id())?.into()));
            }
            WorkflowStep::Save(task, cursor) => order(task, Order::Save(cursor)),
            WorkflowStep::Follow(task, verdict, ref job) => {
                order(task, Order::Then(job.clone()));
                order(task, Order::End(verdict));
            }
        }
        Ok(Outcome::Done)
    }

    pub(super) fn settle_workflows(&mut self) {
        // Only the newest task can be a follow-up whose id is still unknown.
        if let Some(task) = self.model.tasks.last().filter(|task| task.state != State::Refused)
            && !self.ids.contains_key(&task.job.number)
        {
            let list = |state| self.client.inspector().list(QUEUES[task.job.queue], &TaskQuery::new(state));
            let found = eventually(CAP, || {
                let mut all = TaskState::ALL.iter().flat_map(|state| list(*state).expect("a page").tasks);
                all.find(|listed| self.number(listed.payload.clone()) == task.job.number).ok_or(task)
            });
            self.ids.insert(task.job.number, found.id);
        }
        for (queue, name) in QUEUES.into_iter().enumerate() {
            let expected = self.expected_records(queue);
            eventually(CAP, || match self.records(name) {
                found if found == expected => Ok(()),
                found => Err(format!("expected {expected:?}, found {found:?}")),
            });
        }
        for (batch, expected) in self.batches.iter().zip(&self.model.batches) {
            eventually(CAP, || {
                let info =
                    self.client.batch_info(batch.id()).expect("the server answers").expect("it is kept");
                let found = ([info.succeeded, info.dead, info.cancelled], info.is_finished);
                (found == (expected.counts, expected.is_finished)).then_some(()).ok_or((found, expected))
            });
        }
        for queue in QUEUES.into_iter().chain((!self.instances.is_empty()).then_some(TICKS)) {
            let outbox = self.clock(queue).of_stream("outbox");
            eventually(CAP, || {
                (self.server.command(&["EXISTS", &outbox]).int() == 0).then_some(()).ok_or(&outbox)
            });
        }
    }

    fn expected_records(&self, queue: usize) -> BTreeMap<String, String> {
        let mut records = BTreeMap::new();
        for task in self.model.tasks.iter().filter(|task| task.job.queue == queue) {
            let number = task.job.number;
            if let Some(cursor) = task.flow.checkpoint {
                records.insert(format!("run:{}", self.ids[&number]), format!("{cursor} 0\n{cursor}"));
            }
            if let Some(&outcome) = self.model.results.get(&number) {
                let value =
                    if outcome == "succeeded" { format!("{outcome} {number}") } else { outcome.to_owned() };
                records.insert(format!("result:{}", self.ids[&number]), value);
            }
        }
        records
    }

    /// A queue's checkpoints and results, without the text of errors.
    fn records(&self, queue: &'static str) -> BTreeMap<String, String> {
        let all = self.server.command(&["HGETALL", &self.clock(queue).of_stream("records")]);
        let of_tasks = all
            .list()
            .chunks(2)
            .filter(|pair| ["run:", "result:"].iter().any(|kind| pair[0].text().starts_with(kind)));
        let short = |value: &str| {
            ["dead", "cancelled"]
                .into_iter()
                .find(|outcome| value.starts_with(outcome))
                .unwrap_or(value)
                .to_owned()
        };
        of_tasks.map(|pair| (pair[0].text().to_owned(), short(pair[1].text()))).collect()
    }
}
