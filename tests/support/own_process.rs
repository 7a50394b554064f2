//! Runs a test in a process of its own, so that it can count the threads, descriptors or memory of the process.

#![allow(clippy::print_stderr, reason = "the test shows what the other process printed")]

use std::any::type_name;
use std::env;
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::server::reserve_ports;
use super::{CAP, Process, eventually, test_command};

/// Names the test whose body the new process must run.
pub(crate) const VARIABLE: &str = "TASKRUNNER_TEST_OWN_PROCESS";

/// Runs `body`, a closure of the calling test, in a new process that runs nothing else. Fails if it fails there.
///
/// The new process runs the same test again, which reaches this call and runs the body.
#[track_caller]
pub(crate) fn in_own_process<F: FnOnce()>(body: F) {
    in_own_process_within(4 * CAP, body);
}

/// Like [`in_own_process`], with another limit on the time that the new process may take.
#[track_caller]
pub(crate) fn in_own_process_within<F: FnOnce()>(cap: Duration, body: F) {
    // The name of a closure's type contains the function: `crate::module::test_name::{{closure}}`.
    let path = type_name::<F>().split("::{{closure}}").next().unwrap_or_default();
    run_test(cap, path.split_once("::").expect("a test is in a crate").1, body);
}

/// Runs the test of this name in a new process, where it must reach this call and run the body.
#[track_caller]
pub(crate) fn run_test(cap: Duration, test: &str, body: impl FnOnce()) {
    // A process that was started for another test must not start more, or this would never end.
    match env::var_os(VARIABLE) {
        Some(name) if name == test => return body(),
        Some(name) => panic!("the process of {} cannot run {test}", name.display()),
        None => {}
    }
    // After the limit, the servers that the body started must be killed, too: they are in its process group.
    let mut process = Process::capture(
        reserve_ports(&mut test_command(test)).env(VARIABLE, test).stdin(Stdio::null()).process_group(0),
    );
    let from = Instant::now();
    let status = eventually(Duration::MAX, || match process.try_wait() {
        None if from.elapsed() < cap => Err("it is still running"),
        status => Ok(status),
    });
    if status.is_none() {
        process.signal_group(Signal::KILL);
    }
    let printed = process.printed();
    drop(process);
    match status {
        None => panic!("{test} did not end within {cap:?} in its own process:\n{printed}"),
        Some(status) if !status.success() => {
            panic!("{test} failed in its own process ({status}):\n{printed}")
        }
        // A misspelt name matches no test, which the test runner counts as a success.
        Some(_) => {
            assert!(printed.contains(" 1 passed"), "{test} is not a test of this binary:\n{printed}");
            // Show what the body printed, without the test runner's lines and its beginning of the first line.
            let announced = format!("test {test} ... ");
            let figures = printed.lines().map(|line| line.strip_prefix(&announced).unwrap_or(line).trim());
            figures
                .filter(|line| !line.is_empty() && *line != "ok")
                .filter(|line| !["running ", "test result: "].iter().any(|word| line.starts_with(word)))
                .for_each(|line| eprintln!("{line}"));
        }
    }
}
