//! The longest script or command that each operation of the task queue runs, by the server's `SLOWLOG`.
//!
//! `cargo bench --features cli --bench slowlog` prints the figures. The goals are that a script
//! keeps to its limit, and takes little longer with ten times the backlog. `REDIS_SERVER` chooses the server. `-- --quick`
//! has a tenth of each backlog, and any other argument selects the states that contain it.
//!
//! `SLOWLOG` counts elapsed time, so give the server a high priority, and run the state `dead` by itself.
//!
//! `-- distance` and `-- bulk` run the benchmarks in [`distance`] and [`bulk`] instead.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints what it has measured")]

mod bulk;
mod distance;

use std::collections::BTreeMap;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};
use std::{fs, thread};

use harness::bench::proxy;
use harness::bench::report::{self, Goal, STAGE_LIMIT, is_quick, number};
use harness::{Reply, Server};
use taskrunner::election::{Elector, RedisStore};
use taskrunner::runner::{
    Builder, Client, Completion, Context, ErrorKind, Retention, Retry, Schedule, Stats, Task, TaskQuery,
    TaskResult, TaskRunner, TaskState,
};

const LIMIT_MS: f64 = 50.0;
/// For the operations whose names start with `*`.
const EXCEPTION_MS: f64 = 500.0;
/// How much the server may grow for each fetcher that meets large tasks.
const GROWTH_MB: f64 = 140.0;
const HOUR: Duration = Duration::from_secs(3600);
const STATES: [&str; 9] =
    ["waiting", "delayed", "limited", "failing", "unhandled", "dead", "outbox", "deleted", "migrated"];

/// The number of a task, and its padding.
type Payload = (usize, String);

fn main() -> ExitCode {
    let scale = if is_quick() { 10 } else { 1 };
    let filters = report::own_arguments();
    if filters.iter().any(|filter| filter.starts_with('-')) {
        report::exit_with_usage("[distance | bulk] [PART OF A ROW'S NAME]");
    }
    let wanted = |name: &str| filters.iter().all(|filter| name.contains(filter));
    report::setup(&Server::start());
    match filters.split_first() {
        Some((first, rows)) if first == "distance" => return distance::run(scale, &rows.join(" ")),
        Some((first, rows)) if first == "bulk" => return bulk::run(scale, &rows.join(" ")),
        _ => {}
    }
    let columns =
        [(100_000, 0), (1_000_000, 0), (1000, 1_000_000)].map(|(count, size)| (count / scale, size));
    report::header(&[
        "slowest command (ms)",
        &number(columns[0].0 as f64),
        &number(columns[1].0 as f64),
        &format!("{} of 1 MB", columns[2].0),
    ]);
    for state in STATES.into_iter().filter(|state| wanted(state)) {
        print(state, &columns.map(|(count, size)| Trial::new().backlog(state, count, size)));
    }
    let counts = [1000 / scale, 10_000 / scale];
    println!();
    report::header(&["slowest command (ms)", &number(counts[0] as f64), &number(counts[1] as f64)]);
    let many = [
        ("schedules", Trial::schedules as fn(Trial, usize) -> Slowest),
        ("schedules that are due together", Trial::due_schedules),
        ("limit keys", |trial, count| trial.limit_keys(count, 1)),
        ("limit keys with a fast rate", |trial, count| trial.limit_keys(count, 100)),
        ("a tenth as many replaced tasks of 1 MB", |trial, count| trial.replaced(count / 10)),
        ("keys against duplicates", Trial::duplicates),
        ("open batches", Trial::batches),
        ("follow-ups", Trial::follow_ups),
    ];
    for (name, run) in many.into_iter().filter(|(name, _)| wanted(name)) {
        print(name, &counts.map(|count| run(Trial::new(), count)));
    }
    if wanted("behind tiny ones") {
        report::header(&[
            "tasks of 1 MB behind tiny ones",
            "growth, MB",
            "slowest command, ms",
            "demoted leaders",
        ]);
        let far = Some(Duration::from_micros(500));
        let rows = [
            ("loopback", None, 1),
            ("1 ms round trip", far, 1),
            ("the same, `batch(100).fetchers(2)`", far, 2),
        ];
        for (name, delay, fetchers) in rows {
            // A fetch can have any mix of both kinds.
            let trials = [0, 25, 50, 75]
                .map(|more| Trial::new().large_behind_tiny(100_000 + more, 1000 / scale, delay, fetchers));
            let worst = |at: usize| trials.iter().map(|it| it[at]).fold(0.0, f64::max);
            let goals = [GROWTH_MB * f64::from(fetchers), EXCEPTION_MS, 0.0].map(Goal::AtMost);
            report::row(name, (0..3).map(|at| goals[at].cell(worst(at))));
        }
    }
    report::verdict()
}

/// Similar payloads of 1.5 kB, each with a key of its own.
fn payloads(count: usize) -> impl Iterator<Item = Payload> {
    (0..count).map(|number| (100_000 + number, "x".repeat(1450)))
}

fn key(payload: &Payload) -> String {
    payload.0.to_string()
}

/// By operation: the ms of its slowest command, and that command.
type Slowest = BTreeMap<&'static str, (f64, String)>;

/// Prints a row for the ordinary operations, and one for each exception.
fn print(name: &str, columns: &[Slowest]) {
    let (exceptions, ordinary): (Vec<&str>, Vec<&str>) =
        columns[0].keys().partition(|it| it.starts_with('*'));
    report::row(name, (0..columns.len()).map(|column| cell(columns, column, &ordinary)));
    for operation in exceptions {
        let cells = (0..columns.len()).map(|column| cell(columns, column, &[operation]));
        report::row(&format!("{name}: {}", &operation[1..]), cells);
    }
}

/// The slowest of these operations, with a mark for each that misses its goal. Their commands go to standard error.
fn cell(columns: &[Slowest], column: usize, operations: &[&str]) -> String {
    let mut slowest = 0.0_f64;
    let mut marks = String::new();
    for operation in operations {
        let (ms, command) = &columns[column][operation];
        let most = match column {
            _ if operation.starts_with('*') => EXCEPTION_MS,
            // The slowest of ten times as many calls meets more noise.
            1 => LIMIT_MS.min(2.0 * columns[0][operation].0 + LIMIT_MS / 2.0),
            _ => LIMIT_MS,
        };
        if *ms > most {
            eprintln!("{operation}: {ms} ms in {command}");
        }
        marks += &report::mark(
            *ms <= most,
            format!("{} in {}", operation.trim_start_matches('*'), Goal::AtMost(most)),
        );
        slowest = slowest.max(*ms);
    }
    number(slowest) + &marks
}

struct Trial {
    server: Server,
    client: Client,
    slowest: Slowest,
}

impl Trial {
    fn new() -> Self {
        let server = Server::with(&["--slowlog-log-slower-than", "500", "--slowlog-max-len", "100000"]);
        let client =
            Client::builder(server.url(), "bench").call_limit(STAGE_LIMIT).connect().expect("valid options");
        Self { server, client, slowest: Slowest::new() }
    }

    /// Records the slowest command since the last call.
    fn note(&mut self, operation: &'static str) {
        let log = self.server.admin_within(STAGE_LIMIT).command(&["SLOWLOG", "GET", "100000"]);
        // Freeing a long log is slow, too.
        let is_own =
            |entry: &&Reply| entry.list()[3].list().first().is_some_and(|name| name.text() == "SLOWLOG");
        let worst =
            log.list().iter().filter(|entry| !is_own(entry)).max_by_key(|entry| entry.list()[2].int());
        let found = worst.map_or((0.0, String::new()), |entry| {
            (entry.list()[2].int() as f64 / 1000.0, format!("{:?}", entry.list()[3]))
        });
        let known = self.slowest.entry(operation).or_default();
        if found.0 >= known.0 {
            *known = found;
        }
        self.server.command(&["SLOWLOG", "RESET"]);
    }

    /// Runs `taskrunner queue`. Exit status 1 is for an id that it does not find.
    fn command(&mut self, operation: &'static str, line: &str) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_taskrunner"));
        command.arg("queue").args(line.split(' ')).args(["--group", "bench", "--redis", &self.server.url()]);
        let output = command.output().expect("it starts");
        assert!(
            output.status.success() || output.status.code() == Some(1) && line.contains("1-1"),
            "{line}: {output:?}"
        );
        self.note(operation);
    }

    fn instance(&self) -> Builder {
        TaskRunner::builder(self.server.url(), "bench").call_limit(Duration::from_secs(20))
    }

    fn wait(&self, is_done: impl Fn(&Stats) -> bool) {
        let began = Instant::now();
        while !is_done(&self.client.stats().expect("the server answers")) {
            assert!(began.elapsed() < 3 * STAGE_LIMIT, "stuck at {:?}", self.client.stats());
            thread::sleep(Duration::from_millis(100));
        }
    }

    fn run_until(&mut self, operation: &'static str, instance: Builder, is_done: impl Fn(&Stats) -> bool) {
        let runner = instance.start().expect("it starts");
        self.wait(is_done);
        runner.stop(STAGE_LIMIT).expect("it stops");
        self.note(operation);
    }

    fn inspect(&mut self) {
        for line in [
            "stats",
            "workers",
            "failing",
            "delayed",
            "schedules",
            "batches",
            "dead list",
            "show 1-1",
            "pause",
            "resume",
        ] {
            self.command("inspect", line);
        }
        TaskState::ALL.iter().for_each(|state| self.command("list", &format!("list --state {state}")));
    }

    fn fill(&mut self, state: &str, count: usize, size: usize) {
        let (job, padding, all) = (Task::<Payload>::new("job"), "x".repeat(size), count as u64);
        let payloads = (0..count).map(|number| (number, padding.clone()));
        let client = self.client.clone();
        let sent = match state {
            "delayed" => job.prepare(&client).delay(HOUR).send_many(payloads),
            "limited" => job.clone().concurrency(1).prepare(&client).send_many(payloads),
            _ => job.prepare(&client).send_many(payloads),
        };
        sent.into_iter().for_each(|sent| _ = sent.expect("it is added"));
        self.note("dispatch");
        let fail = |retry: fn() -> Retry| self.instance().task(&job, move |_: &Context, _| Err(retry()));
        match state {
            "failing" => self.run_until("run", fail(|| Retry::after(HOUR, "down")), |it| it.failing == all),
            "dead" | "deleted" => self.run_until(
                "run",
                fail(|| Retry::never("down")).dead_letter_retention(Retention::unlimited()),
                |it| it.dead_letters == all,
            ),
            "unhandled" => self.run_until("run", self.instance(), |it| it.unhandled == all),
            "migrated" => _ = self.server.command(&["RENAME", "bench:queue", "default:queue"]),
            "outbox" => {
                // A key of another type refuses them.
                self.server.command(&["SET", "bench:next", ""]);
                let follow = |context: &Context, payload: Payload| {
                    context.then(Task::<Payload>::new("job").queue("next"), &payload)
                };
                self.run_until("run", self.instance().task(&job, follow), |it| it.outbox == all);
                self.server.command(&["DEL", "bench:next"]);
            }
            _ => {}
        }
    }

    fn backlog(mut self, state: &str, count: usize, size: usize) -> Slowest {
        self.fill(state, count, size);
        if let "deleted" | "migrated" = state {
            self.command("remove", if state == "deleted" { "dead delete --all" } else { "migrate" });
            self.wait(|it| {
                (it.dead_letters, it.length) == (0, if state == "deleted" { 0 } else { count as u64 })
            });
            return self.slowest;
        }
        let listed = TaskState::ALL.iter().find(|it| it.as_str() == state);
        let page = listed.map(|state| {
            self.client.inspector().list("queue", &TaskQuery::new(*state).limit(1)).expect("a page")
        });
        self.note("list");
        if state != "outbox" {
            self.inspect();
            self.command("list", &format!("list --state {state} --task missing"));
            self.command("cancel", "cancel 1-1");
            self.command("retry", "retry 1-1");
        }
        if let Some(task) = page.and_then(|mut page| page.tasks.pop()).filter(|_| state != "dead") {
            self.command("inspect", &format!("show {}", task.id));
            self.command("cancel", &format!("cancel {}", task.id));
        }
        // The leader searches the whole queue for the members of a cancelled batch.
        let mut batch = self.client.batch(Task::<()>::new("last"), &()).expect("it opens");
        batch.add_after(Task::<()>::new("member"), &(), HOUR).and(batch.seal()).expect("it is sealed");
        self.client
            .inspector()
            .pause("queue")
            .and(self.client.cancel_batch(batch.id()))
            .expect("it is cancelled");
        let (client, id) = (self.client.clone(), batch.id().to_owned());
        let leader = self.instance().dead_letter_retention(Retention::unlimited());
        self.run_until("lead", leader, |it| {
            it.outbox == 0 && client.batch_info(&id).expect("a reply").is_some_and(|it| it.is_finished)
        });
        match state {
            "failing" => self.command("retry", "retry --all"),
            "dead" => self.command("requeue", "dead requeue --all"),
            "limited" => self.command("admit", "admit --all"),
            _ => {}
        }
        // Half of them run, and the rest is purged.
        self.command("inspect", "resume");
        if !matches!(state, "delayed" | "outbox") {
            let runner = self.instance().task("job", |_: &Context, _: Payload| TaskResult::Ok(()));
            self.run_until("run", runner, |it| it.length + it.failing + it.limited < count as u64 / 2);
        }
        self.command(
            "purge",
            if state == "outbox" { "purge --yes --queue next" } else { "purge --yes --queue queue" },
        );
        self.slowest
    }

    /// Returns by how many MB the server grew, the ms of the slowest command, and how many of eight leaders were demoted.
    fn large_behind_tiny(
        mut self,
        tiny: usize,
        large: usize,
        delay: Option<Duration>,
        fetchers: u32,
    ) -> [f64; 3] {
        self.fill("waiting", tiny, 0);
        self.fill("waiting", large, 1_000_000);
        let mut admin = self.server.admin_within(STAGE_LIMIT);
        let mut megabytes = |name| {
            let info = admin.command(&["INFO", "memory"]);
            report::field(info.text(), name).and_then(|it| it.parse::<f64>().ok()).expect("a number") / 1e6
        };
        let store = RedisStore::open(&self.server.url()).expect("a good URL");
        let elector = |group: u8| {
            Elector::builder(store.clone(), group.to_string()).ttl(Duration::from_secs(1)).start()
        };
        let electors = Vec::from_iter((0..8).map(|group| elector(group).expect("it starts")));
        let terms =
            Vec::from_iter(electors.iter().map(|it| it.wait_for_leadership(STAGE_LIMIT).expect("it leads")));
        let proxy = delay.map(|delay| proxy::start(&self.server, delay));
        let url = format!(
            "redis://127.0.0.1:{}?ephemeral=true",
            proxy.as_ref().map_or(self.server.port(), |it| it.address.port())
        );
        let before = megabytes("used_memory");
        let runner =
            TaskRunner::builder(url, "bench").task("job", |_: &Context, _: Payload| TaskResult::Ok(()));
        let runner = if fetchers > 1 { runner.batch(100).fetchers(fetchers) } else { runner };
        // The server's own count leaves out the memory of scripts.
        let path = format!("/proc/{}/status", self.server.pid());
        let resident_mb = |name| {
            let status = fs::read_to_string(&path).expect("Linux has it");
            report::field(&status, name)
                .and_then(|it| it.strip_suffix(" kB")?.parse::<f64>().ok())
                .expect("a number")
                * 1024e-6
        };
        let resident = resident_mb("VmRSS");
        self.run_until("run", runner, |it| it.length == 0);
        let growth = (megabytes("used_memory_peak") - before).max(resident_mb("VmHWM") - resident);
        [growth, self.slowest["run"].0, terms.iter().filter(|term| !term.is_valid()).count() as f64]
    }

    fn schedules(mut self, count: usize) -> Slowest {
        let task = Task::<usize>::new("tick");
        let url = self.server.url();
        let instance = |shift: usize| {
            let instance =
                TaskRunner::builder(&url, "bench").task(&task, |_: &Context, _| TaskResult::Ok(()));
            let rare = |number| Schedule::every(1000 * HOUR).name(format!("rare-{number}"));
            let instance = (1..count)
                .fold(instance, |instance, number| instance.periodic(&task, &(number + shift), rare(number)));
            instance.periodic(&task, &shift, Schedule::every(Duration::from_secs(1)))
        };
        let runners = [0, 0].map(|shift| instance(shift).start().expect("it starts"));
        let ticks = |count| runners.iter().map(|runner| runner.activity().done).sum::<u64>() >= count;
        self.wait(|_| ticks(3));
        self.note("*declare");
        self.inspect();
        for line in ["schedules pause rare-1", "schedules run rare-1", "schedules resume rare-1"] {
            self.command("operate", line);
        }
        // Each instance declares again after a minute.
        self.wait(|_| ticks(if is_quick() { 6 } else { 65 }));
        self.note("tick");
        // A deploy changes every payload.
        let changed = instance(1).start().expect("it starts");
        self.wait(|_| self.client.schedules().expect("a reply").iter().all(|it| it.payload != "0"));
        drop((runners, changed));
        self.note("*declare");
        self.slowest
    }

    /// Every other one has a unique task.
    fn due_schedules(mut self, count: usize) -> Slowest {
        let tasks = [Task::<Payload>::new("plain"), Task::<Payload>::new("unique").unique_by(HOUR, key)];
        let succeed = |_: &Context, _: Payload| TaskResult::Ok(());
        let mut instance = self.instance().task(&tasks[0], succeed).task(&tasks[1], succeed);
        for number in 0..count {
            let schedule = Schedule::every(Duration::from_secs(5)).name(number.to_string());
            instance = instance.periodic(&tasks[number % 2], &(number, String::new()), schedule);
        }
        let runner = instance.start().expect("it starts");
        self.wait(|_| runner.activity().done >= count as u64);
        // The row `schedules` measures declaring them.
        self.server.command(&["SLOWLOG", "RESET"]);
        self.wait(|_| runner.activity().done >= 3 * count as u64);
        self.note("tick");
        self.slowest
    }

    fn limit_keys(mut self, count: usize, rate: u32) -> Slowest {
        let task = Task::<usize>::new("job").concurrency_by(1, usize::to_string).rate_limit_by(
            rate,
            Duration::from_secs(1),
            usize::to_string,
        );
        task.dispatch_many(&self.client, (0..4 * count).map(|number| number % count))
            .into_iter()
            .for_each(|id| _ = id.expect("it is added"));
        self.note("dispatch");
        self.inspect();
        let runner = self.instance().task(&task, |_: &Context, _| TaskResult::Ok(()));
        self.run_until("run", runner, |it| it.limited <= count as u64);
        self.command("purge", "purge --yes --queue queue");
        self.slowest
    }

    /// Small tasks replace large ones: half of them by a dispatch, and half as follow-ups.
    fn replaced(mut self, count: usize) -> Slowest {
        let (task, parent) =
            (Task::<Payload>::new("job").coalesce_by(key).queue("b"), Task::<Payload>::new("parent"));
        let large = payloads(count).map(|(number, _)| (number, "x".repeat(1_000_000)));
        assert!(task.dispatch_many(&self.client, large.chain(payloads(count / 2))).iter().all(Result::is_ok));
        assert!(
            parent.dispatch_many(&self.client, payloads(count).skip(count / 2)).iter().all(Result::is_ok)
        );
        self.note("dispatch");
        let runner =
            self.instance().task(&parent, move |context: &Context, payload| context.then(&task, &payload));
        self.run_until("run", runner, |it| it.length + it.outbox == 0);
        self.slowest
    }

    /// Dispatches twice with each kind of key, and runs the tasks, which save a checkpoint. Before that, follow-ups
    /// replace the coalescing ones.
    fn duplicates(mut self, count: usize) -> Slowest {
        let (client, named) = (self.client.clone(), Task::<Payload>::new);
        let tasks = [
            named("idempotent"),
            named("unique").unique_by(HOUR, key),
            named("coalescing").coalesce_by(key),
            named("debounced").coalesce_by(key).debounce(Duration::from_secs(10), HOUR),
        ];
        let (parent, replaced) = (named("parent"), [tasks[2].clone(), tasks[2].clone().queue("b")]);
        for task in [&parent, &replaced[1]] {
            assert!(task.dispatch_many(&client, payloads(count)).iter().all(Result::is_ok));
        }
        for round in 0..2 {
            for (index, task) in tasks.iter().enumerate() {
                let dispatch = task.prepare(&client);
                let dispatch = if index == 0 { dispatch.idempotency_key("import", HOUR) } else { dispatch };
                for sent in dispatch.send_many(payloads(count)) {
                    assert_eq!(
                        sent.err().map(|it| it.kind()),
                        (round == 1 && index == 1).then_some(ErrorKind::Duplicate)
                    );
                }
                self.note("dispatch");
            }
        }
        self.inspect();
        let save = |context: &Context, payload: Payload| context.save_checkpoint(&payload);
        let follow = move |context: &Context, payload: Payload| {
            replaced.iter().try_for_each(|task| context.then(task, &payload))
        };
        let runner =
            tasks.iter().fold(self.instance().task(&parent, follow), |runner, task| runner.task(task, save));
        self.run_until("run", runner, |it| it.length + it.limited + it.outbox == 0);
        self.slowest
    }

    fn batches(mut self, count: usize) -> Slowest {
        let (job, client) = (Task::<usize>::new("job"), self.client.clone());
        let open = |number| {
            let mut batch = client.batch(&job, &number).expect("it opens");
            batch.add_many(&job, 0..2).and(batch.seal()).expect("it is sealed");
            batch.id().to_owned()
        };
        let ids = Vec::from_iter((0..count).map(open));
        self.note("dispatch");
        self.inspect();
        ids.iter().step_by(2).for_each(|id| _ = client.cancel_batch(id).expect("it is cancelled"));
        self.note("cancel");
        let runner = self.instance().task(&job, |_: &Context, _| TaskResult::Ok(()));
        self.run_until("run", runner, |it| it.length == 0);
        self.slowest
    }

    /// One task with this many similar follow-ups of 1.5 kB, and then a single large task.
    fn follow_ups(mut self, count: usize) -> Slowest {
        let next = Task::<Payload>::new("next");
        let kinds = [
            ("*plain", next.clone()),
            ("*limited", next.clone().concurrency(1)),
            ("*limited by as many keys", next.clone().concurrency_by(1, key)),
            ("*replacing a quarter as many", next.clone().coalesce_by(key)),
            ("*unique", next.clone().unique_by(HOUR, key)),
            ("*for another queue", next.clone().queue("b")),
            ("*delayed", next.clone()),
        ];
        for (operation, task) in kinds {
            let (is_delayed, is_coalescing) = (operation == "*delayed", operation.starts_with("*replacing"));
            // A coalescing follow-up counts as four.
            let count = if is_coalescing { count / 4 } else { count };
            let fan_out = move |context: &Context, ()| {
                if is_coalescing {
                    task.dispatch_many(context.client(), payloads(count))
                        .into_iter()
                        .try_for_each(|id| id.map(drop))?;
                }
                payloads(count).try_for_each(|payload| match is_delayed {
                    true => context.then_after(&task, &payload, HOUR),
                    false => context.then(&task, &payload),
                })
            };
            let first = Task::<()>::new("first").retries(0).returning::<()>(HOUR);
            let runner =
                self.instance().workers(1).task_with_result(&first, fan_out).start().expect("it starts");
            let ended =
                first.dispatch(&self.client, &()).and_then(|id| first.wait(&self.client, &id, STAGE_LIMIT));
            assert_eq!(ended.expect("a reply"), Some(Completion::Succeeded(())));
            self.wait(|it| it.outbox == 0);
            drop(runner);
            self.note(operation);
            if is_delayed {
                self.command("hand over", "hand-over");
            }
            self.command("purge", "purge --yes --queue queue");
        }
        let large = Task::<String>::new("large");
        large.dispatch(&self.client, &"x".repeat(count * 1000)).expect("it is added");
        self.run_until(
            "*none, but a dead letter of as many kB",
            self.instance().task(&large, |_: &Context, _| Err(Retry::never("down"))),
            |it| it.dead_letters == 1,
        );
        self.slowest
    }
}
