//! The guide's table for raising a token by hand works for every kind of group.

use std::fs;

use harness::command_line::taskrunner;
use harness::stalls::now_us;
use harness::{CAP, Process, Server, eventually, run};
use rustix::process::Signal;
use serde_json::Value;
use taskrunner::election::{Elector, RedisStore, Shards};
use taskrunner::runner::{Context, Task, TaskResult, TaskRunner};

const PAGE: &str = include_str!("../../../src/guide/fenced_writes.md");

/// The page's placeholders serve as the names, so its commands run as they are.
const GROUP: &str = "GROUP";

#[test]
fn it_raises_the_token_of_an_election() {
    let start = |url: &str| Elector::builder(url, GROUP).start().expect("good options");
    repair("an election", start, drop);
}

#[test]
fn it_raises_the_token_under_a_lease_prefix() {
    let store = |url: &str| RedisStore::open(url).expect("a good URL").with_lease_prefix("PREFIX");
    repair("a lease prefix", |url| Elector::builder(store(url), GROUP).start().expect("good options"), drop);
}

#[test]
fn it_raises_the_token_of_a_task_runner() {
    let handler = |_: &Context, (): ()| TaskResult::Ok(());
    let start = |url: &str| {
        TaskRunner::builder(url, GROUP).task(Task::new("mail"), handler).start().expect("good options")
    };
    repair("a task runner", start, drop);
}

#[test]
fn it_raises_the_token_of_a_shard() {
    let start = |url: &str| Shards::builder(url, GROUP, ["acme"]).start().expect("good options");
    repair("a shard", start, drop);
}

#[test]
fn it_raises_the_token_of_a_crontabs_job() {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    fs::write(&file, "# taskrunner: name=JOB\n@yearly true\n").expect("a temporary file");
    let start = |url: &str| {
        Process::capture(taskrunner(&["cron", "--redis", url, "--group", GROUP]).arg(file.path()))
    };
    repair("a crontab's job", start, |mut machine| {
        machine.signal(Signal::TERM);
        machine.wait();
    });
}

/// Follows the table's row for this kind while one instance leads, and checks the token of the next.
fn repair<T>(kind: &str, start: impl Fn(&str) -> T, stop: impl Fn(T)) {
    let row = PAGE.lines().find(|line| line.starts_with('|') && line.contains(kind)).expect("a row");
    let cells = Vec::from_iter(row.split('|').map(|cell| cell.trim_matches([' ', '`'])));
    let ["", _, look_up, send, ""] = cells[..] else { panic!("not three cells: {row}") };
    let server = Server::start();
    let an_hour_ahead = now_us() + 3_600_000_000;

    let first = start(&server.url());
    let (key, _) = key_and_token(&server, look_up);
    let send = send.replace("HIGHEST", &an_hour_ahead.to_string()).replace("KEY", &key);
    server.command(&Vec::from_iter(send.split(' ')));
    stop(first);

    let second = start(&server.url());
    let (_, token) = key_and_token(&server, look_up);
    assert!(token > an_hour_ahead, "the token is {token} after {send}");
    stop(second);
}

/// Runs the page's command until it shows a leader.
fn key_and_token(server: &Server, look_up: &str) -> (String, u64) {
    let arguments = Vec::from_iter(look_up.split(' ').skip(1));
    eventually(CAP, || {
        let output = run(taskrunner(&arguments).env("REDIS_URL", server.url()));
        let json: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let lease = json.pointer("/shards/0").unwrap_or(&json);
        lease["key"].as_str().map(str::to_owned).zip(lease["token"].as_u64()).ok_or(output)
    })
}
