//! How many calls a runner makes for delayed tasks that each have a concurrency key of their own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::bench::report::{self, Goal, number};
use taskrunner::runner::{Client, Context, Task, TaskResult, TaskRunner};

use crate::ledger::{LIMIT, Ledger};
use crate::link::{Distance, Link};

const TASKS: usize = 2000;
const DELAY: Duration = Duration::from_secs(1);
const CALLS_PER_TASK: Goal = Goal::AtMost(0.3);
const END: &str = "end of the trial";

/// Prints a table.
pub(crate) fn measure(distances: [Distance; 2]) {
    report::header(&["2,000 delayed limited tasks", "calls per task", "from due until all have run, s"]);
    for distance in distances {
        let (calls, time) = trial(&Link::to_server(distance));
        let cells = [CALLS_PER_TASK.cell(calls as f64 / TASKS as f64), number(time.as_secs_f64())];
        report::row(&distance.to_string(), cells);
    }
}

/// Returns how many commands the runner has sent from its start to its stop, and how late the last task was.
fn trial(link: &Link) -> (usize, Duration) {
    let task = Task::new("keyed").concurrency_by(1, usize::to_string);
    let client = Client::builder(&link.near, "bench").connect().expect("valid options");
    let due = Instant::now() + DELAY;
    let sent = task.prepare(&client).delay(DELAY).send_many(0..TASKS);
    assert!(sent.iter().all(Result::is_ok), "a dispatch has failed");

    // Unlike `INFO commandstats`, it tells a client's commands from those of a script.
    let commands = link.server.monitor(LIMIT);
    let ledger = Ledger::new(TASKS);
    let recorded = Arc::clone(&ledger);
    let record = move |_: &Context, number| {
        recorded.record(number);
        TaskResult::Ok(())
    };
    let runner = TaskRunner::builder(&link.far, "bench").task(&task, record).start().expect("it starts");
    ledger.wait_for(TASKS);
    runner.stop(LIMIT).expect("it stops");
    link.server.command(&["ECHO", END]);

    ledger.assert_no_repeats();
    let starts = (0..TASKS).map(|number| ledger.start_of(number));
    // Redis keeps due times in whole milliseconds.
    assert!(starts.clone().all(|start| start + Duration::from_millis(1) >= due), "a task ran early");

    let calls = commands.take_while(|line| !line.contains(END)).filter(|line| !line.contains(" [0 lua] "));
    (calls.count(), starts.max().expect("there are tasks") - due)
}
