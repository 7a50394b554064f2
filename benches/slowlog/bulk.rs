//! Redis's CPU time for each task of an operator's bulk operations. The goal is at most 1.5 times as much at ten times the size.

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use harness::bench::report::{self, Goal, STAGE_LIMIT, median, number};
use taskrunner::runner::{DeadLetterSummary, Task, TaskQuery, TaskState};

use super::{HOUR, Payload, Trial, key};

/// The smaller size is measured several times, since its operations take only milliseconds.
const SMALL: usize = 5000;
const SMALL_ROUNDS: usize = 3;
const LARGE: usize = 50_000;
/// About as many as `xargs` passes to one command.
const IDS_PER_COMMAND: usize = 3000;

const SEARCH: &str = "list --all --search missing";
const QUEUED: &[&str] = &["list", SEARCH, "cancel", "purge"];
const IN_BATCH: &[&str] = &["list the batch", "cancel the batch"];

/// Each backlog, the state of its tasks, and its operations. `cancel` takes every second task, and later ones get the rest.
const BACKLOGS: [(&str, TaskState, &[&str]); 22] = [
    ("waiting", TaskState::Waiting, QUEUED),
    ("waiting and unique", TaskState::Waiting, QUEUED),
    ("waiting after a delay", TaskState::Waiting, QUEUED),
    ("waiting after a retry", TaskState::Waiting, QUEUED),
    ("waiting after a requeue", TaskState::Waiting, QUEUED),
    ("waiting in a batch", TaskState::Waiting, IN_BATCH),
    ("waiting in the old stream", TaskState::Waiting, &["migrate"]),
    ("coalescing", TaskState::Waiting, QUEUED),
    ("delayed", TaskState::Delayed, QUEUED),
    ("delayed to one time", TaskState::Delayed, QUEUED),
    ("delayed in a batch", TaskState::Delayed, IN_BATCH),
    ("delayed and stranded", TaskState::Delayed, &["hand-over"]),
    ("outbox", TaskState::Waiting, &["hand-over"]),
    ("limited in a batch", TaskState::Limited, IN_BATCH),
    ("limited", TaskState::Limited, QUEUED),
    ("limited", TaskState::Limited, &["admit --all"]),
    ("failing", TaskState::Failing, &["list", SEARCH, "cancel", "retry --task job", "purge"]),
    ("failing and due", TaskState::Failing, QUEUED),
    ("unhandled", TaskState::Unhandled, QUEUED),
    ("dead", TaskState::Dead, &["list", SEARCH, "summarize", "dead requeue --task job --newer-than 2h"]),
    ("dead", TaskState::Dead, &["dead requeue --all --dry-run", "dead delete --all"]),
    ("dead", TaskState::Dead, &["purge"]),
];

/// What one operation has cost Redis.
struct Cost {
    micros_per_task: f64,
    slowest_ms: f64,
}

pub(super) fn run(scale: usize, filter: &str) -> ExitCode {
    let sizes = [SMALL, LARGE].map(|count| number((count / scale) as f64));
    report::header(&[
        "Redis's CPU time for each task (µs)",
        &sizes[0],
        &sizes[1],
        "ratio",
        "slowest command, ms",
    ]);

    for (backlog, state, operations) in BACKLOGS.into_iter().filter(|(name, ..)| name.contains(filter)) {
        let small = [(); SMALL_ROUNDS].map(|()| measure(backlog, state, operations, SMALL / scale));
        let large = measure(backlog, state, operations, LARGE / scale);
        for (at, operation) in operations.iter().enumerate() {
            let base = median(&small.each_ref().map(|costs| costs[at].micros_per_task));
            let Cost { micros_per_task, slowest_ms } = large[at];
            let ratio = Goal::AtMost(1.5).cell(micros_per_task / base);
            let cells = [number(base), number(micros_per_task), ratio, number(slowest_ms)];
            report::row(&format!("{backlog}: {operation}"), cells);
        }
    }
    report::verdict()
}

fn measure(backlog: &str, state: TaskState, operations: &[&'static str], mut count: usize) -> Vec<Cost> {
    let mut trial = Trial::new();
    // A batch's id, or after a list those of the tasks.
    let mut ids = Vec::from_iter(fill(&mut trial, backlog, count));
    trial.note("fill");

    let mut costs = Vec::new();
    for &operation in operations {
        let before = cpu_seconds(&trial);
        match operation {
            "list" => ids = list(&trial, state),
            "cancel" => {
                count /= 2;
                for ids in Vec::from_iter(ids.iter().step_by(2).cloned()).chunks(IDS_PER_COMMAND) {
                    trial.command(operation, &format!("cancel {}", ids.join(" ")));
                }
            }
            "list the batch" => trial.command(operation, &format!("list --all --batch {}", ids[0])),
            "cancel the batch" => {
                trial.client.cancel_batch(&ids[0]).expect("it is cancelled");
                // Its final task stays.
                trial.run_until(operation, trial.instance(), |stats| {
                    (stats.length, stats.delayed, stats.limited) == (1, 0, 0)
                });
            }
            "purge" => {
                let deleted = trial.client.inspector().purge("queue", &[state], drop).expect("it is purged");
                // A limit has admitted one task.
                assert!(deleted.abs_diff(count as u64) <= 1, "{backlog}: {deleted} of {count}");
            }
            "summarize" => {
                let mut summary = DeadLetterSummary::default();
                trial.client.summarize_dead_letters(&mut summary, STAGE_LIMIT).expect("a summary");
            }
            line => trial.command(operation, line),
        }
        let micros_per_task = (cpu_seconds(&trial) - before) * 1e6 / count as f64;
        trial.note(operation);
        costs.push(Cost { micros_per_task, slowest_ms: trial.slowest[operation].0 });
    }
    costs
}

/// Returns the id of the tasks' batch, if they have one.
fn fill(trial: &mut Trial, backlog: &str, count: usize) -> Option<String> {
    let client = trial.client.clone();
    let job = Task::<Payload>::new("job");
    let payloads = (0..count).map(|number| (number, String::new()));
    let move_to_stream = |trial: &mut Trial| {
        trial.command("fill", "pause");
        trial.run_until("fill", trial.instance(), |stats| stats.length == count as u64);
        trial.command("fill", "resume");
    };

    match backlog {
        "waiting and unique" => {
            let unique = job.unique_by(HOUR, key);
            assert!(unique.dispatch_many(&client, payloads).iter().all(Result::is_ok));
        }
        "waiting after a delay" => {
            assert!(
                job.prepare(&client)
                    .delay(Duration::from_millis(1))
                    .send_many(payloads)
                    .iter()
                    .all(Result::is_ok)
            );
            move_to_stream(trial);
        }
        "waiting after a retry" => {
            trial.fill("failing", count, 0);
            trial.command("fill", "retry --all");
            move_to_stream(trial);
        }
        "waiting after a requeue" => {
            trial.fill("dead", count, 0);
            trial.command("fill", "dead requeue --all");
        }
        "waiting in the old stream" => trial.fill("migrated", count, 0),
        "coalescing" => {
            assert!(job.coalesce_by(key).dispatch_many(&client, payloads).iter().all(Result::is_ok));
        }
        "failing and due" => {
            trial.fill("failing", count, 0);
            trial.command("fill", "retry --all");
        }
        "delayed and stranded" => {
            let dispatch = job.prepare(&client).header("trace", "1").delay(Duration::from_millis(1));
            assert!(dispatch.send_many(payloads).iter().all(Result::is_ok));
        }
        "waiting in a batch" | "delayed in a batch" | "limited in a batch" => {
            let job = if backlog.starts_with("limited") { job.concurrency(1) } else { job };
            let mut batch = client.batch(Task::<()>::new("last"), &()).expect("it is opened");
            if backlog.starts_with("delayed") {
                for payload in payloads {
                    batch.add_after(&job, &payload, HOUR).expect("it is added");
                }
            } else {
                batch.add_many(&job, payloads).expect("they are added");
            }
            let id = batch.id().to_owned();
            batch.seal().expect("it is sealed");
            trial.command("fill", "pause");
            return Some(id);
        }
        "delayed to one time" => {
            assert!(
                job.prepare(&client)
                    .at(SystemTime::now() + HOUR)
                    .send_many(payloads)
                    .iter()
                    .all(Result::is_ok)
            );
        }
        state => trial.fill(state, count, 0),
    }
    None
}

fn list(trial: &Trial, state: TaskState) -> Vec<String> {
    let mut ids = Vec::new();
    let mut query = TaskQuery::new(state);
    loop {
        let page = trial.client.inspector().list("queue", &query).expect("a page");
        ids.extend(page.tasks.into_iter().map(|task| task.id));
        let Some(cursor) = page.next else { return ids };
        query = query.after(cursor);
    }
}

fn cpu_seconds(trial: &Trial) -> f64 {
    let info = trial.server.command(&["INFO", "cpu"]);
    let seconds = |name| report::field(info.text(), name).and_then(|value| value.parse::<f64>().ok());
    seconds("used_cpu_sys").expect("INFO has it") + seconds("used_cpu_user").expect("INFO has it")
}
