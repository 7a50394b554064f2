//! Whether a runner with 100 queues stops without an error, and how long that takes.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use harness::bench::report::{self, number};
use taskrunner::runner::{Client, Context, Task, TaskResult, TaskRunner};

use crate::ledger::{LIMIT, Ledger};
use crate::link::{Distance, Link};

const QUEUES: usize = 100;
/// How long an idle runner has had no task.
const REST: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq)]
enum Moment {
    /// After one task and a rest.
    Idle,
    JustStarted,
}

/// Prints a table.
pub(crate) fn measure(distances: [Distance; 2]) {
    report::header(&["a stop with 100 queues, s", &distances[0].to_string(), &distances[1].to_string()]);
    for (name, moment) in [("idle", Moment::Idle), ("right after the start", Moment::JustStarted)] {
        report::row(name, distances.map(|distance| trial(moment, &Link::to_server(distance))));
    }
}

/// Returns the cell.
fn trial(moment: Moment, link: &Link) -> String {
    let client = Client::builder(&link.near, "bench").connect().expect("valid options");
    let task = Task::<usize>::new("task");
    let ledger = Ledger::new(1);
    let recorded = Arc::clone(&ledger);
    let mut builder = TaskRunner::builder(&link.far, "bench").task(&task, move |_: &Context, number| {
        recorded.record(number);
        TaskResult::Ok(())
    });

    // Number 0 is the main queue.
    for number in 1..QUEUES {
        builder = builder.add_queue(format!("queue-{number}").as_str());
    }
    let runner = builder.start().expect("it starts");
    if moment == Moment::Idle {
        task.dispatch(&client, &0).expect("it is dispatched");
        ledger.wait_for(1);
        thread::sleep(REST);
    }

    let from = Instant::now();
    let result = runner.stop(LIMIT);
    let seconds = number(from.elapsed().as_secs_f64());

    ledger.assert_no_repeats();
    if let Err(error) = &result {
        eprintln!("the stop has failed: {error}");
    } else {
        let instances = client.stats().expect("the server answers").instances;
        assert_eq!(instances, 0, "a stopped instance is still registered");
    }
    seconds + &report::mark(result.is_ok(), "no error")
}
