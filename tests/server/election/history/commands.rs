//! What an operator learns from `status`, `history`, `groups` and `/metrics`.

use std::process::{Command, Stdio};

use harness::command_line::taskrunner;
use harness::electors::{expire, key_of, term_of};
use harness::http::get;
use harness::server::free_port;
use harness::{CAP, Process, Server, eventually, run};
use serde_json::{Value, json};
use taskrunner::runner::TaskRunner;

use crate::commands::run_command::schedule::rarely;

fn command(server: &Server, line: &str) -> Command {
    let mut command = taskrunner(&line.split(' ').collect::<Vec<_>>());
    command.env("REDIS_URL", server.url());
    command
}

fn spawn(server: &Server, line: &str) -> Process {
    Process::spawn(command(server, line).stdout(Stdio::null()).stderr(Stdio::null()))
}

fn text(server: &Server, line: &str) -> String {
    let output = run(&mut command(server, line));
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// For each line of the JSON output, the values at these pointers.
fn fields(server: &Server, line: &str, pointers: &[&str]) -> Value {
    let printed = text(server, &format!("{line} --format json"));
    let objects = printed.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    objects.map(|object| pointers.iter().map(|it| object.pointer(it).cloned()).collect::<Value>()).collect()
}

/// Waits until one line of the output has all these parts.
#[track_caller]
fn shows(server: &Server, line: &str, parts: &[&str]) {
    eventually(CAP, || match text(server, line) {
        printed if printed.lines().any(|line| parts.iter().all(|part| line.contains(part))) => Ok(()),
        printed => Err(printed),
    });
}

#[test]
fn of_five_jobs_one_can_tell_which_failed_never_ran_hangs_or_changed_its_leader() {
    let server = Server::start();
    spawn(&server, "run --group backup --once-per 1d -- true").wait();
    spawn(&server, "run --group export --name web-1 --once-per 1d -- false").wait();
    let _hangs = spawn(&server, "run --group import -- sleep 100");
    let _waits = spawn(&server, &format!("run --group report {} -- true", rarely().join(" ")));
    let crashes = spawn(&server, "run --group sync --name web-1 --ttl 1h -- sleep 100");
    shows(&server, "groups", &["sync", "web-1", "running for"]);
    drop(crashes);
    expire(&mut server.admin(), &key_of("sync"));
    spawn(&server, "run --group sync --name web-2 -- true").wait();

    shows(&server, "groups", &["import", "running for"]);
    shows(&server, "groups", &["report", "job", "never", " in "]);
    assert_eq!(
        fields(&server, "groups", &["/group", "/last_run/outcome"]),
        json!([
            ["backup", "succeeded"],
            ["export", "failed"],
            ["import", "running"],
            ["report", null],
            ["sync", "succeeded"]
        ])
    );
    shows(&server, "status --group export", &["last run", "on web-1"]);
    shows(&server, "status --group export", &["failed (exit status 1) after"]);
    shows(&server, "status --group report", &["next due", "T00:00:00Z"]);
    shows(&server, "history --group sync", &["term", "web-1", "crashed"]);
    assert_eq!(
        fields(&server, "history --group sync", &["/outcome", "/reason"]),
        json!([["succeeded", null], [null, "stopped"], ["abandoned", null], [null, "abandoned"]])
    );

    for (group, max_age, code) in [
        ("backup", "25h", 0),
        ("backup", "1ms", 3),
        ("export", "25h", 3),
        ("import", "25h", 3),
        ("typo", "25h", 3),
    ] {
        let line = format!("status --group {group} --check --max-age {max_age}");
        assert_eq!(spawn(&server, &line).wait().code(), Some(code), "{line}");
    }
    assert_eq!(fields(&server, "status --group backup", &["/exists", "/holder"]), json!([[true, null]]));
    assert_eq!(fields(&server, "status --group typo", &["/exists", "/holder"]), json!([[false, null]]));
}

#[test]
fn groups_shows_each_kind_and_escapes_names() {
    let server = Server::start();
    let _runner = TaskRunner::builder(server.url(), "shop").start().expect("good options");
    let _candidate = spawn(&server, "campaign --group a");
    shows(&server, "groups", &["election"]);
    // An earlier release could store such a name.
    let name = "a\n\u{1b}[2J";
    server.command(&["HSET", &term_of(&key_of(name)), "name", name, "kind", "election", "token", "1"]);
    shows(&server, "groups", &["shop", "queue"]);
    shows(&server, "groups", &["a\\n", "election"]);
    assert!(!text(&server, "groups").contains('\u{1b}'));
}

#[test]
fn metrics_have_the_last_success_of_another_machine_even_while_redis_hangs() {
    let (server, port) = (Server::start(), free_port());
    spawn(&server, "run --group backup -- true").wait();
    let success =
        fields(&server, "status --group backup", &["/last_success_us"])[0][0].as_f64().expect("a time");
    let _waits =
        spawn(&server, &format!("run --group backup --http 127.0.0.1:{port} {} -- true", rarely().join(" ")));
    let series = "taskrunner_job_last_success_timestamp_seconds{name=\"backup\"}";
    assert!(
        include_str!("../../../../src/guide/monitoring.md").contains(series),
        "the guide's alert uses it"
    );
    let read = || {
        let (_, page) = get(port, "/metrics").map_err(|error| error.to_string())?;
        page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse::<f64>().ok()).ok_or(page)
    };
    let seconds = eventually(CAP, read);
    assert!((seconds - success / 1e6).abs() < 1e-5, "{seconds} and {success}");
    server.freeze();
    assert_eq!(read(), Ok(seconds));
}
