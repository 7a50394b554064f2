//! The tasks of an instance: their handlers, and the threads that dispatch them.

use std::error::Error as StdError;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use harness::stalls::now_us;
use taskrunner::runner::{
    Client, Completion, Context, Error, ErrorKind, Queue, Task, TaskRunner, TaskWithResult,
};

use super::jobs::WAIT;
use super::{Health, Instance, Workload, steady};
use crate::chaos::record::{Event, Kind, Payload};
use crate::chaos::{MS, SECOND};

pub(in crate::chaos) const GROUP: &str = "shop";
pub(in crate::chaos) const QUEUES: [&str; 2] = ["queue", "other"];
/// One waits for all replicas, and one for none.
pub(in crate::chaos) const PRODUCERS: usize = 2;
/// The tasks of a batch. The last is a delayed follow-up of the first, and keeps the batch open through other faults.
pub(in crate::chaos) const MEMBERS: u32 = 4;
pub(in crate::chaos) const RECLAIM_DELAY: Duration = Duration::from_secs(2);
const LONG_RUN: Duration = Duration::from_secs(6);

fn task(kind: Kind) -> Task<Payload> {
    let task = Task::new(format!("{kind:?}")).retries(1000).backoff(|_| 200 * MS).timeout(SECOND);
    match kind {
        Kind::Long => task.timeout(4 * LONG_RUN),
        Kind::Ordered => task.concurrency_by(1, |it: &Payload| it.key.clone()),
        Kind::Coalescing => task.coalesce_by(|it: &Payload| it.key.clone()),
        Kind::DistantFinal => task.queue(QUEUES[1]),
        _ => task,
    }
}

fn echo() -> TaskWithResult<Payload, Payload> {
    task(Kind::Echo).returning(60 * SECOND)
}

fn queue(name: &str) -> Queue {
    Queue::named(name).reclaim_delay(RECLAIM_DELAY)
}

pub(super) fn start(instance: &'static Instance) -> TaskRunner {
    use Kind::*;
    // A run is asked to end once a heartbeat is late by half the delay, and a manual failover can pause writes for over a second.
    let is_steady = matches!(instance.settings.workload, Workload::Steady);
    let queue = |name| queue(name).reclaim_delay(if is_steady { 2 * RECLAIM_DELAY } else { RECLAIM_DELAY });
    let mut builder = TaskRunner::builder(instance.store.clone(), GROUP)
        .queue(queue(QUEUES[0]))
        .add_queue(queue(QUEUES[1]))
        .host(&instance.settings.name)
        .workers(6)
        .call_limit(SECOND)
        .election(|election| election.ttl(2 * SECOND).wait(WAIT))
        .on_error(|error| instance.record_error(error.kind(), error))
        .task_with_result(echo(), |context, payload| run(instance, context, payload));
    for kind in [Plain, Long, Delayed, Idempotent, Ordered, Coalescing, Member, Final, DistantFinal] {
        builder = builder.task(task(kind), |context, payload| run(instance, context, payload).map(drop));
    }
    for is_durable in [false, true] {
        thread::spawn(move || produce(instance, is_durable));
    }
    match instance.settings.workload {
        Workload::Faulty => builder.start().expect("valid options"),
        Workload::Steady => steady::start(instance, builder),
    }
}

fn run(
    instance: &Instance,
    context: &Context,
    task: Payload,
) -> Result<Payload, Box<dyn StdError + Send + Sync>> {
    if let Some(batch) = context.finished_batch() {
        if batch.is_cancelled {
            return Ok(task);
        }
        let (total, succeeded) = (batch.total.unwrap_or_default(), batch.succeeded);
        instance.recorder.add(Event::Counted { task: task.clone(), total, succeeded });
    }
    instance.recorder.add(Event::Started { task: task.clone(), id: context.id().to_owned() });
    let began = Instant::now();
    while task.kind == Kind::Long && instance.has_faults() && began.elapsed() < LONG_RUN {
        context.sleep(100 * MS)?;
        instance.recorder.add(Event::Running { task: task.clone() });
    }
    // Some runs ignore a request to stop, and end after another instance has taken their task over.
    thread::sleep(rand::random_range(0..200) * MS);
    while instance.health() == Health::Hanging {
        context.sleep(50 * MS)?;
    }
    if instance.health() == Health::Failing || context.attempt() == 1 && rand::random_ratio(1, 8) {
        instance.recorder.add(Event::Failed { task });
        return Err("the task fails on purpose".into());
    }
    if task.kind == Kind::Member && task.number == 0 {
        let last = Payload { number: MEMBERS - 1, ..task.clone() };
        context.then_after(self::task(Kind::Member), &last, 5 * SECOND)?;
    }
    instance.recorder.add(Event::Succeeded { task: task.clone() });
    Ok(task)
}

fn produce(instance: &Instance, is_durable: bool) {
    use Kind::*;
    let client = Client::builder(instance.store.clone(), GROUP)
        .queue(queue(QUEUES[0]))
        .call_limit(SECOND)
        .wait_for_replicas(if is_durable { instance.settings.replicas } else { 0 })
        .connect()
        .expect("valid options");
    for turn in 0..=u64::MAX {
        if !instance.dispatches.load(Ordering::Relaxed) {
            instance.recorder.add(Event::Paused);
            while !instance.dispatches.load(Ordering::Relaxed) {
                thread::sleep(100 * MS);
            }
        }
        // Each turn has a new key, so that no later dispatch hides a lost one.
        let key = format!("{}/{}/{turn}", instance.settings.name, u8::from(is_durable));
        let kinds = [
            Plain,
            Long,
            Delayed,
            Idempotent,
            Echo,
            Ordered,
            Ordered,
            Coalescing,
            Final,
            Final,
            DistantFinal,
        ];
        let first = Payload { key, kind: kinds[rand::random_range(0..kinds.len())], number: 0, is_durable };
        if let Err(error) = dispatch(instance, &client, first) {
            instance.record_error(error.kind(), error);
        }
        thread::sleep(rand::random_range(0..2000) * MS);
    }
}

/// Dispatches a few tasks of one key. It stops at the first error, since an unconfirmed task can arrive late.
fn dispatch(instance: &Instance, client: &Client, first: Payload) -> Result<(), Error> {
    let count = if matches!(first.kind, Kind::Plain | Kind::Ordered | Kind::Coalescing) { 4 } else { 1 };
    for payload in (0..count).map(|number| Payload { number, ..first.clone() }) {
        let (since, kind) = (now_us(), payload.kind);
        let record_refusal = |error: &Error| {
            if error.kind() == ErrorKind::Transient {
                instance.recorder.add(Event::Refused { task: payload.clone() });
            }
        };
        let id = match kind {
            Kind::Idempotent => {
                let send =
                    || task(kind).prepare(client).idempotency_key(&payload.key, 60 * SECOND).send(&payload);
                if let Err(error) = send().inspect_err(record_refusal)
                    && error.kind() != ErrorKind::Unknown
                {
                    return Err(error);
                }
                thread::sleep(500 * MS);
                send()?.id().to_owned()
            }
            Kind::Delayed => task(kind)
                .dispatch_after(client, &payload, SECOND)
                .inspect_err(record_refusal)?
                .id()
                .to_owned(),
            Kind::Echo => echo().dispatch(client, &payload).inspect_err(record_refusal)?,
            Kind::Final | Kind::DistantFinal => {
                let mut batch = client.batch(task(kind), &payload)?;
                let member = |number| Payload { kind: Kind::Member, number, ..payload.clone() };
                batch.add_many(task(Kind::Member), (0..MEMBERS - 1).map(member))?;
                batch.seal()?;
                batch.id().to_owned()
            }
            _ => task(kind).dispatch(client, &payload).inspect_err(record_refusal)?,
        };
        instance.recorder.add(Event::Dispatched { task: payload.clone(), id: id.clone(), since });
        if kind == Kind::Echo {
            let value = match echo().wait(client, &id, 3 * SECOND)? {
                Some(Completion::Succeeded(value)) => Ok(value),
                Some(other) => Err(format!("{other:?}")),
                None => continue,
            };
            instance.recorder.add(Event::Result { task: payload, value });
        }
        thread::sleep(rand::random_range(0..60) * MS);
    }
    Ok(())
}
