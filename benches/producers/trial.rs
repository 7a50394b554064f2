//! Threads that share one client and dispatch one task at a time, in a process of its own: `trial URL THREADS KIND`. It prints
//! their rate. The kind `keyed` gives each task an idempotency key.
//!
//! It is also built against an earlier commit, so it may use only what the last release offers.

use std::time::{Duration, Instant};
use std::{env, thread};

use taskrunner::runner::{Client, Task};

const WARM_UP: Duration = Duration::from_millis(200);
const WINDOW: Duration = Duration::from_secs(1);
const KEY_WINDOW: Duration = Duration::from_secs(3600);

pub(crate) fn run() {
    let args = Vec::from_iter(env::args().skip(2));
    let [url, threads, kind] = &args[..] else { panic!("expected a URL, a number of threads and a kind") };
    let is_keyed = kind == "keyed";
    let client = Client::builder(url, "bench").connect().expect("valid options");
    let threads: usize = threads.parse().expect("a number");

    let warm_up = dispatch_for(WARM_UP, &client, threads, is_keyed);
    let from = Instant::now();
    let dispatched = dispatch_for(WINDOW, &client, threads, is_keyed);
    let rate = dispatched as f64 / from.elapsed().as_secs_f64();

    assert_eq!(client.stats().expect("the server answers").length, warm_up + dispatched);
    println!("{rate}");
}

/// Returns how many tasks all threads have dispatched.
fn dispatch_for(time: Duration, client: &Client, threads: usize, is_keyed: bool) -> u64 {
    let (task, end) = (Task::<u64>::new("task"), Instant::now() + time);
    let dispatch = |number: &u64| {
        if is_keyed {
            let key = format!("{time:?} {:?} {number}", thread::current().id());
            task.prepare(client).idempotency_key(key, KEY_WINDOW).send(number).expect("it succeeds");
        } else {
            task.dispatch(client, number).expect("it succeeds");
        }
    };
    let produce = || {
        let numbers = (0..).take_while(|_| Instant::now() < end);
        numbers.inspect(dispatch).count() as u64
    };
    thread::scope(|scope| {
        let producers = Vec::from_iter((0..threads).map(|_| scope.spawn(produce)));
        producers.into_iter().map(|producer| producer.join().expect("no panic")).sum()
    })
}
