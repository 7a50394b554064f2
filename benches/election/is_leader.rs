//! The cost of `is_leader()`, beside the clock read that it contains.

use std::hint::black_box;
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use harness::Server;
use harness::bench::report::{self, median, number};
use rustix::time::{ClockId, clock_gettime};
use taskrunner::election::{Elector, Instant, RedisStore};

const ROUNDS: usize = 5;

pub(crate) fn measure(quick: bool) {
    let calls = if quick { 50_000 } else { 1_000_000 };
    let server = Server::start();
    let store = RedisStore::open(&server.url()).expect("a valid URL");
    let elector = Elector::builder(store, "bench").start().expect("the elector starts");
    elector.wait_for_leadership(Duration::from_secs(30)).expect("the only candidate leads");

    report::header(&["threads", "`is_leader()`, ns", "bare clock read, ns"]);
    for threads in [1, 8] {
        let round =
            |_| (cost(threads, calls, || assert!(elector.is_leader())), cost(threads, calls, Instant::now));
        let (checks, reads): (Vec<_>, Vec<_>) = (0..ROUNDS).map(round).unzip();
        report::row(&threads.to_string(), [median(&checks), median(&reads)].map(number));
    }
    elector.stop().expect("the elector stops");
}

/// Nanoseconds per call. CPU time counts contention for a cache line, but not the wait for a free core.
fn cost<T>(threads: usize, calls: u32, call: impl Fn() -> T + Sync) -> f64 {
    let start = Barrier::new(threads);
    let run = || {
        start.wait();
        let from = clock_gettime(ClockId::ThreadCPUTime);
        for _ in 0..calls {
            black_box(call());
        }
        Duration::try_from(clock_gettime(ClockId::ThreadCPUTime) - from).expect("CPU time only grows")
    };
    let total: Duration = thread::scope(|scope| {
        let running: Vec<_> = (0..threads).map(|_| scope.spawn(run)).collect();
        running.into_iter().map(|thread| thread.join().expect("no call panics")).sum()
    });
    total.as_nanos() as f64 / threads as f64 / f64::from(calls)
}
