//! What a dispatch promises while processes are killed: a committed task is added once, and a key's last change runs.

#![allow(clippy::print_stderr, reason = "the measured figures are printed beside the test's output")]

mod coalescing;
mod sqlite;
mod transactions;

use std::env;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use crate::support::{Process, test_command};

const VARIABLE: &str = "TASKRUNNER_TEST_DISPATCH";
const GROUP: &str = "shop";
const STREAM: &str = "shop:queue";
const SECOND: Duration = Duration::from_secs(1);

/// Runs a test of this module in a process group of its own. It must end when its input does.
fn spawn(test: &str, url: &str, file: &Path) -> Process {
    let mut command = test_command(&format!("dispatch::{test}"));
    command.env(VARIABLE, format!("{url} {}", file.display()));
    Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::null()).process_group(0))
}

/// The URL and the file that were passed to [`spawn`], or `None` in an ordinary test run.
fn arguments() -> Option<(String, PathBuf)> {
    let arguments = env::var(VARIABLE).ok()?;
    let (url, file) = arguments.split_once(' ').expect("two arguments");
    Some((url.to_owned(), file.into()))
}
