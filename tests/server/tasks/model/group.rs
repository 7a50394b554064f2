//! A real group beside its model: performs each operation on both, and compares them.

mod schedules;
mod workflow;

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use harness::electors::term_of;
use harness::{Admin, CAP, Server, eventually};
use taskrunner::election::{RedisStore, inspect};
use taskrunner::runner::{Batch, Client, DeadLetterFilter, Error, ErrorKind, TaskQuery, TaskState};

use super::app::{Form, HOUR, Job, Kind, Options, QUEUES, TICKS, Version};
use super::clock::Clock;
use super::expected::{Event, Model, Outcome, Snapshot, StoredSnapshot};
use super::operation::Operation;
use super::process::{Instance, Order, Report, host};
use crate::tasks::clients::connect;

/// How often an unreadable payload is offered again. Redis serves the instance that has blocked longest, and one with a paused
/// queue blocks for only 500 ms at a time. So three old instances must have had their offers within that time.
const OFFER_EVERY: Duration = Duration::from_millis(100);

pub(super) struct Group<'a> {
    pub(super) model: Model,
    server: &'a Server,
    /// How instances and clients reach it.
    url: &'a str,
    name: &'a str,
    client: Client,
    instances: HashMap<usize, Instance>,
    /// The id that each dispatch has returned.
    ids: HashMap<usize, String>,
    batches: Vec<Batch>,
    reporter: Sender<(usize, Report)>,
    reports: Receiver<(usize, Report)>,
}

impl<'a> Group<'a> {
    pub(super) fn new(server: &'a Server, url: &'a str, name: &'a str) -> Self {
        let (reporter, reports) = unbounded();
        let client = connect(url, name);
        let (model, instances, ids) = Default::default();
        Self { model, server, url, name, client, instances, ids, batches: Vec::new(), reporter, reports }
    }

    pub(super) fn perform(&mut self, operation: &Operation) {
        let unreadable = self.model.tasks.iter().filter(|task| task.may_be_unreadable()).count() as u64;
        let expected = self.model.apply(operation);
        let outcome = self.execute(operation, &expected).expect("the server answers");
        match (operation, outcome, expected) {
            (Operation::RetryNow(Kind::Changed), Outcome::Count(count), Outcome::Count(failed)) => assert!(
                (failed..=failed + unreadable).contains(&count),
                "retried {count} tasks, of {failed} failed and {unreadable} unreadable ones"
            ),
            (_, outcome, expected) => assert_eq!(outcome, expected),
        }
    }

    fn execute(&mut self, operation: &Operation, expected: &Outcome) -> Result<Outcome, Error> {
        let client = &self.client;
        match *operation {
            Operation::Workflow(ref step) => return self.execute_workflow(step),
            Operation::Schedule(name, step) => return self.execute_schedule(name, step),
            Operation::Dispatch(ref job) | Operation::Delay(ref job) => {
                let dispatch = job.kind.task().queue(QUEUES[job.queue]).prepare(client).headers(&job.headers);
                let dispatch =
                    if matches!(operation, Operation::Delay(_)) { dispatch.delay(HOUR) } else { dispatch };
                match dispatch.send(job) {
                    Err(error) if error.kind() == ErrorKind::Duplicate => return Ok(Outcome::Duplicate),
                    sent => _ = self.ids.insert(job.number, sent?.id().to_owned()),
                }
            }
            Operation::DispatchWith(ref job, options) => return self.send(job.number, options),
            Operation::Repeat(task, options) => return self.send(task, options),
            Operation::MakeDue(task) => {
                let delayed = self
                    .client_of(task)
                    .delayed(u32::MAX)?
                    .into_iter()
                    .find(|one| one.id.as_ref() == self.ids.get(&task));
                self.clock(QUEUES[self.model.tasks[task].job.queue])
                    .make_due(&delayed.expect("it is listed").entry);
            }
            Operation::EndQuietTime(task) => {
                self.clock(QUEUES[self.model.tasks[task].job.queue]).end_quiet_time(&self.ids[&task]);
            }
            Operation::Finish(task, verdict) => {
                self.instances[&self.model.instance_of(task)].order(task, &Order::End(verdict));
            }
            Operation::RetryNow(kind) => {
                let counts = QUEUES.iter().map(|name| client.for_queue(name)?.retry_now(Some(kind.name())));
                return counts.sum::<Result<_, _>>().map(Outcome::Count);
            }
            Operation::SetPaused(queue, is_paused) => {
                let (inspector, name) = (client.inspector(), QUEUES[queue]);
                return Ok(Outcome::Count(
                    if is_paused { inspector.pause(name) } else { inspector.resume(name) }?.into(),
                ));
            }
            Operation::Purge(queue) => {
                // A purge misses a task while an instance is passing it on.
                let (began, mut count) = (Instant::now(), 0);
                loop {
                    count += client.inspector().purge(QUEUES[queue], TaskState::QUEUED, |_| ())?;
                    if !matches!(*expected, Outcome::Count(all) if count < all) || began.elapsed() > CAP {
                        return Ok(Outcome::Count(count));
                    }
                }
            }
            Operation::Cancel(task) => {
                return self.client_of(task).cancel(&self.ids[&task]).map(Outcome::Cancelled);
            }
            Operation::Requeue(task) => {
                let done = self.client_of(task).requeue(&self.dead_letter(task)?)?;
                return Ok(if done.duplicates.is_empty() {
                    Outcome::Count(done.tasks)
                } else {
                    Outcome::Duplicate
                });
            }
            Operation::RequeueByName(task) => {
                let filter = DeadLetterFilter::all().task(self.model.tasks[task].job.kind.name());
                return Ok(Outcome::Count(self.client_of(task).requeue(&filter)?.tasks));
            }
            Operation::DeleteDeadLetter(task) => {
                return self
                    .client_of(task)
                    .delete_dead_letters(&self.dead_letter(task)?)
                    .map(Outcome::Count);
            }
            Operation::Tick => self.clock(TICKS).make_schedules_due(None),
            Operation::Start(version) => self.start(self.model.started_instances, version),
            Operation::Stop(instance) => self.instances.remove(&instance).expect("it runs").stop(),
            Operation::RedisOutage => {
                let hosts = Vec::from_iter(self.instances.keys().map(|instance| host(*instance)));
                QUEUES.iter().for_each(|queue| self.clock(queue).pass_outage(&hosts));
            }
            Operation::Kill(instance) => {
                self.instances.remove(&instance).expect("it runs").kill();
                let lease = inspect(&RedisStore::open(self.url)?, self.name)?.key;
                // The queue with the instance's declarations comes first, while its record exists.
                for queue in [TICKS].into_iter().chain(QUEUES) {
                    self.clock(queue).outlive(&host(instance), &lease);
                }
            }
        }
        Ok(Outcome::Done)
    }

    /// Dispatches a task, or repeats that. Each repeat must return the first id.
    fn send(&mut self, task: usize, options: Options) -> Result<Outcome, Error> {
        let (job, is_bulk) = (&self.model.tasks[task].job, options.form == Some(Form::Bulk));
        let earlier = self.model.keyed.range(..task).filter(|(_, form)| (**form == Form::Bulk) == is_bulk);
        let earlier = earlier.map(|(other, _)| &self.model.tasks[*other].job);
        let mut jobs =
            Vec::from_iter(earlier.filter(|other| (other.kind, other.queue) == (job.kind, job.queue)));
        // Other kinds, queues and groups use the same keys.
        let key =
            if is_bulk { "bulk".to_owned() } else { format!("{{key}} {}", std::mem::take(&mut jobs).len()) };
        jobs.extend([job, job]);
        let mut outcome = Outcome::Done;
        for (sent, one) in options
            .send(&self.client, &job.kind.task().queue(QUEUES[job.queue]), &key, &jobs)
            .into_iter()
            .zip(jobs)
        {
            match sent {
                Err(error) if error.kind() == ErrorKind::Duplicate && one.number == task => {
                    outcome = Outcome::Duplicate;
                }
                sent => {
                    let id = sent?.id().to_owned();
                    assert_eq!(
                        *self.ids.entry(one.number).or_insert_with(|| id.clone()),
                        id,
                        "a repeat of {one:?}"
                    );
                }
            }
        }
        Ok(outcome)
    }

    /// Waits until the rates have forgotten the last starts, and the coalescing keys their last runs.
    pub(super) fn outlive_rates(&self) {
        for clock in QUEUES.map(|queue| self.clock(queue)) {
            let (key, timers) = (clock.of_stream("limits"), clock.of_stream("limit-timers"));
            self.server.command(&["ZUNIONSTORE", &timers, "1", &timers, "WEIGHTS", "0"]);
            eventually(CAP, || (self.server.command(&["EXISTS", &key]).int() == 0).then_some(()).ok_or(&key));
        }
    }

    /// After a failover, a lease without a leader would be parked for its ttl of an hour. This skips that.
    pub(super) fn outlive_parking(&self) {
        let lease = inspect(self.url, self.name).expect("the server answers").key;
        self.server.command(&["HDEL", &term_of(&lease), "server", "lost_at"]);
    }

    fn clock(&self, queue: &'a str) -> Clock<'a> {
        Clock { server: self.server, group: self.name, queue }
    }

    fn client_of(&self, task: usize) -> Client {
        self.client.for_queue(QUEUES[self.model.tasks[task].job.queue]).expect("a valid name")
    }

    fn start(&mut self, number: usize, version: Version) {
        let instance = Instance::start(self.url, self.name, number, version, self.reporter.clone());
        self.instances.insert(number, instance);
        // The order of the declarations decides whose schedules win.
        eventually(CAP, || {
            let declared = self.server.command(&["HKEYS", &self.clock(TICKS).of_stream("declarations")]);
            declared
                .list()
                .iter()
                .any(|field| field.text().contains(&host(number)))
                .then_some(())
                .ok_or(declared)
        });
    }

    fn dead_letter(&self, task: usize) -> Result<DeadLetterFilter, Error> {
        let letters = self.client_of(task).dead_letters(&DeadLetterFilter::all(), u32::MAX)?.into_iter();
        Ok(DeadLetterFilter::ids(
            letters.filter(|one| one.task_id.as_ref() == self.ids.get(&task)).map(|one| one.id),
        ))
    }

    /// Waits for the events and the state that the model predicts. Any other event is a failure.
    pub(super) fn settle(&mut self) {
        let began = Instant::now();
        while !self.model.awaited.is_empty() || !self.reports.is_empty() {
            let Ok((instance, Report { event, id, attempt, checkpoint })) =
                self.reports.recv_timeout(OFFER_EVERY)
            else {
                let awaited = &self.model.awaited;
                assert!(began.elapsed() < CAP, "did not happen: {awaited:?}; stored: {:?}", self.snapshots());
                // Skips the growing pause after which an unreadable payload is offered again.
                if awaited
                    .iter()
                    .any(|event| matches!(event, Event::Started(job) if job.kind == Kind::Changed))
                {
                    self.client.retry_now(Some(Kind::Changed.name())).expect("the server answers");
                }
                continue;
            };
            if let Event::Started(job) = &event {
                assert_eq!(
                    checkpoint, self.model.tasks[job.number].flow.checkpoint,
                    "the checkpoint of {job:?}"
                );
                self.ids.entry(job.number).or_insert_with(|| id.clone());
            }
            self.model.observe(&event, instance, attempt);
            if let Event::Started(job) = event {
                assert_eq!(id, self.ids[&job.number], "the id of {job:?} has changed");
            }
        }
        let queues = Vec::from_iter((0..QUEUES.len()).map(|queue| self.model.snapshot(queue)));
        let expected = (queues, self.model.stored_snapshot());
        eventually(CAP, || match self.snapshots() {
            Ok(found) if found == expected => Ok(()),
            found => Err(format!("group {}: expected {expected:?}, found {found:?}", self.name)),
        });
        self.settle_workflows();
        self.model.assert_newest_payloads_win();
    }

    fn snapshots(&self) -> Result<(Vec<Snapshot>, StoredSnapshot), Error> {
        let schedules = self.client.for_queue(TICKS)?.schedules()?;
        let (stored, declared): (Vec<_>, Vec<_>) = schedules.into_iter().partition(|one| one.stored);
        let schedules = declared.iter().filter(|one| one.next.is_some());
        let schedules = Vec::from_iter(schedules.map(|one| one.payload.as_str()));
        let mut admin = self.server.admin();
        let stored = self.stored_snapshot(&mut admin, stored);
        let queues = QUEUES.iter().map(|queue| self.snapshot(&mut admin, queue, &schedules));
        Ok((queues.collect::<Result<_, _>>()?, stored))
    }

    /// `schedules` has the payloads of the group's active schedules.
    fn snapshot(&self, admin: &mut Admin, queue: &'a str, schedules: &[&str]) -> Result<Snapshot, Error> {
        let (client, clock) = (self.client.for_queue(queue)?, self.clock(queue));
        // In one step, because a task that is passed on keeps moving between the two keys.
        let count = "return redis.call('XLEN', KEYS[1]) + redis.call('ZCARD', KEYS[2])";
        let unfinished = admin.command(&["EVAL", count, "2", &clock.stream(), &clock.of_stream("retries")]);
        let mut failing: Vec<_> = client
            .failing(u32::MAX)?
            .into_iter()
            .map(|one| (self.number(one.payload), one.attempts))
            .collect();
        failing.retain(|(task, _)| !self.model.tasks[*task].may_be_unreadable());
        failing.sort_unstable();
        let dead = client.dead_letters(&DeadLetterFilter::all(), u32::MAX)?.into_iter();
        let mut dead: Vec<_> =
            dead.map(|one| (self.number(one.payload), one.attempts.unwrap_or(0))).collect();
        dead.sort_unstable();
        let stats = client.stats()?;
        let limited = client.inspector().list(queue, &TaskQuery::new(TaskState::Limited))?.tasks;
        let instances = stats.instances as usize;
        let schedules = if instances > 0 { schedules } else { &[] };
        let schedules: BTreeMap<_, _> =
            schedules.iter().map(|payload| serde_json::from_str(payload).expect("JSON")).collect();
        let cancelled = admin.command(&["ZRANGE", &clock.of_stream("cancelled"), "0", "-1"]);
        Ok(Snapshot {
            // A periodic task that is not acknowledged yet would run again after a kill.
            unfinished: (unfinished.int() + admin.command(&["XLEN", &self.clock(TICKS).stream()]).int())
                as usize,
            delayed: client.delayed(u32::MAX)?.into_iter().map(|one| self.number(one.payload)).collect(),
            limited: limited.into_iter().map(|one| self.number(one.payload)).collect(),
            failing,
            dead,
            is_paused: stats.is_paused,
            cancellations: cancelled.list().iter().filter(|id| !id.text().starts_with("batch-")).count(),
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
