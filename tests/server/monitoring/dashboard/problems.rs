//! The overview reports what is wrong, and nothing else.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::command_line::taskrunner;
use harness::dashboard::Dashboard;
use harness::{CAP, Server, eventually, run};
use taskrunner::election::{Elector, RedisStore, RunLog, RunOutcome, Shards, inspect};
use taskrunner::runner::{Context, Task, TaskRunner};

fn safe_server() -> (Server, Dashboard) {
    let server = Server::with(&["--appendonly", "yes"]);
    let dashboard = Dashboard::start(&server.url(), None, &[]);
    (server, dashboard)
}

#[test]
fn a_command_in_advice_is_shown_as_code() {
    let server = Server::start();
    let _elector = Elector::builder(server.url(), "backup").start().expect("it starts");
    let dashboard = Dashboard::start(&server.url(), None, &[]);
    dashboard.shows("/", &["run <code>CONFIG SET appendonly yes</code>; wait", "without its data"]);
}

#[test]
fn a_job_is_a_problem_when_it_fails_or_is_overdue_but_not_between_runs() {
    let (server, dashboard) = safe_server();
    let run = |script| {
        let args =
            ["run", "--redis", &server.url(), "--group", "backup", "--name", "db-1", "--once-per", "1h"];
        run(taskrunner(&args).args(["--", "sh", "-c", script]))
    };
    run("exit 3");
    dashboard.shows("/", &["1 problem", "Job backup failed on db-1", "exit status 3", "never succeeded"]);
    run("true");
    dashboard.shows("/", &["No problems", "backup"]);

    let elector = Elector::builder(server.url(), "backup").name("db-2").start().expect("it starts");
    let leadership = eventually(CAP, || elector.leadership().ok_or("it follows"));
    let log = RunLog::open(&RedisStore::open(&server.url()).expect("a URL"), "backup").expect("it opens");
    let due = Some(SystemTime::now() - Duration::from_secs(7200));
    log.set_due(&leadership, None, due).expect("it is stored");
    dashboard.shows("/", &["Job backup is overdue", "db-2, has not started it", "for 2h 0m"]);
    log.start(&leadership, due).expect("it is stored");
    dashboard.shows("/", &["No problems"]);
}

#[test]
#[ignore = "slow"]
fn a_running_job_is_a_problem_while_it_crash_loops_or_holds_up_its_schedule() {
    let (server, dashboard) = safe_server();
    let elector = Elector::builder(server.url(), "sync").start().expect("it starts");
    let leadership = eventually(CAP, || elector.leadership().ok_or("it follows"));
    let log = RunLog::open(&RedisStore::open(&server.url()).expect("a URL"), "sync").expect("it opens");
    let term = format!("{{{}}}:term", log.status().expect("a status").lease.key);
    let start = |due| log.start(&leadership, due).expect("it is stored");
    let backdate_start = || {
        let script = "redis.call('HSET', KEYS[1], 'last_run', \
            (redis.call('HGET', KEYS[1], 'last_run'):gsub('%d+ %- running', '1 - running')))";
        server.command(&["EVAL", script, "1", &term]);
    };
    log.finish(&start(None), RunOutcome::Failed, "exit status 3").expect("it is stored");
    let run = start(None);
    dashboard.shows("/", &["Job sync failed", "running again", "exit status 3"]);
    backdate_start();
    dashboard.shows("/", &["No problems"]);

    log.finish(&run, RunOutcome::Succeeded, "").expect("it is stored");
    let due = SystemTime::now();
    log.set_due(&leadership, Some(due - Duration::from_secs(5)), Some(due)).expect("it is stored");
    start(Some(due));
    dashboard.shows("/", &["No problems"]);
    backdate_start();
    dashboard.shows("/", &["Job sync is still running"]);
    elector.stop().expect("it stops");
    dashboard.shows("/", &["was abandoned", "nobody is running the job now"]);
}

#[test]
#[ignore = "slow"]
fn a_stopped_group_is_a_problem_after_a_handover_and_until_it_is_retired() {
    let (server, dashboard) = safe_server();
    let elector = Elector::builder(server.url(), "billing").name("web-1").start().expect("it starts");
    dashboard.shows("/", &["No problems", "web-1"]);
    eventually(CAP, || elector.leadership().ok_or("it follows"));
    elector.stop().expect("it stops");

    let store = RedisStore::open(&server.url()).expect("a URL");
    let term = format!("{{{}}}:term", inspect(&store, "billing").expect("a lease").key);
    let stopped_ago = |seconds| {
        let script = "for _, field in ipairs(redis.call('HKEYS', KEYS[1])) do \
            redis.call('HSET', KEYS[1], field, (redis.call('HGET', KEYS[1], field):gsub('%d+ stopped', ARGV[1]))) end";
        let at = UNIX_EPOCH.elapsed().expect("a clock") - Duration::from_secs(seconds);
        server.command(&["EVAL", script, "1", &term, &format!("{} stopped", at.as_micros())]);
    };
    stopped_ago(0);
    dashboard.shows("/", &["No problems", "Idle"]);
    stopped_ago(60);
    dashboard.shows("/", &["billing has no leader", "web-1, was stopped"]);
    stopped_ago(8 * 86400);
    dashboard.shows("/", &["No problems", "Idle"]);
    server.command(&["SET", &term, "not a hash"]);
    dashboard.shows("/", &["1 problem", "cannot be read"]);
}

#[test]
#[ignore = "slow"]
fn a_full_server_overdue_tasks_and_retries_without_workers_are_problems() {
    let (server, dashboard) = safe_server();
    let sync = Task::new("sync").retries(1).backoff(|_| 10 * CAP);
    let runner = TaskRunner::builder(server.url(), "shop")
        .task(sync, |_: &Context, (): ()| Err("no route"))
        .start()
        .expect("it starts");
    runner.client().prepare("sync").send(&()).expect("it is sent");
    eventually(CAP, || {
        runner.client().stats().ok().filter(|it| it.failing == 1 && it.leader.is_some()).ok_or("not yet")
    });
    dashboard.shows("/", &["No problems", "shop / queue"]);
    drop(runner);
    let retries = "shop:queue:retries:shop";
    server.command(&[
        "EVAL",
        "redis.call('ZADD', KEYS[1], 1, redis.call('ZRANGE', KEYS[1], 0, 0)[1])",
        "1",
        retries,
    ]);
    server.command(&[
        "ZADD",
        "taskrunner:shop:delayed_tasks",
        "1",
        r#"{"id":"a","task":"sync","time":1,"payload":null}"#,
    ]);
    server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    let page = dashboard.shows("/", &["has no workers", "has overdue delayed tasks", "its memory limit"]);
    assert!(
        page.text.find("its memory limit") < page.text.find("has no workers"),
        "critical problems come first"
    );
}

#[test]
#[ignore = "slow"]
fn unheld_shards_and_an_unsafe_setting_are_problems() {
    let (server, dashboard) = safe_server();
    server.command(&["CONFIG", "SET", "maxmemory", "1gb"]);
    server.command(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    let _shards = Shards::builder(server.url(), "feeds", ["a", "b", "c"])
        .max_per_instance(1)
        .start()
        .expect("it starts");
    let texts = ["2 problems", "feeds has no holder for 2 of 3 shards", "Set maxmemory-policy to noeviction"];
    dashboard.shows("/", &["1 problem", "1 shard on 1 instance"]);
    dashboard.shows("/", &texts);
}

#[test]
#[ignore = "slow"]
fn a_sharded_group_with_only_a_gateway_is_a_problem() {
    let (server, dashboard) = safe_server();
    let _gateway =
        Shards::builder(server.url(), "feeds", [""; 0]).candidate(false).start().expect("it starts");
    dashboard.shows("/", &["Group feeds has no candidates"]);
}

#[test]
#[ignore = "slow"]
fn an_instance_whose_shards_keep_failing_is_a_problem() {
    let (server, dashboard) = safe_server();
    let (ttl, wait) = (Duration::from_millis(500), Duration::from_millis(200));
    let builder = || Shards::builder(server.url(), "feeds", ["a", "b", "c", "d"]).ttl(ttl).wait(wait);
    let builders = [builder(), builder().name("canary").lead(|_, _| Err("as planned".into()))];
    let _instances = builders.map(|it| it.start().expect("it starts"));
    dashboard.shows("/shards?group=feeds", &["Work keeps failing on canary in group feeds", ">Failing<"]);
}

#[test]
fn a_queue_is_a_problem_when_paused_growing_unserved_or_losing_tasks() {
    let (server, dashboard) = safe_server();
    let runner = TaskRunner::builder(server.url(), "shop")
        .workers(1)
        .task(Task::new("mail").retries(0), |_: &Context, (): ()| Err("mailbox full"))
        .task("slow", |context: &Context, (): ()| context.sleep(CAP))
        .interrupt_after(Duration::from_millis(1))
        .start()
        .expect("it starts");
    let client = runner.client();
    dashboard.shows("/", &["No problems", "shop / queue"]);
    dashboard.shows("/metrics", &["200 OK", "\"shop\""]);

    client.inspector().pause("queue").expect("it pauses");
    dashboard.shows("/", &["Queue shop / queue is paused"]);
    client.inspector().resume("queue").expect("it resumes");
    client.prepare("mail").send(&()).expect("it is sent");
    dashboard.shows("/", &["1 problem", "has new dead letters", "<code>mailbox full</code>"]);

    client.prepare("slow").queue("bulk").send(&()).expect("it is sent");
    dashboard.shows("/", &["shop / bulk", "1 problem"]);
    server.command(&["DEL", "shop:bulk"]);
    server.command(&["XADD", "shop:bulk", "1-0", "payload", r#"{"task_name":"slow","payload":null}"#]);
    dashboard.shows("/", &["Queue shop / bulk has no workers", "1 unfinished task"]);

    for _ in 0..100 {
        client.prepare("slow").send(&()).expect("it is sent");
    }
    let history = eventually(CAP, || {
        server
            .command(&["KEYS", "*shop:queue*history*"])
            .list()
            .first()
            .map(|key| key.text().to_owned())
            .ok_or("none")
    });
    let now = UNIX_EPOCH.elapsed().expect("a clock").as_secs() / 60;
    for (step, minute) in (1..).zip(now - 6..=now) {
        let point = format!("{} 0 0 {}", minute * 60, step * 5);
        server.command(&["HSET", &history, &format!("hour:{}", minute % 60), &point]);
    }
    dashboard.shows("/", &["Queue shop / queue is growing", "up from 5."]);

    server.command(&["SET", "shop:bulk", "not a stream"]);
    dashboard.shows("/", &["200 OK", "Queue shop / bulk cannot be read", "has new dead letters"]);
}

/// Their ids make these tasks decades old.
fn add_old_tasks(server: &Server, names: &[&str]) {
    for (id, name) in (1..).zip(names) {
        let message = format!(r#"{{"task_name":"{name}","payload":null}}"#);
        server.command(&["XADD", "shop:queue", &format!("{id}-0"), "payload", &message]);
    }
}

#[test]
#[ignore = "slow"]
fn a_served_queue_is_a_problem_when_backed_up() {
    let (server, dashboard) = safe_server();
    add_old_tasks(&server, &["slow"; 2]);
    // Without a timeout, the queue would soon count as stalled, and the page would show that instead.
    let slow = Task::new("slow").timeout(10 * CAP);
    let _runner = TaskRunner::builder(server.url(), "shop")
        .workers(1)
        .batch(1)
        .task(slow, |context: &Context, (): ()| context.sleep(10 * CAP))
        .interrupt_after(Duration::from_millis(1))
        .start()
        .expect("it starts");
    dashboard.shows("/", &["is backed up", "See queues"]);
    dashboard.shows("/election?group=shop", &["./queue?group=shop"]);
}

#[test]
#[ignore = "slow"]
fn a_served_queue_is_a_problem_when_failing_or_stalled() {
    let (server, dashboard) = safe_server();
    add_old_tasks(&server, &[&["sync"; 10][..], &["hang"; 2]].concat());
    let _runner = TaskRunner::builder(server.url(), "shop")
        .workers(1)
        .batch(1)
        .task(Task::new("sync").retries(1).backoff(|_| 10 * CAP), |context: &Context, (): ()| {
            // A stall is judged by the average run, which must not round to zero.
            context.sleep(Duration::from_millis(2)).ok();
            Err("no route")
        })
        .task("hang", |context: &Context, (): ()| context.sleep(10 * CAP))
        .interrupt_after(Duration::from_millis(1))
        .start()
        .expect("it starts");
    dashboard.shows("/", &["10 of 10 runs failed", "<code>no route</code>", "Queue shop / queue is stalled"]);
}

#[test]
#[ignore = "slow"]
fn held_back_tasks_are_a_problem_once_no_worker_has_declared_their_limit_for_a_minute() {
    let (server, dashboard) = safe_server();
    let runner = TaskRunner::builder(server.url(), "shop").start().expect("it starts");
    assert!(
        Task::<u32>::new("mail")
            .concurrency(1)
            .dispatch_many(runner.client(), 1..=3)
            .iter()
            .all(Result::is_ok)
    );
    let backdate = r#"redis.call('HSET', KEYS[1], ARGV[1],
        (redis.call('HGET', KEYS[1], ARGV[1]):gsub('"declared":%d+', '"declared":1')))"#;
    server.command(&["EVAL", backdate, "1", "shop:queue:limits:shop", "mail\t3"]);
    dashboard.shows("/", &["Queue shop / queue has stranded tasks", "held-back tasks of mail"]);
}
