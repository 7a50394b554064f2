//! Runs the program `taskrunner` to its end.

use std::env;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::prefix::lease_prefix;
use super::server::free_port;
use super::{Process, run};

/// Makes any working directory the home directory, in which a crontab's jobs may start.
pub const AT_HOME: (&str, &str) = ("HOME", ".");

/// The program that cargo has built for the running test.
pub(crate) fn program() -> PathBuf {
    env::var_os("CARGO_BIN_EXE_taskrunner").expect("cargo runs the test").into()
}

pub fn taskrunner(args: &[&str]) -> Command {
    let mut command = Command::new(program());
    let (options, users_command) =
        args.split_at(args.iter().position(|arg| *arg == "--").unwrap_or(args.len()));
    command.args(options).args(prefix_option()).args(users_command);
    command.args(zone_option(args));
    command.env_remove("REDIS_URL").env_remove("RUST_LOG").envs([AT_HOME]).stdin(Stdio::null());
    command
}

/// The option that `cron` needs on a machine that is not in UTC, unless these arguments have it.
pub fn zone_option(args: &[&str]) -> Option<&'static str> {
    (args.first() == Some(&"cron") && !args.iter().any(|arg| arg.starts_with("--zone")))
        .then_some("--zone=UTC")
}

/// The option for the [`lease_prefix`] of this test run.
pub(crate) fn prefix_option() -> Option<String> {
    lease_prefix().map(|prefix| format!("--lease-prefix={prefix}"))
}

/// The program, with no signal ignored. A shell that runs the tests in the background makes them ignore some.
pub fn with_default_signals() -> Command {
    let mut command = Command::new("env");
    // Apple's `env` lacks this option. There, `run` and `cron` handle ignored signals too.
    if cfg!(target_os = "linux") {
        command.arg("--default-signal");
    }
    command.arg(program()).envs([AT_HOME]);
    command
}

/// Like [`refused`], with another exit status.
#[track_caller]
pub fn fails(mut command: Command, code: i32) -> String {
    let mut process = Process::capture(&mut command);
    let (status, stdout, stderr) = (process.wait(), process.stdout(), process.stderr());
    assert_eq!((status.code(), stdout.as_str()), (Some(code), ""), "{command:?}: {stderr}");
    let line = stderr.strip_suffix('\n').unwrap_or_default();
    assert!(line.starts_with("taskrunner: ") && !line.contains('\n'), "{command:?}: {stderr:?}");
    assert!(!line.contains("hunter2"), "{command:?}: {line}");
    line.to_owned()
}

/// Runs the command and checks that it fails with exit status 2 and a single line on standard error, without the
/// password `hunter2`. Returns the line.
#[track_caller]
pub fn refused(command: Command) -> String {
    fails(command, 2)
}

/// A URL on which nobody listens.
pub fn nowhere() -> String {
    format!("redis://127.0.0.1:{}/", free_port())
}

pub fn queue(url: &str, command: &[&str]) -> Command {
    let mut queue = taskrunner(&["queue"]);
    queue.args(command).args(["--redis", url]);
    queue
}

/// Runs a `queue` command and checks that it fails with this exit status, a single line on standard error and nothing
/// on standard output. Returns the line.
#[track_caller]
pub fn queue_fails(url: &str, command: &[&str], code: i32) -> String {
    let output = run(&mut queue(url, command));
    let said = String::from_utf8(output.stderr).expect("UTF-8");
    assert_eq!((output.status.code(), output.stdout.as_slice()), (Some(code), &b""[..]), "{said}");
    assert_eq!(said.lines().count(), 1, "{said:?}");
    said
}
