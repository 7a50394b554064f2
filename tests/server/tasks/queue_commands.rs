//! `taskrunner queue` on a group with several queues, in a pipe and on a terminal.

mod any_queue;
mod control;
mod dispatch;
mod inspect;
mod other_languages;
mod schedules;
mod workflows;

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use harness::{CAP, Process, Server, eventually};
use serde_json::{Value, json};
use taskrunner::runner::{Builder, Context, Task, TaskRunner};

use super::noting;

const HOUR: Duration = Duration::from_secs(3600);

/// The group `shop` on its own server. Commands are shell text, without `taskrunner queue` and `--group`.
struct Shop(Server);

impl Shop {
    fn new() -> Self {
        Self(Server::start())
    }

    fn instance(&self) -> Builder {
        TaskRunner::builder(self.0.url(), "shop").call_limit(CAP).add_queue("urgent")
    }

    fn shell(&self, script: &str) -> Running {
        let function = r#"taskrunner() { "$PROGRAM" "$@"; }"#;
        self.spawn(Command::new("sh").args(["-ec", &format!("{function}; {script}")]))
    }

    fn run(&self, command: &str) -> Running {
        self.shell(&command_line(command))
    }

    /// On a terminal with 100 columns, where standard error is merged into standard output.
    fn on_terminal(&self, command: &str) -> Running {
        let line = format!("stty cols 100; {}", command_line(command));
        self.spawn(
            Command::new("script")
                .args(["--quiet", "--return", "--command", &line, "/dev/null"])
                .env("SHELL", "/bin/sh"),
        )
    }

    fn spawn(&self, command: &mut Command) -> Running {
        command
            .env("PROGRAM", env!("CARGO_BIN_EXE_taskrunner"))
            .env("REDIS_URL", self.0.plain_url())
            .env_remove("RUST_LOG");
        Running(Process::capture(command.stdin(Stdio::piped())))
    }

    #[track_caller]
    fn text(&self, command: &str) -> String {
        self.run(command).exits(0).0
    }

    #[track_caller]
    fn json(&self, command: &str) -> Vec<Value> {
        json_lines(&self.text(&format!("{command} --format json")))
    }

    /// Returns the task's id.
    #[track_caller]
    fn dispatch(&self, arguments: &str) -> String {
        self.text(&format!("dispatch {arguments}")).trim_end().to_owned()
    }

    #[track_caller]
    fn wait_for_state(&self, id: &str, state: &str) {
        eventually(CAP, || match self.json(&format!("list --state {state}")) {
            tasks if tasks.iter().any(|task| task["id"] == id) => Ok(()),
            tasks => Err((state, tasks)),
        });
    }

    fn add_dead_letter(&self, id: &str, task_id: &str) {
        let message = r#"{"task_name":"mail","payload":0}"#;
        let fields =
            ["payload", message, "id", task_id, "attempts", "1", "group", "shop", "error", "no luck"];
        self.0.command(&[&["XADD", "shop:urgent:dead", id], &fields[..]].concat());
    }
}

/// A command whose input the test writes.
struct Running(Process);

impl Running {
    fn input(self, bytes: impl AsRef<[u8]>) -> Self {
        self.0.stdin().write_all(bytes.as_ref()).expect("it reads");
        self
    }

    #[track_caller]
    fn prints(self, part: &str) -> Self {
        self.0.prints(part);
        self
    }

    /// Closes standard input, and returns standard output and standard error.
    #[track_caller]
    fn exits(mut self, status: i32) -> (String, String) {
        self.0.close_stdin();
        assert_eq!(self.0.exit_code(), status);
        (self.0.stdout(), self.0.stderr())
    }
}

fn command_line(command: &str) -> String {
    format!("exec \"$PROGRAM\" queue {command} --group shop")
}

fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

/// One field of each object, as an array.
fn column(objects: &[Value], field: &str) -> Value {
    objects.iter().map(|object| object[field].clone()).collect()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}
