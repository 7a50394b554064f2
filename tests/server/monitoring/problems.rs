//! Wherever work stands still, `taskrunner problems` names the cause, and its advice makes the problem go away.

mod every;
mod failing;
mod fences;
mod gone;
mod groups;
mod jobs;
mod letters;
mod lives;
mod names;
mod other_kind;
mod outages;
mod outputs;
mod paste;
mod prefix;
mod queues;
mod restarts;
mod services;
mod size;
mod stored_schedules;
mod stranded;

use std::convert::Infallible;
use std::process::Command;
use std::time::Duration;

use harness::{CAP, Server, eventually, run};
use serde_json::Value;
use taskrunner::runner::{Builder, Client, Context, Stats, TaskRunner};

const HOUR: Duration = Duration::from_secs(3600);
/// Each look starts a process.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The commands that may refuse, and with which words. Each must soon succeed, or no longer be printed.
const PASSING_REFUSALS: [(&str, &str); 4] = [
    // The task has moved on since its instance last reported.
    ("taskrunner queue show ", "it has finished"),
    ("taskrunner queue cancel ", "these tasks have ended"),
    ("taskrunner queue retry ", "are not waiting for a retry"),
    // The last worker with these limits has only just stopped.
    ("taskrunner queue hand-over ", "within the last 3 s"),
];

/// The group `shop` on a server without a problem of its own.
struct Shop {
    server: Server,
    client: Client,
}

impl Shop {
    fn new() -> Self {
        let server = Server::with(&["--appendonly", "yes", "--appendfsync", "no"]);
        let names = ["export", "first", "mail", "sync", "typo"];
        let builder =
            names.into_iter().fold(Client::builder(server.url(), "shop"), |builder, name| builder.task(name));
        Self { client: builder.connect().expect("a client"), server }
    }

    fn instance(&self) -> Builder {
        TaskRunner::builder(self.server.url(), "shop").workers(4).interrupt_after(Duration::from_millis(1))
    }

    /// Runs a command line as a user would paste it. Returns its exit status and both outputs.
    fn shell(&self, line: &str) -> (i32, String, String) {
        let script = format!(r#"taskrunner() {{ "$0" "$@"; }}; {line}"#);
        let mut shell = Command::new("bash");
        shell.args(["-c", &script, env!("CARGO_BIN_EXE_taskrunner")]);
        let output = run(shell.env("REDIS_URL", self.server.url()).env_remove("RUST_LOG"));
        let [out, err] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        (output.status.code().expect("it exits"), out, err)
    }

    /// What `taskrunner` shows in a terminal with these arguments.
    fn in_80_columns(&self, arguments: &str) -> String {
        self.shell(&format!(r#"SHELL=/bin/sh script -qc "stty cols 80; '$0' {arguments}" /dev/null"#)).1
    }

    #[track_caller]
    fn problems(&self, options: &str) -> Vec<Value> {
        let (status, out, err) = self.shell(&format!("taskrunner problems --format json {options}"));
        assert_eq!(status, if out.is_empty() { 0 } else { 3 }, "{err}");
        out.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
    }

    /// Waits for a problem that has all these words, where work may stand still for a second.
    #[track_caller]
    fn reports(&self, kind: &str, words: &[&str]) -> Value {
        self.looks(|problems| {
            let has_words = |problem: &&Value| words.iter().all(|word| problem.to_string().contains(word));
            problems.iter().filter(|problem| problem["kind"] == kind).find(has_words).cloned()
        })
    }

    #[track_caller]
    fn has_no_problem(&self) {
        self.looks(|problems| problems.is_empty().then_some(()));
    }

    #[track_caller]
    fn looks<T>(&self, find: impl Fn(&[Value]) -> Option<T>) -> T {
        eventually(CAP, || {
            let problems = self.problems("--stuck-after 1s");
            find(&problems).ok_or(problems).inspect_err(|_| std::thread::sleep(LOOK_EVERY))
        })
    }

    /// The commands in the text of `taskrunner problems`.
    fn printed_commands(&self) -> Vec<String> {
        let (status, text, err) = self.shell("taskrunner problems --stuck-after 1s");
        assert!(matches!(status, 0 | 3), "{err}");
        text.lines().filter_map(|line| line.strip_prefix("     ")).map(str::to_owned).collect()
    }

    /// Runs a printed command. It has to succeed, unless it asks for a confirmation or its advice is out of date.
    #[track_caller]
    fn paste(&self, command: &str) {
        let line = format!("{command} </dev/null");
        if command.starts_with("taskrunner queue purge ") {
            let (status, _, err) = self.shell(&line);
            assert!(status == 2 && err.contains("confirm with --yes"), "{command}: {err}");
            return;
        }
        eventually(CAP, || {
            let (status, _, err) = self.shell(&line);
            if status == 0 {
                return Ok(());
            }
            let is_expected =
                |(start, words): &(&str, &str)| command.starts_with(start) && err.contains(words);
            assert!(status == 1 && PASSING_REFUSALS.iter().any(is_expected), "{command}: {err}");
            if self.printed_commands().iter().all(|printed| printed != command) {
                return Ok(());
            }
            std::thread::sleep(LOOK_EVERY);
            Err(format!("{command}: {err}"))
        });
    }

    /// Runs every command that the text prints, until the commands stop changing. Returns the problems that are left.
    #[track_caller]
    fn paste_everything(&self) -> Vec<Value> {
        let mut pasted = Vec::new();
        for _ in 0..20 {
            let commands = self.printed_commands();
            if commands == pasted {
                return self.problems("--stuck-after 1s");
            }
            for command in &commands {
                self.paste(command);
            }
            pasted = commands;
        }
        panic!("the advice keeps changing: {pasted:?}");
    }

    /// Checks that pasting everything makes the problems go away.
    #[track_caller]
    fn recovers(&self) {
        self.pastes_until(<[Value]>::is_empty);
    }

    /// Checks that pasting everything does not silence a problem whose cause is still there.
    #[track_caller]
    fn keeps_reporting(&self, kind: &str) {
        self.pastes_until(|left| left.iter().any(|problem| problem["kind"] == kind));
    }

    #[track_caller]
    fn pastes_until(&self, is_expected: impl Fn(&[Value]) -> bool) {
        eventually(CAP, || {
            let left = self.paste_everything();
            if is_expected(&left) {
                return Ok(());
            }
            std::thread::sleep(LOOK_EVERY);
            Err(left)
        });
    }

    /// Pastes everything, which only shows this task or batch. Then takes the choice to cancel it.
    #[track_caller]
    fn look_and_cancel(&self, problem: &Value) {
        let command = problem["command"].as_str().expect("a command");
        assert!(
            command.contains("queue show") && problem["advice"].to_string().contains("queue cancel"),
            "{problem}"
        );
        self.keeps_reporting(problem["kind"].as_str().expect("a kind"));
        assert_eq!(self.shell(&command.replace("queue show", "queue cancel")).0, 0);
    }

    /// Takes the choice to forget a group, which only a problem's text offers.
    #[track_caller]
    fn choose_to_forget(&self, problem: &Value) {
        let advice = problem["advice"].as_str().expect("a text");
        let command =
            advice.split_once("gone for good, run ").and_then(|(_, rest)| rest.split_once(" to delete"));
        let (status, _, err) = self.shell(command.expect(advice).0);
        assert_eq!(status, 0, "{advice}: {err}");
    }

    #[track_caller]
    fn wait_until(&self, condition: impl Fn(&Stats) -> bool) {
        eventually(CAP, || {
            let stats = self.client.stats().expect("stats");
            condition(&stats).then_some(()).ok_or(format!("{stats:?}"))
        });
    }

    /// Lets a Go instance lead until the test ends. Returns the lease's key.
    fn let_go_lead(&self) -> String {
        let key = taskrunner::election::inspect(&self.server.url(), "shop").expect("a lease").key;
        self.server.command(&["SET", &key, "go", "PX", "3600000"]);
        key
    }
}

/// Runs until it is cancelled if its payload is 0.
fn hang_on_zero(context: &Context, number: u32) -> Result<(), taskrunner::runner::Error> {
    if number == 0 { context.sleep(HOUR) } else { Ok(()) }
}

fn succeed(_: &Context, _: u32) -> Result<(), Infallible> {
    Ok(())
}

/// Waits until this instance has run exactly this many tasks with success.
#[track_caller]
fn completes(runner: &TaskRunner, count: u64) {
    eventually(CAP, || match runner.activity().done {
        done if done == count => Ok(()),
        done => Err(done),
    });
}
