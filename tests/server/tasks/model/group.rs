//! A real group beside its model: performs each operation on both, and compares them.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use taskrunner::election::{RedisStore, inspect};
use taskrunner::runner::{Client, DeadLetterFilter, Error, ErrorKind};

use super::app::{HOUR, Job, Kind, Version};
use super::clock::Clock;
use super::expected::{Event, Model, Outcome, Snapshot};
use super::operation::Operation;
use super::process::{Instance, Report, host};
use crate::support::{Server, eventually};
use crate::tasks::CAP;
use crate::tasks::clients::connect;

pub(super) struct Group<'a> {
    pub(super) model: Model,
    server: &'a Server,
    name: &'a str,
    clock: Clock<'a>,
    client: Client,
    instances: HashMap<usize, Instance>,
    /// The id that each dispatch has returned.
    ids: HashMap<usize, String>,
    reporter: Sender<(usize, Report)>,
    reports: Receiver<(usize, Report)>,
}

impl<'a> Group<'a> {
    pub(super) fn new(server: &'a Server, name: &'a str) -> Self {
        let (reporter, reports) = unbounded();
        let (clock, client) = (Clock { server, group: name }, connect(&server.url(), name));
        let (model, instances, ids) = Default::default();
        Self { model, server, name, clock, client, instances, ids, reporter, reports }
    }

    pub(super) fn perform(&mut self, operation: &Operation) {
        let expected = self.model.apply(operation);
        assert_eq!(self.execute(operation).expect("the server answers"), expected);
    }

    fn execute(&mut self, operation: &Operation) -> Result<Outcome, Error> {
        let client = &self.client;
        match *operation {
            Operation::Dispatch(ref job) => match job.kind.task().dispatch(client, job) {
                Err(error) if error.kind() == ErrorKind::Duplicate => return Ok(Outcome::Duplicate),
                id => _ = self.ids.insert(job.number, id?),
            },
            Operation::Delay(ref job) => {
                self.ids
                    .insert(job.number, job.kind.task().dispatch_after(client, job, HOUR)?.id().to_owned());
            }
            Operation::MakeDue(task) => {
                let delayed =
                    client.delayed(u32::MAX)?.into_iter().find(|one| one.id.as_ref() == self.ids.get(&task));
                self.clock.make_due(&delayed.expect("it is listed").entry);
            }
            Operation::Finish(task, verdict) => {
                self.instances[&self.model.instance_of(task)].finish(task, verdict);
            }
            Operation::RetryNow(kind) => return client.retry_now(Some(kind.name())).map(Outcome::Count),
            Operation::Cancel(task) => return client.cancel(&self.ids[&task]).map(Outcome::Cancelled),
            Operation::Requeue(task) => {
                let done = client.requeue(&self.dead_letter(task)?)?;
                return Ok(if done.duplicates.is_empty() {
                    Outcome::Count(done.tasks)
                } else {
                    Outcome::Duplicate
                });
            }
            Operation::DeleteDeadLetter(task) => {
                return client.delete_dead_letters(&self.dead_letter(task)?).map(Outcome::Count);
            }
            Operation::Tick => self.clock.make_schedules_due(),
            Operation::Start(version) => self.start(self.model.started_instances, version),
            Operation::Stop(instance) => self.instances.remove(&instance).expect("it runs").stop(),
            Operation::Kill(instance) => {
                self.instances.remove(&instance).expect("it runs").kill();
                self.clock.outlive(
                    &host(instance),
                    &inspect(&RedisStore::open(&self.server.url())?, self.name)?.key,
                );
            }
        }
        Ok(Outcome::Done)
    }

    fn start(&mut self, number: usize, version: Version) {
        let instance = Instance::start(&self.server.url(), self.name, number, version, self.reporter.clone());
        self.instances.insert(number, instance);
        // The order of the declarations decides whose schedules win.
        eventually(CAP, || {
            let declared = self.server.command(&["HKEYS", &self.clock.of_stream("declarations")]);
            declared
                .list()
                .iter()
                .any(|field| field.text().contains(&host(number)))
                .then_some(())
                .ok_or(declared)
        });
    }

    fn dead_letter(&self, task: usize) -> Result<DeadLetterFilter, Error> {
        let letters = self.client.dead_letters(&DeadLetterFilter::all(), u32::MAX)?.into_iter();
        Ok(DeadLetterFilter::ids(
            letters.filter(|one| one.task_id.as_ref() == self.ids.get(&task)).map(|one| one.id),
        ))
    }

    /// Waits for the events and the state that the model predicts. Any other event is a failure.
    pub(super) fn settle(&mut self) {
        let began = Instant::now();
        while !self.model.awaited.is_empty() || !self.reports.is_empty() {
            let Ok((instance, Report { event, id, attempt })) =
                self.reports.recv_timeout(Duration::from_millis(200))
            else {
                let awaited = &self.model.awaited;
                assert!(began.elapsed() < CAP, "did not happen: {awaited:?}; stored: {:?}", self.snapshot());
                // Skips the growing pause after which an unreadable payload is offered again.
                if awaited
                    .iter()
                    .any(|event| matches!(event, Event::Started(job) if job.kind == Kind::Changed))
                {
                    self.client.retry_now(Some(Kind::Changed.name())).expect("the server answers");
                }
                continue;
            };
            self.model.observe(&event, instance, attempt);
            if let Event::Started(job) = event {
                assert_eq!(id, self.ids[&job.number], "the id of {job:?} has changed");
            }
        }
        let expected = self.model.snapshot();
        eventually(CAP, || match self.snapshot() {
            Ok(found) if found == expected => Ok(()),
            found => Err(format!("group {}: expected {expected:?}, found {found:?}", self.name)),
        });
    }

    fn snapshot(&self) -> Result<Snapshot, Error> {
        let (client, clock) = (&self.client, &self.clock);
        // In one step, because a task that is passed on keeps moving between the two keys.
        let count = "return redis.call('XLEN', KEYS[1]) + redis.call('ZCARD', KEYS[2])";
        let unfinished =
            self.server.command(&["EVAL", count, "2", &clock.stream(), &clock.of_stream("retries")]);
        let mut failing: Vec<_> = client
            .failing(u32::MAX)?
            .into_iter()
            .map(|one| (self.number(one.payload), one.attempts))
            .collect();
        failing.retain(|(task, _)| {
            !(self.model.tasks[*task].job.kind == Kind::Changed && self.model.tasks[*task].is_passed_on())
        });
        failing.sort_unstable();
        let dead = client.dead_letters(&DeadLetterFilter::all(), u32::MAX)?.into_iter();
        let mut dead: Vec<_> =
            dead.map(|one| (self.number(one.payload), one.attempts.unwrap_or(0))).collect();
        dead.sort_unstable();
        let instances = client.stats()?.instances as usize;
        let schedules = client.schedules()?.into_iter().filter(|one| instances > 0 && one.next.is_some());
        let schedules: BTreeMap<_, _> =
            schedules.map(|one| serde_json::from_str(&one.payload).expect("JSON")).collect();
        Ok(Snapshot {
            unfinished: unfinished.int() as usize,
            delayed: client.delayed(u32::MAX)?.into_iter().map(|one| self.number(one.payload)).collect(),
            failing,
            dead,
            cancellations: self.server.command(&["ZCARD", &clock.of_stream("cancelled")]).int() as usize,
            instances,
            schedules,
        })
    }

    /// The number of a listed task, whose payload must be unchanged.
    fn number(&self, payload: Option<String>) -> usize {
        let job: Job = serde_json::from_str(&payload.expect("a payload")).expect("a job");
        assert_eq!(job, self.model.tasks[job.number].job);
        job.number
    }
}
