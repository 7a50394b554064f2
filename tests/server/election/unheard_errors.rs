//! A permanent error always reaches somebody. Without a logger, callback or reader, it goes to standard error once.

use std::io::{self, Write};
use std::thread;

use harness::electors::{MS, leads, side_by_side, wait_for_errors};
use harness::fleet::{child_arguments, child_command, this_test};
use harness::warnings::warnings;
use harness::{CAP, Process, Server, wait_until};
use log::LevelFilter;
use serde::{Deserialize, Serialize};
use taskrunner::election::{Elector, Shards, once_per};
use taskrunner::runner::TaskRunner;

use crate::connections::logins::set_user;

const PASSWORD: &str = "not-the-password";

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
enum Program {
    Plain,
    LogsOnlyErrors,
    Shards,
    Runner,
    Logger,
    Callback,
    Channel,
    Events,
    Waiter,
    RunnerWithCallback,
}

/// Runs until the wrong password has been refused several times.
fn run(program: Program, url: &str) {
    let builder = Elector::builder(url, "invoices").wait(50 * MS);
    let runner = TaskRunner::builder(url, "shop").election(|election| election.wait(50 * MS));
    let start_runner = |builder: taskrunner::runner::Builder| {
        wait_for_errors(builder.start().expect("it starts").elector(), 6);
    };
    match program {
        Program::Shards => {
            let shards = Shards::builder(url, "feeds", ["a", "b"]).start().expect("it starts");
            return wait_until(|| shards.status().last_error.is_some());
        }
        Program::Runner => return start_runner(runner),
        Program::RunnerWithCallback => return start_runner(runner.on_error(|_| {})),
        Program::Logger => _ = warnings(),
        Program::LogsOnlyErrors => env_logger::builder().filter_level(LevelFilter::Error).init(),
        _ => {}
    }

    let builder = if matches!(program, Program::Callback) { builder.on_error(drop) } else { builder };
    let elector = builder.start().expect("it starts");
    match program {
        Program::Channel => _ = elector.on_error(),
        Program::Events => _ = elector.events(),
        Program::Waiter => _ = elector.wait_for_leadership(None),
        _ => {}
    }
    wait_for_errors(&elector, 6);
}

/// Checks how many lines each of these programs writes.
fn expect_lines(programs: &[Program], expected: usize) {
    if let Some((program, url)) = child_arguments::<(Program, String)>() {
        return run(program, &url);
    }
    let server = Server::start();
    set_user(&server, "app", &["+@all", "~*", "&*"]);
    let (test, url) = (this_test(), server.url().replace("//", &format!("//app:{PASSWORD}@")));
    side_by_side(programs, |program| {
        let mut child = Process::capture(&mut child_command(&test, (program, &url)));
        assert_eq!(child.exit_code(), 0, "{program:?}");
        let written = child.stderr();
        assert_eq!(written.lines().count(), expected, "{program:?}: {written}");
        assert!(written.lines().all(|line| line.starts_with("taskrunner: ") && line.contains("WRONGPASS")));
        assert!(!written.contains(PASSWORD));
    });
}

#[test]
fn a_wrong_password_that_nobody_hears_of_goes_to_standard_error_once() {
    expect_lines(&[Program::Plain, Program::LogsOnlyErrors, Program::Shards, Program::Runner], 1);
}

#[test]
fn a_program_that_listens_gets_nothing_on_standard_error() {
    use Program::*;
    expect_lines(&[Logger, Callback, Channel, Events, Waiter, RunnerWithCallback], 0);
}

#[test]
fn once_per_says_why_it_waits() {
    if let Some(url) = child_arguments::<String>() {
        return drop(once_per(&url, "backup", CAP, |_| Ok(())));
    }
    let server = Server::start();
    set_user(&server, "app", &["+@all", "-set", "~*", "&*"]);
    let url = server.url().replace("//", "//app:app@");
    let child = Process::capture(&mut child_command(&this_test(), url));
    wait_until(|| child.stderr().starts_with("taskrunner: could not acquire"));
}

#[test]
fn a_blocked_standard_error_does_not_block_the_election() {
    harness::in_own_process(|| {
        let server = Server::start();
        set_user(&server, "app", &["-@all"]);
        // Every write to standard error waits for this lock.
        let mut blocked = io::stderr().lock();
        let url = server.url().replace("//", "//app:app@");
        let elector = Elector::builder(url, "invoices").wait(50 * MS).start().expect("it starts");
        wait_for_errors(&elector, 6);
        thread::sleep(100 * MS);

        set_user(&server, "app", &["+@all", "~*", "&*"]);
        leads(&elector);
        elector.stop().expect("a clean stop");
        blocked.flush().expect("it is open");
    });
}
