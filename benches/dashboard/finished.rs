//! What `Queue::keep_finished` costs.

use std::thread;
use std::time::{Duration, Instant};

use harness::Server;
use harness::bench::report::{self, Goal, STAGE_LIMIT, median, number};
use taskrunner::runner::{Context, Queue, Retention, TaskRunner};

use crate::system;

const TASKS: u32 = 20_000;
/// Fewer than all, so that the time includes deletions.
const KEPT: u32 = TASKS / 2;
/// The share of their rate that tasks of 1 ms keep.
const KEPT_RATE: Goal = Goal::AtLeast(0.9);
const MILLISECOND: Duration = Duration::from_millis(1);

pub(crate) fn compare(pairs: usize) {
    let (mut rates, mut bytes) = ([Vec::new(), Vec::new()], [0.0; 2]);
    for side in [0, 1, 1, 0].into_iter().cycle().take(2 * pairs) {
        let (rate, used) = drain(side == 1);
        rates[side].push(rate);
        bytes[side] = used;
    }
    let [without, with] = rates.map(|rates| median(&rates));
    report::header(&[&format!("{pairs} pairs"), "default", "keep_finished", "ratio", "bytes per kept task"]);
    let ratio = with / without;
    let each = (bytes[1] - bytes[0]) / f64::from(KEPT);
    report::row(
        "1 ms tasks/s",
        [number(without), number(with), format!("{ratio:.2}{}", KEPT_RATE.mark(ratio)), number(each)],
    );
}

/// Returns the tasks per second, and the server's memory afterwards.
fn drain(keeps: bool) -> (f64, f64) {
    let (server, retention) = (Server::start(), Retention::unlimited().max_count(KEPT.into()));
    system::dispatch(&system::client(&server, "busy"), TASKS as usize);
    let queue = if keeps { Queue::default().keep_finished(retention) } else { Queue::default() };
    let (builder, began) = (TaskRunner::builder(server.url(), "busy").queue(queue), Instant::now());
    let runner = builder
        .task("job", |context: &Context, _: u32| context.sleep(MILLISECOND))
        .start()
        .expect("it starts");
    while server.command(&["XLEN", "busy:queue"]).int() > 0 {
        assert!(began.elapsed() < STAGE_LIMIT, "the queue is stuck");
        thread::sleep(10 * MILLISECOND);
    }
    let rate = f64::from(TASKS) / began.elapsed().as_secs_f64();
    runner.stop(STAGE_LIMIT).expect("it stops");
    let info = server.command(&["INFO", "memory"]);
    (rate, report::field(info.text(), "used_memory").and_then(|it| it.parse().ok()).expect("a size"))
}
