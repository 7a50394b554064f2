//! The overview reports what is wrong, and nothing else.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use taskrunner::election::{Elector, RedisStore, RunLog, Shards, inspect};
use taskrunner::runner::{Context, Task, TaskRunner};

use super::process::{CAP, Dashboard};
use crate::support::command_line::taskrunner;
use crate::support::{Server, eventually};

fn safe_server() -> (Server, Dashboard) {
    let server = Server::with(&["--appendonly", "yes"]);
    let dashboard = Dashboard::start(&server.url(), None, &[]);
    (server, dashboard)
}

#[test]
fn a_job_is_a_problem_when_it_fails_or_is_overdue_but_not_between_runs() {
    let (server, dashboard) = safe_server();
    let run = |script| {
        let args =
            ["run", "--redis", &server.url(), "--group", "backup", "--name", "db-1", "--once-per", "1h"];
        taskrunner(&args).args(["--", "sh", "-c", script]).output().expect("it runs")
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
fn a_stopped_group_has_no_leader_until_it_counts_as_retired() {
    let (server, dashboard) = safe_server();
    let elector = Elector::builder(server.url(), "billing").name("web-1").start().expect("it starts");
    dashboard.shows("/", &["No problems", "web-1"]);
    eventually(CAP, || elector.leadership().ok_or("it follows"));
    elector.stop().expect("it stops");
    dashboard.shows("/", &["billing has no leader", "web-1, was stopped"]);

    let lease = inspect(&RedisStore::open(&server.url()).expect("a URL"), "billing").expect("a lease").key;
    let backdate = "for _, field in ipairs(redis.call('HKEYS', KEYS[1])) do \
        redis.call('HSET', KEYS[1], field, (redis.call('HGET', KEYS[1], field):gsub('%d+ stopped', '1 stopped'))) end";
    server.command(&["EVAL", backdate, "1", &format!("{{{lease}}}:term")]);
    dashboard.shows("/", &["No problems", "Idle"]);
}

#[test]
fn unheld_shards_come_before_an_unsafe_setting() {
    let (server, dashboard) = safe_server();
    server.command(&["CONFIG", "SET", "maxmemory", "1gb"]);
    server.command(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    let _shards = Shards::builder(server.url(), "feeds", ["a", "b", "c"])
        .max_per_instance(1)
        .start()
        .expect("it starts");
    let texts = ["2 problems", "feeds has no holder for 2 of 3 shards", "Set maxmemory-policy to noeviction"];
    let page = dashboard.shows("/", &texts);
    assert!(texts.map(|text| page.text.find(text)).is_sorted());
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
    server.command(&["XADD", "shop:queue", "*", "payload", r#"{"task_name":"new","payload":1}"#]);
    dashboard.shows("/", &["has 1 task without a handler"]);

    client.prepare("slow").queue("bulk").send(&()).expect("it is sent");
    dashboard.shows("/", &["Queue shop / bulk has no workers", "1 task is waiting"]);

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

#[test]
fn a_served_queue_is_a_problem_when_backed_up_failing_or_stalled() {
    let (server, dashboard) = safe_server();
    // Their ids make these tasks decades old.
    for (id, task) in (1..).zip(["sync"; 10].into_iter().chain(["hang"; 2])) {
        let message = format!(r#"{{"task_name":"{task}","payload":null}}"#);
        server.command(&["XADD", "shop:queue", &format!("{id}-0"), "payload", &message]);
    }
    let _runner = TaskRunner::builder(server.url(), "shop")
        .workers(1)
        .batch(1)
        .task(Task::new("sync").retries(1).backoff(|_| 10 * CAP), |_: &Context, (): ()| Err("no route"))
        .task("hang", |context: &Context, (): ()| context.sleep(10 * CAP))
        .interrupt_after(Duration::from_millis(1))
        .start()
        .expect("it starts");
    dashboard.shows("/", &["is backed up", "See queues"]);
    dashboard.shows("/", &["10 of 10 runs failed", "<code>no route</code>", "Queue shop / queue is stalled"]);
}
