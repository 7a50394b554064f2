//! The work of a bad day with Redis 1 ms away, against the same on loopback. The goal is half the rate.

use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use harness::Server;
use harness::bench::proxy;
use harness::bench::report::{self, Goal, STAGE_LIMIT, median, number};
use taskrunner::runner::{Context, DeadLetterFilter, Retry, Task, TaskResult, TaskRunner};

use super::{HOUR, Payload, Trial};

const TASKS: usize = 30_000;
const ROUNDS: usize = 3;
const FOLLOW_UPS_PER_TASK: usize = 100;

/// Prepares this many tasks, and returns how long their work takes over the URL.
type Work = fn(&mut Trial, &str, usize) -> Duration;

pub(super) fn run(scale: usize, filter: &str) -> ExitCode {
    let count = TASKS / scale;
    let delay = proxy::calibrate(&Server::start(), Duration::from_millis(1)).expect("the proxy works");
    let rows: [(&str, Work); 4] = [
        ("dead letters", dead_letters),
        ("unique follow-ups", unique_follow_ups),
        ("requeued limited dead letters, 1 key", |trial, url, count| requeue(trial, url, count, 1)),
        ("requeued limited dead letters, 100 keys", |trial, url, count| requeue(trial, url, count, 100)),
    ];

    report::header(&["tasks/s", "loopback", "1 ms away", "ratio (lowest to highest)", "slowest command, ms"]);
    for (name, work) in rows.into_iter().filter(|(name, _)| name.contains(filter)) {
        let mut slowest = Vec::new();
        let mut rate = |is_far: bool| {
            let mut trial = Trial::new();
            let proxy = proxy::start(&trial.server, delay);
            let url = if is_far { proxy.url() } else { trial.server.url() };
            let time = work(&mut trial, &url, count);
            trial.note("work");
            slowest.push(trial.slowest["work"].0);
            count as f64 / time.as_secs_f64()
        };
        let pairs = [(); ROUNDS].map(|()| [false, true].map(&mut rate));

        let [near, far] = [0, 1].map(|side| number(median(&pairs.map(|pair| pair[side]))));
        let ratio = report::ratio_cell(&pairs.map(|[near, far]| far / near), Some(Goal::AtLeast(0.5)));
        report::row(name, [near, far, ratio, number(median(&slowest))]);
    }
    report::verdict()
}

fn dead_letters(trial: &mut Trial, url: &str, count: usize) -> Duration {
    trial.fill("waiting", count, 0);
    let fail = |_: &Context, _: Payload| Err(Retry::never("down"));

    let began = Instant::now();
    let _runner = TaskRunner::builder(url, "bench").task("job", fail).start().expect("it starts");
    wait_for_length(trial, "bench:queue:dead", count);
    began.elapsed()
}

fn unique_follow_ups(trial: &mut Trial, url: &str, count: usize) -> Duration {
    trial.fill("waiting", count / FOLLOW_UPS_PER_TASK, 0);
    let next = Task::new("next").unique_by(HOUR, usize::to_string).queue("next");
    let fan_out = move |context: &Context, (parent, _): Payload| {
        (0..FOLLOW_UPS_PER_TASK)
            .try_for_each(|child| context.then(&next, &(parent * FOLLOW_UPS_PER_TASK + child)))
    };

    let began = Instant::now();
    let _runner = TaskRunner::builder(url, "bench").task("job", fan_out).start().expect("it starts");
    wait_for_length(trial, "bench:next", count);
    began.elapsed()
}

/// From the start of the requeue until the tasks have left the stream, and so no longer delay others.
fn requeue(trial: &mut Trial, url: &str, count: usize, keys: usize) -> Duration {
    trial.fill("dead", count, 0);
    let job =
        Task::new("job").rate_limit_by(1, HOUR, move |(number, _): &Payload| (number % keys).to_string());
    let succeed = |_: &Context, _: Payload| -> TaskResult { Ok(()) };
    let runner = TaskRunner::builder(url, "bench").task(job, succeed).start().expect("it starts");

    let began = Instant::now();
    runner.client().requeue(&DeadLetterFilter::all()).expect("they are requeued");
    wait_for_length(trial, "bench:queue", 0);
    let time = began.elapsed();
    assert_eq!(trial.client.stats().expect("the server answers").limited, (count - keys) as u64);
    time
}

fn wait_for_length(trial: &Trial, stream: &str, length: usize) {
    let began = Instant::now();
    let mut admin = trial.server.admin();
    while admin.command(&["XLEN", stream]).int() != length as i64 {
        assert!(began.elapsed() < STAGE_LIMIT, "stuck at {:?}", trial.client.stats());
        thread::sleep(Duration::from_millis(2));
    }
}
