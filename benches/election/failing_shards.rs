//! What a group of shards sends to Redis while all its work fails, as when a database is down.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use harness::Server;
use harness::bench::report::{self, Goal, STAGE_LIMIT, number};
use taskrunner::election::{Leadership, Shards, WorkResult};

const SHARDS: usize = 1_000;
const INSTANCES: usize = 3;
/// The default `wait`, for which an instance avoids a shard that has failed on it.
const WAIT: Duration = Duration::from_secs(6);
/// As a multiple of the bytes at rest.
const MOST_BYTES: f64 = 8.0;

/// The service that the shards' work needs.
#[derive(Default)]
struct Database {
    is_down: AtomicBool,
    failures: AtomicU64,
}

/// Per second.
struct Rates {
    failures: f64,
    commands: f64,
    bytes: f64,
}

pub(crate) fn measure(quick: bool) {
    let window = if quick { WAIT } else { WAIT * 3 };
    let server = Server::start();
    let database = Arc::new(Database::default());
    let instances = Vec::from_iter((0..INSTANCES).map(|_| start(&server, &database)));

    wait_until_shared_evenly(&instances);
    let at_rest = observe(&server, &database, window);
    assert_eq!(at_rest.failures, 0.0, "work has failed at rest");

    database.is_down.store(true, Ordering::Relaxed);
    let failing = observe(&server, &database, window);

    database.is_down.store(false, Ordering::Relaxed);
    wait_until_shared_evenly(&instances);
    for instance in instances {
        instance.stop().expect("a clean stop");
    }

    report::header(&[
        "1,000 shards on 3 instances",
        "failures/s",
        "commands/s",
        "bytes/s sent",
        "times those at rest",
    ]);
    for (label, rates) in [("at rest", &at_rest), ("all work fails", &failing)] {
        let ratio = Goal::AtMost(MOST_BYTES).cell(rates.bytes / at_rest.bytes);
        report::row(label, [number(rates.failures), number(rates.commands), number(rates.bytes), ratio]);
    }
}

fn start(server: &Server, database: &Arc<Database>) -> Shards {
    let database = Arc::clone(database);
    Shards::builder(server.url(), "feeds", (0..SHARDS).map(|number| format!("customer-{number}")))
        .lead(move |_, leadership| work(&database, &leadership))
        .start()
        .expect("valid options")
}

fn work(database: &Database, leadership: &Leadership) -> WorkResult {
    while !database.is_down.load(Ordering::Relaxed) {
        leadership.sleep(Duration::from_millis(500))?;
    }
    database.failures.fetch_add(1, Ordering::Relaxed);
    Err("could not connect to the database: connection refused".into())
}

fn wait_until_shared_evenly(instances: &[Shards]) {
    let limit = Instant::now() + STAGE_LIMIT;
    loop {
        let shares = Vec::from_iter(instances.iter().map(|instance| instance.held().len()));
        if shares.iter().sum::<usize>() == SHARDS && shares.iter().all(|share| *share >= SHARDS / INSTANCES) {
            return;
        }
        assert!(Instant::now() < limit, "the shares stay at {shares:?}");
        thread::sleep(Duration::from_millis(100));
    }
}

fn observe(server: &Server, database: &Database, window: Duration) -> Rates {
    let mut admin = server.admin();
    let mut counters =
        || [database.failures.load(Ordering::Relaxed), admin.scripts(), admin.bytes_received()];
    let before = counters();
    thread::sleep(window);
    let after = counters();

    let [failures, commands, bytes] =
        [0, 1, 2].map(|at| (after[at] - before[at]) as f64 / window.as_secs_f64());
    Rates { failures, commands, bytes }
}
