//! Runs a test in a process of its own, so that it can count the threads, descriptors or memory of the process.

use std::any::type_name;
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{env, fs};

use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};

use super::server::reserve_ports;
use super::{CAP, Process, eventually, test_command};

/// Names the test whose body the new process must run.
pub const VARIABLE: &str = "TASKRUNNER_TEST_OWN_PROCESS";
/// The size of one of glibc's arenas.
const LARGE_STACK: u64 = 64 << 20;

/// Runs `body`, a closure of the calling test, in a new process that runs nothing else. Fails if it fails there.
///
/// The new process runs the same test again, which reaches this call and runs the body.
#[track_caller]
pub fn in_own_process<F: FnOnce()>(body: F) {
    in_own_process_within(4 * CAP, body);
}

/// Like [`in_own_process`], with another limit on the time that the new process may take.
#[track_caller]
pub fn in_own_process_within<F: FnOnce()>(cap: Duration, body: F) {
    run_test(cap, test_of::<F>(), body);
}

/// Like [`in_own_process`], for a body that calls [`leave_room_for_threads`].
#[track_caller]
pub fn in_own_process_with_large_stacks<F: FnOnce()>(body: F) {
    run_test_with(4 * CAP, test_of::<F>(), &[("RUST_MIN_STACK", LARGE_STACK.to_string())], body);
}

/// Limits the address space, so that the system refuses threads once at most `count` more have started.
///
/// Half a stack is always left for allocations, since stacks and arenas have the same size. Without that, a thread can
/// get its stack, find no memory as it starts, and abort the process.
pub fn leave_room_for_threads(count: u64) {
    let statm = fs::read_to_string("/proc/self/statm").expect("Linux has it");
    let pages: u64 = statm.split(' ').next().and_then(|pages| pages.parse().ok()).expect("a number");
    let room = 4096 * pages + count * LARGE_STACK + LARGE_STACK / 2;
    setrlimit(Resource::As, Rlimit { current: Some(room), ..getrlimit(Resource::As) })
        .expect("a lower limit");
}

/// The name of a closure's type contains the function: `crate::module::test_name::{{closure}}`.
fn test_of<F>() -> &'static str {
    let path = type_name::<F>().split("::{{closure}}").next().unwrap_or_default();
    path.split_once("::").expect("a test is in a crate").1
}

/// Runs the test of this name in a new process, where it must reach this call and run the body.
#[track_caller]
pub fn run_test(cap: Duration, test: &str, body: impl FnOnce()) {
    run_test_with(cap, test, &[], body);
}

#[track_caller]
fn run_test_with(cap: Duration, test: &str, variables: &[(&str, String)], body: impl FnOnce()) {
    // A process that was started for another test must not start more, or this would never end.
    match env::var_os(VARIABLE) {
        Some(name) if name == test => return body(),
        Some(name) => panic!("the process of {} cannot run {test}", name.display()),
        None => {}
    }
    // After the limit, the servers that the body started must be killed, too: they are in its process group.
    let mut process = Process::capture(
        reserve_ports(&mut test_command(test))
            .env(VARIABLE, test)
            .envs(variables.iter().cloned())
            .stdin(Stdio::null())
            .process_group(0),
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
