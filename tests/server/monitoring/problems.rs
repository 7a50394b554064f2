//! Wherever work stands still, `taskrunner problems` names the cause, and its advice makes the problem go away.

mod failing;
mod gone;
mod groups;
mod older;
mod outputs;
mod paste;
mod queues;
mod restarts;
mod size;

use std::convert::Infallible;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use taskrunner::runner::{Builder, Client, Context, Stats, TaskRunner};

use crate::support::{CAP, Server, eventually, run};

const HOUR: Duration = Duration::from_secs(3600);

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
            // Each look starts a process.
            find(&problems).ok_or(problems).inspect_err(|_| std::thread::sleep(Duration::from_millis(200)))
        })
    }

    /// Runs a problem's command.
    #[track_caller]
    fn follow(&self, problem: &Value, more_options: &str) {
        let line = format!("{} {more_options}", problem["command"].as_str().expect("a command"));
        let (status, _, err) = self.shell(&line);
        assert_eq!(status, 0, "{line}: {err}");
    }

    /// Runs every command that the text prints, until the commands stop changing. Returns the problems that are left.
    #[track_caller]
    fn paste_everything(&self) -> Vec<Value> {
        let mut pasted = Vec::new();
        for _ in 0..20 {
            let (_, text, _) = self.shell("taskrunner problems --stuck-after 1s");
            let commands =
                Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix("     ")).map(str::to_owned));
            if commands == pasted {
                return self.problems("--stuck-after 1s");
            }
            for command in &commands {
                // A command can find that its work is done already, and a purge wants a confirmation.
                let (status, _, err) = self.shell(&format!("{command} </dev/null"));
                assert!(status <= 1 || err.contains("confirm with --yes"), "{command}: {err}");
            }
            pasted = commands;
        }
        panic!("the advice keeps changing: {pasted:?}");
    }

    /// Checks that pasting everything makes the problems go away.
    #[track_caller]
    fn recovers(&self) {
        eventually(CAP, || match self.paste_everything() {
            left if left.is_empty() => Ok(()),
            left => Err(left),
        });
    }

    /// Follows advice that only shows a task or a batch, and then takes the choice to cancel it.
    #[track_caller]
    fn look_and_cancel(&self, problem: &Value) {
        let command = problem["command"].as_str().expect("a command");
        assert!(
            command.contains("queue show") && problem["advice"].to_string().contains("queue cancel"),
            "{problem}"
        );
        self.follow(problem, "");
        assert_eq!(self.shell(&command.replace("queue show", "queue cancel")).0, 0);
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
