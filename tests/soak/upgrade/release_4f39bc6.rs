//! An instance that dispatches and runs tasks until its standard input closes, and logs what it does.

use std::error::Error;
use std::io::{self, Write};
use std::time::{Duration, UNIX_EPOCH};
use std::{env, process, thread};

use rustix::time::{ClockId, clock_gettime};
use taskrunner::election::{self, Leadership};
use taskrunner::runner::{
    Builder, Client, Context, DeadLetterFilter, Missed, Queue, Retry, Schedule, Task, TaskRunner,
};

pub(crate) const GROUP: &str = "shop";
pub(crate) const KINDS: [&str; 5] = ["plain", "unique", "delayed", "retried", "requeued"];
pub(crate) const TICK_MS: u64 = 100;
/// How long the tasks of a killed instance wait.
pub(crate) const RECLAIM_DELAY: Duration = Duration::from_secs(5);

/// How long a task is delayed, waits for its retry, or keeps becoming a dead letter. An instance that stops therefore
/// always leaves some of each behind.
const DELAY: Duration = Duration::from_millis(500);

/// The process that dispatched the task, and when.
pub(crate) type Payload = (u32, Duration);

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    main_with(|builder| builder, |_| Ok(()))
}

/// `extend` registers more tasks, and `produce` may dispatch some in each round.
pub(crate) fn main_with(
    extend: impl FnOnce(Builder) -> Builder,
    mut produce: impl FnMut(&Client) -> Result<(), taskrunner::runner::Error>,
) -> Result<(), Box<dyn Error>> {
    env_logger::Builder::new().parse_filters("warn").init();
    let tick = Schedule::every(Duration::from_millis(TICK_MS)).missed(Missed::All);
    let mut builder = TaskRunner::builder(env::var("REDIS_URL")?, GROUP)
        .queue(queue())
        .election(election)
        .on_error(|error| log(format!("error {:?} {error}", error.kind())))
        .task(Task::new("tick"), run_tick)
        .periodic("tick", &(), tick);
    for kind in KINDS {
        builder = builder.task(task(kind), run);
    }
    let runner = extend(builder).start()?;
    let operator = Client::builder(env::var("OPERATOR_URL")?, GROUP).connect()?;

    let input = thread::spawn(|| io::stdin().lines().count());
    for round in (0..).take_while(|_| !input.is_finished()) {
        let mut result = KINDS.into_iter().try_for_each(|kind| dispatch(runner.client(), kind));
        result = result.and(produce(runner.client()));
        // Only the leader: on a cluster, concurrent calls can requeue the same letter twice.
        if round % 10 == 0 && runner.is_leader() {
            result = result.and(operator.requeue(&DeadLetterFilter::all().task("requeued")).map(drop));
        }
        if let Err(error) = result {
            log(format!("error {:?} {error}", error.kind()));
        }
        thread::sleep(Duration::from_millis(20));
    }
    Ok(runner.stop(Duration::from_secs(30))?)
}

pub(crate) fn queue() -> Queue {
    Queue::default().reclaim_delay(RECLAIM_DELAY)
}

pub(crate) fn election(elector: election::Builder) -> election::Builder {
    elector.ttl(Duration::from_secs(2)).wait(Duration::from_secs(1)).on_promote(|leadership| {
        thread::spawn(move || sample(&leadership));
    })
}

fn task(kind: &str) -> Task<Payload> {
    match kind {
        "unique" => Task::new(kind).unique_by(Duration::from_secs(60), |payload| format!("{payload:?}")),
        _ => Task::new(kind).backoff(|_| DELAY),
    }
}

fn dispatch(client: &Client, kind: &str) -> Result<(), taskrunner::runner::Error> {
    let payload = (process::id(), now());
    match kind {
        "delayed" => task(kind).dispatch_after(client, &payload, DELAY).map(drop)?,
        _ => task(kind).dispatch(client, &payload).map(drop)?,
    }
    log_task("dispatched", kind, payload);
    Ok(())
}

fn run(context: &Context, payload: Payload) -> Result<(), Box<dyn Error + Send + Sync>> {
    // Long enough for a stop or a kill to find tasks running.
    thread::sleep(Duration::from_millis(5));
    match context.task() {
        "retried" if context.attempt() == 1 => return Err("planned failure".into()),
        "requeued" if now() < payload.1 + DELAY => return Err(Retry::never("planned failure").into()),
        kind => log_task("finished", kind, payload),
    }
    Ok(())
}

fn run_tick(context: &Context, (): ()) -> Result<(), Box<dyn Error + Send + Sync>> {
    let due = context.due().ok_or("no due time")?.duration_since(UNIX_EPOCH)?;
    log(format!("finished tick {} {}", due.as_millis(), now().as_nanos()));
    Ok(())
}

/// Logs moments at which this instance certainly led: the term began before each, and was still valid after it.
fn sample(leadership: &Leadership) {
    loop {
        let at = now();
        if !leadership.is_valid() {
            return;
        }
        log(format!("leads {} {}", leadership.token(), at.as_micros()));
        thread::sleep(Duration::from_millis(2));
    }
}

/// The monotonic clock that all processes share.
pub(crate) fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the clock is not negative")
}

pub(crate) fn log_task(event: &str, kind: &str, (process, at): Payload) {
    log(format!("{event} {kind} {process}-{} {}", at.as_nanos(), now().as_nanos()));
}

pub(crate) fn log(line: String) {
    io::stderr().write_all((line + "\n").as_bytes()).expect("the log is writable");
}
