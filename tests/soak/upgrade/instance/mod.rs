//! An instance that dispatches and runs tasks until its standard input closes, and logs what it does.
//!
//! Both builds run this program, so it may use only what the last release documents. `tests/scripts/upgrade.sh` builds it
//! for that release with this file as the crate's root, so its paths must not begin with `crate`.

pub(crate) mod basic;
pub(crate) mod coalescing;
pub(crate) mod electors;
pub(crate) mod finished;
pub(crate) mod idempotency;
pub(crate) mod limits;
mod log;
pub(crate) mod periodic;
pub(crate) mod suspects;
pub(crate) mod workflows;

use std::error::Error as StdError;
use std::time::Duration;
use std::{env, io, process, thread};

use taskrunner::runner::{Client, Error, Queue, Retention, TaskRunner};

use self::log::{log, now};

pub(crate) const GROUP: &str = "shop";
/// How long the tasks of a killed instance wait.
const RECLAIM_DELAY: Duration = Duration::from_secs(5);
/// How long results and the records of finished tasks are kept. It outlasts a test.
const KEPT_FOR: Duration = Duration::from_secs(600);
/// For how long all producers use the same coalescing or idempotency key.
const KEY_PERIOD: Duration = Duration::from_millis(400);

/// The process that dispatched the task, and when.
pub(crate) type Payload = (u32, Duration);

pub(crate) fn main() -> Result<(), Box<dyn StdError>> {
    env_logger::Builder::new().parse_filters("warn").init();
    let url = env::var("REDIS_URL")?;
    let electors = electors::start(&url)?;
    let runner = start_runner(&url)?;
    let operator = Client::builder(env::var("OPERATOR_URL")?, GROUP).connect()?;

    produce_until_input_closes(&runner, &operator);

    runner.stop(Duration::from_secs(30))?;
    for elector in electors {
        elector.stop()?;
    }
    Ok(())
}

/// The key of a coalescing or idempotent task. Keys go out of use, so no later dispatch hides a lost payload.
pub(crate) fn period_start(time: Duration) -> Duration {
    time - Duration::from_nanos((time.as_nanos() % KEY_PERIOD.as_nanos()) as u64)
}

fn start_runner(url: &str) -> Result<TaskRunner, Error> {
    let retention = Retention::unlimited().max_age(KEPT_FOR);
    let mut builder = TaskRunner::builder(url, GROUP)
        .queue(Queue::default().reclaim_delay(RECLAIM_DELAY).keep_finished(retention))
        .add_queue(Queue::named("other").reclaim_delay(RECLAIM_DELAY))
        .host(suspects::host(process::id()))
        .election(electors::configure_for_runner)
        .on_error(|error| log(format!("error {:?} {error}", error.kind())));
    for register in [
        basic::register,
        coalescing::register,
        finished::register,
        idempotency::register,
        limits::register,
        periodic::register,
        suspects::register,
        workflows::register,
    ] {
        builder = register(builder);
    }
    builder.start()
}

fn produce_until_input_closes(runner: &TaskRunner, operator: &Client) {
    let client = runner.client();
    let mut bursts = limits::Bursts::default();
    let mut batches = workflows::Batches::default();
    let mut last_period = Duration::ZERO;

    let input = thread::spawn(|| io::stdin().lines().count());
    for round in (0..).take_while(|_| !input.is_finished()) {
        report(basic::dispatch(client));
        report(bursts.dispatch_if_done(client));
        report(batches.dispatch_if_done(client));

        let period = period_start(now());
        if period != last_period {
            last_period = period;
            report(coalescing::dispatch(client));
            report(idempotency::dispatch(client, period));
            report(basic::dispatch_expired(client));
            report(workflows::dispatch_delayed_batch(client));
            report(finished::dispatch(client));
        }

        // Only the leader: on a cluster, concurrent calls can requeue the same letter twice.
        if round % 10 == 0 && runner.is_leader() {
            report(basic::requeue(operator));
        }
        thread::sleep(Duration::from_millis(20));
    }
}

fn report(result: Result<(), Error>) {
    if let Err(error) = result {
        log(format!("error {:?} {error}", error.kind()));
    }
}

fn new_payload() -> Payload {
    (process::id(), now())
}
