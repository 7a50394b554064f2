//! `taskrunner queue` on a group with several queues, in a pipe and on a terminal.

mod control;
mod dispatch;
mod inspect;
mod other_languages;
mod workflows;

use std::fs::{self, File};
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use taskrunner::runner::{Builder, Context, Task, TaskRunner};
use tempfile::TempDir;

use super::{CAP, noting};
use crate::support::command_line::Process;
use crate::support::{Server, eventually};

const HOUR: Duration = Duration::from_secs(3600);

/// The group `shop` on its own server. Commands are shell text, without `taskrunner queue` and `--group`.
struct Shop(Server);

impl Shop {
    fn new() -> Self {
        Self(Server::start())
    }

    fn instance(&self) -> Builder {
        TaskRunner::builder(self.0.url(), "shop").add_queue("urgent")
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
        let files = tempfile::tempdir().expect("a directory");
        let file = |name| File::create(files.path().join(name)).expect("a file");
        command
            .env("PROGRAM", env!("CARGO_BIN_EXE_taskrunner"))
            .env("REDIS_URL", self.0.url())
            .env_remove("RUST_LOG");
        let child = command.stdin(Stdio::piped()).stdout(file("out")).stderr(file("err")).spawn();
        Running { process: Process(child.expect("it starts")), files }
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

struct Running {
    process: Process,
    files: TempDir,
}

impl Running {
    fn input(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.process.0.stdin.as_mut().expect("a pipe").write_all(bytes.as_ref()).expect("it reads");
        self
    }

    #[track_caller]
    fn prints(self, part: &str) -> Self {
        eventually(CAP, || match self.output() {
            (out, err) if out.contains(part) || err.contains(part) => Ok(()),
            output => Err((part, output)),
        });
        self
    }

    /// Closes standard input, and returns standard output and standard error.
    #[track_caller]
    fn exits(mut self, status: i32) -> (String, String) {
        self.process.0.stdin = None;
        assert_eq!(self.process.wait().code(), Some(status), "{:?}", self.output());
        self.output()
    }

    fn output(&self) -> (String, String) {
        ["out", "err"].map(|name| fs::read_to_string(self.files.path().join(name)).expect("text")).into()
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
