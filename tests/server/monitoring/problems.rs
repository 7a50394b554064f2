//! Wherever work stands still, `taskrunner problems` names the cause, and its advice makes the problem go away.

mod failing;
mod gone;
mod groups;
mod older;
mod outputs;
mod queues;
mod restarts;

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
        let mut shell = Command::new("sh");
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
