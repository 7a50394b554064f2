//! One backlog beside three other queues, in a process of its own:
//! `trial NEAR FAR BACKLOG TASK_MS TRICKLE WARM_UP_MS BATCH`.
//!
//! Each of the other queues gets `TRICKLE` empty tasks a second. A `BATCH` of 0 leaves the runner's default. It prints
//! the backlog's rate, and the median wait of the trickles' tasks in ms, which is NaN if there are none.
//!
//! On request it is also built against an earlier commit, so it may use only what the last release offers.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, thread};

use taskrunner::runner::{Builder, Client, Context, Task, TaskResult, TaskRunner};

use crate::ledger::{LIMIT, Ledger};

const QUEUES: [&str; 3] = ["first", "second", "third"];
/// The rate is taken over a fixed time, since a slow build would need minutes for the backlog.
const WINDOW: Duration = Duration::from_secs(1);

pub(crate) fn run() {
    let args = Vec::from_iter(env::args().skip(2));
    let [near, far, numbers @ ..] = &args[..] else { panic!("expected two URLs") };
    let numbers = Vec::from_iter(numbers.iter().map(|number| number.parse::<usize>().expect("a number")));
    let [tasks, task_ms, trickle_rate, warm_up_ms, batch] = numbers[..] else {
        panic!("expected five numbers")
    };
    let warm_up = Duration::from_millis(warm_up_ms as u64);

    let client = Client::builder(near, "bench").connect().expect("valid options");
    let sent = Task::<usize>::new("backlog").dispatch_many(&client, 0..tasks);
    assert!(sent.iter().all(Result::is_ok), "a dispatch has failed");

    let backlog = Ledger::new(tasks);
    let trickles = QUEUES.map(|queue| Trickle::new(queue, trickle_rate, warm_up + WINDOW));
    let mut builder = TaskRunner::builder(far, "bench");
    if batch > 0 {
        builder = builder.batch(batch as u32);
    }
    let runner = start_runner(builder, &backlog, Duration::from_millis(task_ms as u64), &trickles);
    backlog.wait_for(1);

    let from = Instant::now();
    let (rate, dispatched) = thread::scope(|scope| {
        let producers = [0, 1, 2].map(|index| {
            let (trickle, client) = (&trickles[index], &client);
            // The trickles take turns, so that one fetch does not always find all three.
            scope.spawn(move || trickle.produce(client, from, index as f64 / 3.0))
        });
        let rate = drain_rate(&backlog, tasks, warm_up);
        (rate, producers.map(|producer| producer.join().expect("its dispatches succeed")))
    });

    let mut waits = Vec::new();
    for (trickle, dispatched) in trickles.iter().zip(dispatched) {
        trickle.ledger.wait_for(dispatched.len());
        let measured = dispatched.into_iter().enumerate().filter(|(_, at)| *at >= from + warm_up);
        waits.extend(measured.map(|(number, at)| trickle.ledger.start_of(number) - at));
    }
    waits.sort();
    let wait_ms = waits.get(waits.len() / 2).map_or(f64::NAN, |wait| wait.as_secs_f64() * 1e3);

    runner.stop(LIMIT).expect("it stops");
    backlog.assert_no_repeats();
    trickles.iter().for_each(|trickle| trickle.ledger.assert_no_repeats());
    let left = client.stats().expect("the server answers").length as usize;
    assert_eq!(backlog.runs() + left, tasks, "each task of the backlog has either run or stayed in Redis");
    println!("{rate} {wait_ms}");
}

fn start_runner(
    builder: Builder,
    backlog: &Arc<Ledger>,
    length: Duration,
    trickles: &[Trickle],
) -> TaskRunner {
    let handler = |ledger: &Arc<Ledger>, length: Duration| {
        let ledger = Arc::clone(ledger);
        move |_: &Context, number: usize| {
            ledger.record(number);
            if !length.is_zero() {
                thread::sleep(length);
            }
            TaskResult::Ok(())
        }
    };

    let mut builder = builder.task("backlog", handler(backlog, length));
    for (queue, trickle) in QUEUES.into_iter().zip(trickles) {
        builder = builder.add_queue(queue).task(&trickle.task, handler(&trickle.ledger, Duration::ZERO));
    }
    builder.start().expect("it starts")
}

/// Tasks a second. The window ends early if the backlog is about to run out.
fn drain_rate(backlog: &Ledger, tasks: usize, warm_up: Duration) -> f64 {
    let most = tasks / 20 * 19;
    assert!(!backlog.reaches(most, warm_up), "the backlog is too small for this machine");

    let (from, before) = (Instant::now(), backlog.runs());
    backlog.reaches(most, WINDOW);
    (backlog.runs() - before) as f64 / from.elapsed().as_secs_f64()
}

/// The tasks of one queue, which arrive at a steady pace.
struct Trickle {
    task: Task<usize>,
    ledger: Arc<Ledger>,
    /// Tasks a second.
    rate: f64,
    tasks: usize,
}

impl Trickle {
    fn new(queue: &str, rate: usize, length: Duration) -> Self {
        let rate = rate as f64;
        let tasks = (rate * length.as_secs_f64()) as usize;
        Self { task: Task::new(queue).queue(queue), ledger: Ledger::new(tasks), rate, tasks }
    }

    /// Returns when each task was dispatched. `phase` shifts the pace by a share of its interval.
    fn produce(&self, client: &Client, from: Instant, phase: f64) -> Vec<Instant> {
        let due = |number: usize| from + Duration::from_secs_f64((number as f64 + phase) / self.rate);
        let mut dispatched = Vec::new();
        while dispatched.len() < self.tasks {
            thread::sleep(due(dispatched.len()).saturating_duration_since(Instant::now()));

            // After a slow call, all due tasks go together, so that a busy server gets the same load.
            let now = Instant::now();
            let count = (dispatched.len()..self.tasks).take_while(|number| due(*number) <= now).count();
            let sent = self.task.dispatch_many(client, dispatched.len()..dispatched.len() + count);
            assert!(sent.iter().all(Result::is_ok), "a dispatch has failed");
            dispatched.resize(dispatched.len() + count, now);
        }
        dispatched
    }
}
