//! With its default thresholds, the diagnosis is silent about a healthy system and prompt about a stuck one.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

mod idle_proxy;
mod machine;
mod month;

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use harness::command_line::taskrunner;
use harness::rounds::rounds;
use harness::{CAP, Process, Server, eventually};
use taskrunner::election::{RedisStore, Shards};
use taskrunner::runner::{Client, Context, Monitor, ProblemKind, Schedule, Task, TaskRunner};

const SECOND: Duration = Duration::from_secs(1);

struct Tasks {
    quick: Task<u64>,
    /// One in five fails once.
    ordered: Task<u64>,
    /// One run in ten fails, whatever its key and its attempt.
    unreliable: Task<u64>,
    /// These two take as many seconds as their payload says.
    report: Task<u64>,
    export: Task<u64>,
    crawl: Task<u64>,
}

impl Tasks {
    fn new() -> Self {
        Self {
            quick: Task::new("quick"),
            ordered: Task::new("ordered")
                .concurrency_by(1, |number: &u64| (number % 7).to_string())
                .backoff(|_| SECOND / 10),
            unreliable: Task::new("unreliable").coalesce_by(u64::to_string).backoff(|_| SECOND),
            report: Task::new("report"),
            export: Task::new("export").concurrency(1).timeout(300 * SECOND),
            crawl: Task::new("crawl").rate_limit(20, SECOND).queue("bulk"),
        }
    }

    /// One machine: a runner, a share of the shards, and a scheduled command.
    fn deploy(&self, url: &str) -> (TaskRunner, Shards, Process) {
        let succeed = |_: &Context, _: u64| Ok::<_, String>(());
        let sleep = |context: &Context, seconds: u64| context.sleep(Duration::from_secs(seconds));
        let flaky = |context: &Context, number: u64| {
            if number.is_multiple_of(5) && context.attempt() == 1 { Err("try again") } else { Ok(()) }
        };
        let unreliable =
            |_: &Context, _: u64| if rand::random_ratio(1, 10) { Err("try again") } else { Ok(()) };
        let runner = TaskRunner::builder(url, "shop")
            .add_queue("bulk")
            .task(&self.quick, succeed)
            .task(&self.ordered, flaky)
            .task(&self.unreliable, unreliable)
            .task(&self.report, sleep)
            .task(&self.export, sleep)
            .task(&self.crawl, succeed)
            .periodic(&self.quick, &0, Schedule::every(SECOND));
        let shards = Shards::builder(url, "feeds", (0..30).map(|number| number.to_string()));
        let job = Process::capture(&mut taskrunner(&[
            "run", "--redis", url, "--group", "sync", "--every", "5s", "--", "true",
        ]));
        (runner.start().expect("it starts"), shards.start().expect("it starts"), job)
    }
}

#[test]
fn a_busy_system_has_no_problem_through_rolling_deploys() {
    let (server, tasks) = (Server::with(&["--appendonly", "yes"]), Tasks::new());
    let (url, (length, deploy_every)) = (server.url(), rounds((600, 40), (12, 4)));
    let (client, monitor) = (
        Client::builder(&url, "shop").connect().expect("a client"),
        Monitor::new(RedisStore::open(&url).expect("a URL")),
    );
    let mut machines = VecDeque::from([(); 3].map(|()| tasks.deploy(&url)));
    eventually(CAP, || {
        monitor
            .snapshot()
            .ok()
            .filter(|it| it.groups.len() == 3 && it.problems().is_empty())
            .ok_or("starting")
    });
    assert!(tasks.crawl.dispatch_many(&client, 0..20_000).iter().all(Result::is_ok));
    assert!(tasks.export.dispatch_many(&client, [90; 10]).iter().all(Result::is_ok));
    let (began, mut looks) = (Instant::now(), 0);
    thread::scope(|scope| {
        for second in 1..=length {
            assert!(tasks.quick.dispatch_many(&client, 0..500).iter().all(Result::is_ok));
            assert!(tasks.ordered.dispatch_many(&client, 0..20).iter().all(Result::is_ok));
            assert!(tasks.unreliable.dispatch_many(&client, 0..50).iter().all(Result::is_ok));
            tasks.quick.dispatch_after(&client, &0, 5 * SECOND).expect("it is stored");
            let mut batch = client.batch(&tasks.quick, &0).expect("a batch");
            batch.add_many(tasks.quick.clone().queue("bulk"), 0..10).and(batch.seal()).expect("it is sealed");
            if second % 60 == 1 {
                tasks.report.dispatch(&client, &100).expect("an id");
            }
            if second % deploy_every == 0 {
                machines.push_back(tasks.deploy(&url));
                let (runner, shards, mut job) = machines.pop_front().expect("a machine");
                scope.spawn(move || {
                    (
                        job.signal(rustix::process::Signal::TERM),
                        drop(shards),
                        runner.stop(rounds(120, 1) * SECOND),
                        job.wait(),
                    )
                });
            }
            // A slow machine falls behind, and still looks once in each round.
            let before = looks;
            while looks == before || began.elapsed() < second * SECOND {
                assert_eq!(monitor.snapshot().expect("a snapshot").problems(), [], "after {second} s");
                looks += 1;
                thread::sleep(SECOND / 5);
            }
        }
        machines.into_iter().for_each(|(runner, ..)| drop(runner.stop(SECOND)));
    });
    eprintln!("{looks} looks in {length} s, with {} deploys, found no problem", length / deploy_every);
}

#[test]
fn a_blocked_limit_is_reported_within_five_seconds_of_its_threshold() {
    let (server, sync) = (Server::with(&["--appendonly", "yes"]), Task::<u32>::new("sync").concurrency(1));
    let builder = TaskRunner::builder(server.url(), "shop").interrupt_after(SECOND / 100);
    let runner =
        builder.task(&sync, |context: &Context, _| context.sleep(3600 * SECOND)).start().expect("it starts");
    let (began, threshold) = (Instant::now(), rounds(60, 1) * SECOND);
    assert!(sync.dispatch_many(runner.client(), 0..=50).iter().all(Result::is_ok));
    eventually(threshold + CAP, || {
        let snapshot = runner.client().inspector().snapshot().expect("a snapshot");
        let snapshot = if threshold == SECOND { snapshot.stuck_after(threshold) } else { snapshot };
        snapshot.problems().into_iter().find(|problem| problem.kind == ProblemKind::Blocked).ok_or("none")
    });
    let took = began.elapsed();
    eprintln!("reported after {took:?}");
    assert!((threshold..threshold + 5 * SECOND).contains(&took), "{took:?}");
}
