//! One measurement in a process of its own: `trial KIND URL TASKS`. It prints its result and its peak memory in kB,
//! with and without the mapped code.
//!
//! On request it is also built against an earlier commit, so it may use only what the last release offers.

use std::time::{Duration, Instant};
use std::{env, fs, io, thread};

use serde::de::IgnoredAny;
use taskrunner::runner::{Builder, Client, Context, Task, TaskRunner};

const RETRIES: u32 = 10;
const LIMIT: Duration = Duration::from_secs(300);

#[allow(dead_code, reason = "it is the entry point only when built against another commit")]
fn main() {
    run(|_, builder| builder);
}

/// `configure` gets the trial's kind, and can set options that the last release lacks.
pub(crate) fn run(configure: fn(&str, Builder) -> Builder) {
    let args: Vec<String> = env::args().skip(2).collect();
    let [kind, url, tasks] = &args[..] else { panic!("expected: trial KIND URL TASKS") };
    let (builder, tasks) =
        (configure(kind, TaskRunner::builder(url, "bench")), tasks.parse().expect("a number"));
    let client = || Client::builder(url, "bench").connect().expect("valid options");
    let result = match kind.as_str() {
        "drain" | "queues" => drain(builder, tasks, 0, Duration::ZERO),
        "retries" => drain(builder, tasks, RETRIES, Duration::ZERO) * f64::from(RETRIES),
        "backoff" => drain(builder, tasks, RETRIES, Duration::from_millis(1)) * f64::from(RETRIES),
        "pickup" | "pickup-remote" => pickup(builder, tasks),
        "limits" => limits(builder, &client(), tasks),
        "workflows" => workflows(builder, &client(), tasks),
        "single" => rate(tasks, || {
            let (client, task) = (client(), Task::<u64>::new("nop"));
            (0..tasks).for_each(|number| _ = task.dispatch(&client, &number).expect("it is dispatched"));
        }),
        "coalescing" => rate(tasks, || {
            let (client, task) = (client(), Task::new("nop").coalesce_by(|it: &u64| (it % 100).to_string()));
            (0..tasks).for_each(|number| _ = task.dispatch(&client, &number).expect("it is dispatched"));
        }),
        "bulk" => bulk(&client(), tasks, 0),
        "bulk-large" => bulk(&client(), tasks, 750),
        _ => panic!("unknown kind {kind:?}"),
    };
    let status = fs::read_to_string("/proc/self/status").expect("Linux has it");
    let kb = |name: &str| status.split(name).nth(1)?.split_whitespace().next()?.parse::<f64>().ok();
    let (peak, files) = kb("VmHWM:").zip(kb("RssFile:")).expect("Linux has both");
    println!("{result} {peak} {}", peak - files);
}

/// Tasks a second, from the start until all are acknowledged. Each first fails this often.
fn drain(builder: Builder, tasks: u64, failures: u32, backoff: Duration) -> f64 {
    let run = move |context: &Context, _: IgnoredAny| match failures > 0 && context.attempt() <= failures {
        true => Err(io::Error::other("no luck")),
        false => Ok(()),
    };
    let from = Instant::now();
    let runner = builder
        .task(Task::new("nop").retries(RETRIES).backoff(move |_| backoff), run)
        .start()
        .expect("it starts");
    while runner.activity().done < tasks {
        assert!(from.elapsed() < LIMIT, "{:?}", runner.activity());
        thread::sleep(Duration::from_millis(2));
    }
    runner.stop(LIMIT).expect("it stops");
    assert_eq!((runner.activity().done, runner.activity().failed), (tasks, tasks * u64::from(failures)));
    tasks as f64 / from.elapsed().as_secs_f64()
}

/// The median time from a dispatch to the task's start, in µs.
fn pickup(builder: Builder, tasks: u64) -> f64 {
    let (began, starts) = crossbeam_channel::unbounded();
    let runner = builder
        .task("nop", move |_: &Context, _: u64| began.send(Instant::now()))
        .start()
        .expect("it starts");
    let mut times = Vec::from_iter((0..tasks).map(|number| {
        thread::sleep(Duration::from_millis(1));
        let from = Instant::now();
        runner.dispatch("nop", &number).expect("it is dispatched");
        starts.recv_timeout(LIMIT).expect("it starts") - from
    }));
    times.sort();
    times[times.len() / 2].as_secs_f64() * 1e6
}

/// Tasks a second under a concurrency limit of 1 for each of 100 keys.
fn limits(builder: Builder, client: &Client, tasks: u64) -> f64 {
    let task = Task::new("keyed").concurrency_by(1, |number: &u64| (number % 100).to_string());
    assert!(task.dispatch_many(client, 0..tasks).iter().all(Result::is_ok));
    rate(tasks, || run_until(builder.task(task, |_: &Context, _| Ok::<_, io::Error>(())), tasks))
}

/// Tasks a second in a batch whose members each have a result and a follow-up.
fn workflows(builder: Builder, client: &Client, tasks: u64) -> f64 {
    let (member, nop) = (Task::<u64>::new("member").returning::<u64>(LIMIT), Task::<u64>::new("nop"));
    let mut batch = client.batch(&nop, &0).expect("it opens");
    batch.add_many(&member, 0..tasks / 2).and(batch.seal()).expect("they are added");
    let builder = builder.task(&nop, |_: &Context, _| Ok::<_, io::Error>(()));
    let builder = builder.task_with_result(member, move |context: &Context, number| {
        context.then(&nop, &number).map(|()| number)
    });
    rate(tasks, || run_until(builder, tasks + 1))
}

/// Tasks a second. Their payloads differ only in a number, which has this much text on either side.
fn bulk(client: &Client, tasks: u64, padding: usize) -> f64 {
    let (task, text) = (Task::new("nop"), "x".repeat(padding));
    let payloads = (0..tasks).map(|number| (&*text, 1_000_000 + number, &*text));
    rate(tasks, || {
        assert!(Task::<(&str, u64, &str)>::dispatch_many(&task, client, payloads).iter().all(Result::is_ok));
    })
}

fn run_until(builder: Builder, tasks: u64) {
    let (runner, from) = (builder.start().expect("it starts"), Instant::now());
    while runner.activity().done < tasks {
        assert!(from.elapsed() < LIMIT, "{:?}", runner.activity());
        thread::sleep(Duration::from_millis(2));
    }
}

fn rate(tasks: u64, work: impl FnOnce()) -> f64 {
    let from = Instant::now();
    work();
    tasks as f64 / from.elapsed().as_secs_f64()
}
