//! The operations that `TestClient` supports give the same results there as on a server.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::{CAP, Server, eventually};
use rand::RngExt;
use taskrunner::runner::{Client, Completion, Context, DelayedTask, Dispatched, TaskRunner, TestClient};

use super::app::{HOUR, Job, Kind, Options, RunResult, TICKS, Verdict, final_task, queue};
use super::clock::Clock;
use super::{STEPS, for_each_seed};
use crate::tasks::clients::connect;

#[derive(Debug)]
enum Call {
    Dispatch(Job),
    Delay(Job),
    /// With one of a few idempotency keys, so that some are repeats.
    DispatchWith(Job, Options, u8),
    /// Adds a coalescing task to a new batch, and then seals that or drops it.
    Batch(Job, bool),
    /// Of the task that was dispatched this many tasks ago.
    Cancel(usize),
    CancelDelayed(usize),
}

/// What the runs of each job have seen.
type Runs = Arc<Mutex<BTreeMap<usize, Vec<String>>>>;

/// One of the two clients, and what was done with it.
struct Side {
    client: Client,
    ids: Vec<String>,
    delayed: Vec<DelayedTask>,
    runs: Runs,
}

impl Side {
    fn new(client: Client) -> Self {
        Self { client, ids: Vec::new(), delayed: Vec::new(), runs: Runs::default() }
    }

    /// Returns the result as text, without ids.
    fn call(&mut self, call: &Call) -> String {
        let Self { client, ids, delayed, .. } = self;
        match call {
            Call::Dispatch(job) => {
                format!("{:?}", job.kind.task().dispatch(client, job).map(|id| ids.push(id)))
            }
            Call::Delay(job) => {
                let result = job
                    .kind
                    .task()
                    .dispatch_after(client, job, HOUR)
                    .inspect(|task| ids.push(task.id().to_owned()));
                format!("{:?}", result.map(|task| delayed.push(task)))
            }
            Call::DispatchWith(job, options, key) => {
                let results =
                    options.send(client, &job.kind.task(), &key.to_string(), &[job, job]).into_iter();
                let mut first_use = |sent: Dispatched| {
                    ids.push(sent.id().to_owned());
                    ids.iter().position(|id| id == sent.id())
                };
                format!("{:?}", Vec::from_iter(results.map(|sent| sent.map(&mut first_use))))
            }
            Call::Batch(job, seals) => {
                let mut batch = client.batch(final_task(), &0).expect("it opens");
                let id = batch.add(job.kind.task(), job).expect("it is added");
                format!("{:?}", seals.then(|| batch.seal().map(|()| ids.push(id))))
            }
            Call::Cancel(ago) => format!("{:?}", ids.iter().nth_back(*ago).map(|id| client.cancel(id))),
            Call::CancelDelayed(ago) => {
                format!("{:?}", delayed.iter().nth_back(*ago).map(|task| client.cancel_delayed(task)))
            }
        }
    }

    /// A handler that succeeds, fails, gives up, times out or cancels itself, depending on the job and the attempt.
    fn handler(&self) -> impl Fn(&Context, Job) -> RunResult + use<> {
        let (client, delayed, runs) = (self.client.clone(), self.delayed.clone(), Arc::clone(&self.runs));
        move |context, job| {
            let note = |seen| runs.lock().expect("no panic").entry(job.number).or_default().push(seen);
            note(format!("attempt {} of {job:?}", context.attempt()));
            if let Some(own) = delayed.iter().find(|task| task.id() == context.id()) {
                note(format!("{:?}", client.cancel_delayed(own)));
            }
            let choice = (job.number + context.attempt() as usize) % 6;
            let (times_out, cancels) = (job.kind == Kind::TimesOut, choice == 5);
            if cancels && !times_out {
                note(format!("{:?}", [(); 2].map(|()| client.cancel(context.id()))));
            }
            if cancels || times_out {
                note(format!(
                    "{:?} {:?}",
                    context.cancelled().recv_timeout(CAP),
                    context.sleep(Duration::ZERO)
                ));
            }
            if job.lock().is_some() {
                note(format!(
                    "{:?}",
                    job.kind.task().dispatch(&client, &job).expect_err("it holds its lock")
                ));
            }
            match choice {
                3 => Verdict::Succeed.result(),
                4 => Verdict::GiveUp.result(),
                _ => Verdict::Fail.result(),
            }
        }
    }

    /// How each task has ended, if it has a result.
    fn results(&self) -> Vec<Option<mem::Discriminant<Completion<String>>>> {
        let result = |id: &String| self.client.result_json(id).expect("the server answers");
        self.ids.iter().map(|id| result(id).as_ref().map(mem::discriminant)).collect()
    }

    fn take_runs(&self) -> BTreeMap<usize, Vec<String>> {
        mem::take(&mut self.runs.lock().expect("no panic"))
    }
}

/// Runs the waiting tasks to their ends, and then each delayed one, as `TestClient` does.
fn run_on_server(side: &Side, clock: &Clock<'_>) {
    let mut builder =
        TaskRunner::builder(clock.server.url(), clock.group).queue(queue(clock.queue)).call_limit(CAP);
    for kind in Kind::ALL {
        builder = builder.task(kind.task().backoff(|_| Duration::ZERO), side.handler());
    }
    let runner = builder.start().expect("it starts");
    let count = "return redis.call('XLEN', KEYS[1]) + redis.call('ZCARD', KEYS[2]) + #redis.call('KEYS', '*:unique:*')";
    let delayed = || side.client.delayed(u32::MAX).expect("the server answers");
    let wait_until_only_delayed = |left| {
        eventually(CAP, || {
            let command = ["EVAL", count, "2", &clock.stream(), &clock.of_stream("retries")];
            let found = (delayed().len(), clock.server.command(&command).int());
            (found == (left, 0)).then_some(()).ok_or(found)
        });
    };
    let all = delayed();
    for (done, task) in all.iter().enumerate() {
        wait_until_only_delayed(all.len() - done);
        clock.make_due(&task.entry);
    }
    wait_until_only_delayed(0);
    runner.stop(CAP).expect("it stops");
    // Otherwise the cancellation of the next dropped batch could reach this queue after its member has started.
    Clock { queue: TICKS, ..*clock }.end_forwarding_lease();
}

#[test]
#[ignore = "slow"]
fn random_operations_give_the_same_results_on_the_test_client_as_on_a_server() {
    for_each_seed(|random, log| {
        let (server, test_client) = (Server::start(), TestClient::new());
        let [mut real, mut fake] =
            [connect(&server.url(), "shop"), Client::clone(&test_client)].map(Side::new);
        for step in 1..=STEPS {
            let call = match random.random_range(0..16) {
                0..5 => Call::Dispatch(Job::draw(step, random)),
                5..7 => Call::Delay(Job::draw(step, random)),
                7..9 => Call::Cancel(random.random_range(0..8)),
                9..13 => Call::DispatchWith(
                    Job::draw(step, random),
                    Options::draw(random),
                    random.random_range(0..2),
                ),
                13..15 => {
                    let mut job = Job::draw(step, random);
                    job.kind = Kind::Coalescing;
                    Call::Batch(job, random.random())
                }
                _ => Call::CancelDelayed(random.random_range(0..4)),
            };
            log.push(format!("{call:?}"));
            assert_eq!(fake.call(&call), real.call(&call));
            if step == STEPS || random.random_ratio(1, 20) {
                log.push("run all tasks".to_owned());
                run_on_server(&real, &Clock { server: &server, group: "shop", queue: "queue" });
                for kind in Kind::ALL {
                    eventually(CAP, || test_client.run(kind.task(), fake.handler()));
                }
                assert_eq!(fake.take_runs(), real.take_runs());
            }
        }
        assert_eq!(fake.results(), real.results());
    });
}
