//! How long a lookup by id and one page of a list take among a million tasks in each state.
//!
//! `cargo bench --features runner --bench inspect` prints the figures. The goal for each median
//! is 20 ms. `-- --quick` uses 20,000 tasks.
//!
//! Clients and runners write the tasks, except for the dead letters: a script adds those faster,
//! with the same fields and index entries.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints what it has measured")]

use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};
use std::{iter, thread};

use harness::Server;
use harness::bench::report::{self, Goal, STAGE_LIMIT, median, number};
use taskrunner::runner::TaskState::{Dead, Delayed, Failing, Waiting};
use taskrunner::runner::{Client, Context, Retry, Stats, TaskQuery, TaskRunner, TaskState};

const GOAL_MS: Goal = Goal::AtMost(20.0);
const SAMPLES: usize = 50;

fn main() -> ExitCode {
    report::refuse_own_arguments();
    let count = if report::is_quick() { 20_000 } else { 1_000_000 };
    let (mut plain, mut delayed) = (Backlog::new(), Backlog::new());
    report::setup(&plain.server);
    report::header(&[
        &format!("{} tasks (ms)", number(count as f64)),
        "lookup",
        "page of 100",
        "ended id",
        "ended id, first time",
    ]);
    plain.dispatch(count, None);
    plain.measure("waiting", Waiting);
    thread::scope(|scope| {
        // One due time for all is the hardest case for a lookup. They stay delayed until a runner starts.
        scope.spawn(|| delayed.dispatch(count, Some(SystemTime::now())));
        plain.run_until(|stats| stats.length == 0);
    });
    delayed.measure("delayed", Delayed);
    plain.measure("failing", Failing);
    thread::scope(|scope| {
        scope.spawn(|| delayed.move_to_queue());
        plain.move_to_queue();
    });
    delayed.measure("waiting after a delay", Waiting);
    plain.measure("waiting after a retry", Waiting);
    drop((plain, delayed));
    Backlog::of_dead_letters(count).measure("dead", Dead);
    report::verdict()
}

struct Backlog {
    server: Server,
    client: Client,
    ids: Vec<String>,
    ended: String,
}

impl Backlog {
    fn new() -> Self {
        let server = Server::start();
        let client = Client::builder(server.url(), "bench")
            .task("job")
            .call_limit(STAGE_LIMIT)
            .connect()
            .expect("valid options");
        Self { server, client, ids: Vec::new(), ended: "0-1".to_owned() }
    }

    fn of_dead_letters(count: usize) -> Self {
        let script = r#"for i = ARGV[1], ARGV[1] + 9999 do
            local id = redis.call('XADD', KEYS[1], '*', 'payload', '{"task_name":"job","payload":7}', 'id', '1-' .. i,
                'attempts', '1', 'group', 'bench', 'error', 'the mail server is down')
            redis.call('ZADD', KEYS[2], '0', '1-' .. i .. ' ' .. id)
        end"#;
        let backlog = Self { ids: (0..count).map(|number| format!("1-{number}")).collect(), ..Self::new() };
        for from in (0..count).step_by(10_000) {
            backlog.server.command(&[
                "EVAL",
                script,
                "2",
                "bench:queue:dead",
                "bench:queue:dead:index",
                &from.to_string(),
            ]);
        }
        backlog
    }

    fn dispatch(&mut self, count: usize, due: Option<SystemTime>) {
        let mut dispatch = self.client.prepare("job");
        if let Some(due) = due {
            dispatch = dispatch.at(due);
        }
        self.ended = dispatch.send(&7).expect("it is added").id().to_owned();
        self.client.cancel(&self.ended).expect("it is cancelled");
        let sent = dispatch.send_many(iter::repeat_n(7, count));
        self.ids = sent.into_iter().map(|sent| sent.expect("it is added").id().to_owned()).collect();
    }

    fn move_to_queue(&self) {
        self.client.inspector().pause("queue").expect("it is paused");
        self.client.retry_now(None).expect("they are due");
        self.run_until(|stats| stats.failing + stats.delayed == 0);
    }

    /// Runs an instance on which every task fails.
    fn run_until(&self, is_done: impl Fn(&Stats) -> bool) {
        let fail = |_: &Context, _: u32| Err(Retry::after(10 * STAGE_LIMIT, "the mail server is down"));
        let runner =
            TaskRunner::builder(self.server.url(), "bench").task("job", fail).start().expect("it starts");
        let began = Instant::now();
        while !is_done(&self.client.stats().expect("the server answers")) {
            assert!(began.elapsed() < STAGE_LIMIT, "the runner is stuck");
            thread::sleep(Duration::from_millis(100));
        }
        runner.stop(STAGE_LIMIT).expect("it stops");
    }

    /// Prints a row.
    fn measure(&self, label: &str, state: TaskState) {
        let inspector = self.client.inspector();
        let find = |id, expected| {
            time(|| {
                assert_eq!(inspector.task("queue", id).expect("a reply").map(|task| task.state), expected);
            })
        };
        // Before the ended id, whose first lookup would complete the index.
        let lookups =
            Vec::from_iter(self.ids.iter().step_by(self.ids.len() / SAMPLES).map(|id| find(id, Some(state))));
        let mut query = TaskQuery::new(state);
        let pages = [(); SAMPLES].map(|()| {
            time(|| {
                let page = inspector.list("queue", &query).expect("a page");
                assert_eq!(page.tasks.len(), 100);
                query = TaskQuery::new(state).after(page.next.expect("more pages"));
            })
        });
        let misses = [(); SAMPLES].map(|()| find(&self.ended, None));
        let medians = [lookups.as_slice(), &pages, &misses].map(|times| GOAL_MS.cell(median(times)));
        report::row(label, medians.into_iter().chain([number(misses[0])]));
    }
}

/// In milliseconds.
fn time(work: impl FnOnce()) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64() * 1000.0
}
