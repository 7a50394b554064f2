//! How long follow-ups into other queues still run after the last task that has one.

use std::sync::Arc;
use std::time::Duration;

use harness::bench::report::{self, Goal};
use taskrunner::runner::{Client, Context, Task, TaskResult, TaskRunner};

use crate::ledger::{LIMIT, Ledger};
use crate::link::{Distance, Link};

const GOAL_SECONDS: f64 = 2.0;
/// After this time, a runner near Redis takes over. That shows whether the rest was only late or is lost.
const LONGEST_WAIT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
struct Row {
    name: &'static str,
    tasks: usize,
    /// How many queues the follow-ups go to. The tasks themselves are in the main queue.
    targets: usize,
    /// Whether the tasks are a batch. Its final task has a queue of its own.
    is_batch: bool,
}

const ROWS: [Row; 2] = [
    Row { name: "2,000 follow-ups into ten queues", tasks: 2000, targets: 10, is_batch: false },
    Row { name: "a batch of 400 across three queues", tasks: 400, targets: 1, is_batch: true },
];

struct Ledgers {
    tasks: Arc<Ledger>,
    follow_ups: Arc<Ledger>,
    final_task: Arc<Ledger>,
}

/// Prints a table.
pub(crate) fn measure(distances: [Distance; 2]) {
    report::header(&[
        "from the last task until all has run, s",
        &distances[0].to_string(),
        &distances[1].to_string(),
    ]);
    for row in ROWS {
        report::row(row.name, distances.map(|distance| trial(row, &Link::to_server(distance))));
    }
}

/// Returns the cell.
fn trial(row: Row, link: &Link) -> String {
    let ledgers = Ledgers {
        tasks: Ledger::new(row.tasks),
        follow_ups: Ledger::new(row.tasks),
        final_task: Ledger::new(1),
    };
    // What runs last, and how many of those there are.
    let (last, count) =
        if row.is_batch { (&ledgers.final_task, 1) } else { (&ledgers.follow_ups, row.tasks) };
    let latest =
        |ledger: &Ledger, count| (0..count).map(|number| ledger.start_of(number)).max().expect("a task");

    dispatch(row, &link.near);
    let runner = start_runner(row, &link.far, &ledgers);
    ledgers.tasks.wait_for(row.tasks);
    let is_in_time = last.reaches(count, LONGEST_WAIT);
    let follow_ups = ledgers.follow_ups.runs();
    runner.stop(LIMIT).expect("it stops");

    if !is_in_time {
        let runner = start_runner(row, &link.near, &ledgers);
        last.wait_for(count);
        runner.stop(LIMIT).expect("it stops");
    }
    ledgers.tasks.assert_no_repeats();
    ledgers.follow_ups.assert_no_repeats();
    ledgers.final_task.assert_no_repeats();
    let ended = latest(last, count);
    assert!(latest(&ledgers.follow_ups, row.tasks) <= ended, "the batch has finished early");

    let goal = Goal::AtMost(GOAL_SECONDS);
    if is_in_time {
        goal.cell((ended - latest(&ledgers.tasks, row.tasks)).as_secs_f64())
    } else {
        let seconds = LONGEST_WAIT.as_secs_f64();
        format!("over {seconds}, when {follow_ups} follow-ups had run{}", goal.mark(seconds))
    }
}

fn final_task() -> Task<usize> {
    Task::new("final").queue("final")
}

fn dispatch(row: Row, url: &str) {
    let client = Client::builder(url, "bench").connect().expect("valid options");
    let task = Task::<usize>::new("task");
    if row.is_batch {
        let mut batch = client.batch(final_task(), &0).expect("it opens");
        batch.add_many(&task, 0..row.tasks).expect("they are added");
        batch.seal().expect("it is sealed");
    } else {
        assert!(task.dispatch_many(&client, 0..row.tasks).iter().all(Result::is_ok), "a dispatch has failed");
    }
}

fn start_runner(row: Row, url: &str, ledgers: &Ledgers) -> TaskRunner {
    let record_in = |ledger: &Arc<Ledger>| {
        let ledger = Arc::clone(ledger);
        move |_: &Context, number: usize| {
            ledger.record(number);
            TaskResult::Ok(())
        }
    };

    let mut builder = TaskRunner::builder(url, "bench");
    if row.is_batch {
        builder = builder.add_queue("final").task(final_task(), record_in(&ledgers.final_task));
    }
    let mut follow_ups = Vec::new();
    for queue in (0..row.targets).map(|number| format!("target-{number}")) {
        let follow_up = Task::<usize>::new(&queue).queue(&queue);
        builder = builder.add_queue(queue.as_str()).task(&follow_up, record_in(&ledgers.follow_ups));
        follow_ups.push(follow_up);
    }

    let tasks = Arc::clone(&ledgers.tasks);
    let run = move |context: &Context, number: usize| {
        tasks.record(number);
        context.then(&follow_ups[number % row.targets], &number)
    };
    builder.task("task", run).start().expect("it starts")
}
