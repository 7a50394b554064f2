//! The README's first program, built against the last release and against this build.

#[path = "../../../src/guide/examples/election.rs"]
mod program;

use std::env;
use std::error::Error;
use std::process::Command;

use harness::electors::{expect_listeners, key_of};
use harness::{Process, Server, test_command};
use rustix::process::Signal;

use super::fleet::IS_INSTANCE;
use super::ledger::Build;

const LEADS: &str = " leads, token ";

#[test]
fn the_first_program_hands_over_in_both_directions_after_a_stop_and_a_kill() {
    let server = Server::start();
    let wait_for_instances = |count| expect_listeners(&mut server.admin(), &key_of("invoices"), count);
    let mut leader = start(Build::Released, &server);
    let mut token = wait_for_term(&leader);

    for signal in [Signal::TERM, Signal::KILL] {
        for build in [Build::Current, Build::Released] {
            wait_for_instances(1);
            let standby = start(build, &server);
            wait_for_instances(2);
            assert!(!standby.stdout().contains(LEADS), "the {build:?} build leads too early");

            leader.signal(signal);
            let status = leader.wait();
            let has_stopped = status.success() && leader.stdout().contains("no longer leads: stopped");
            assert_eq!(has_stopped, signal == Signal::TERM, "{}", leader.printed());

            let next_token = wait_for_term(&standby);
            assert!(next_token > token, "the {build:?} build has token {next_token} after {token}");
            token = next_token;
            leader = standby;
        }
    }
}

#[test]
#[ignore = "the entry point of a child process"]
fn run_program() -> Result<(), Box<dyn Error>> {
    env::var_os(IS_INSTANCE).map_or(Ok(()), |_| program::main())
}

fn start(build: Build, server: &Server) -> Process {
    let mut command = match build {
        Build::Released => Command::new(env::var("UPGRADE_README").expect("run `tests/soak.sh upgrade`")),
        Build::Current => test_command("upgrade::readme::run_program"),
    };
    Process::capture(command.env(IS_INSTANCE, "1").env("REDIS_URL", server.url()))
}

/// Waits until the program leads and does its job. Returns its token.
fn wait_for_term(program: &Process) -> u64 {
    program.prints(LEADS);
    program.prints("sending the invoices that are due");
    program.stdout().lines().find_map(|line| line.split_once(LEADS)?.1.parse().ok()).expect("a token")
}
