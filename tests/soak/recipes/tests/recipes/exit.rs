//! The program that exits when it stops leading.

use std::process::Command;

use rustix::process::Signal;
use servers::{Process, Server};
use taskrunner::election::{inspect, resign};

const GROUP: &str = "invoices";

fn start_leader(server: &Server) -> Process {
    let program = Process::capture(Command::new(env!("CARGO_BIN_EXE_exit")).env("REDIS_URL", server.url()));
    program.prints("sending the invoices");
    program
}

fn is_held(server: &Server) -> bool {
    inspect(&server.url(), GROUP).expect("Redis answers").leader.is_some()
}

#[test]
fn an_exit_in_on_demote_leaves_the_lease_to_expire() {
    let server = Server::start();
    let mut program = start_leader(&server);
    resign(&server.url(), GROUP).expect("Redis answers").expect("a leader");
    assert_eq!(program.exit_code(), 1);
    assert!(program.stderr().contains("no longer leads: "));
    assert!(is_held(&server));
}

#[test]
fn a_signal_still_releases_the_lease() {
    let server = Server::start();
    let mut program = start_leader(&server);
    program.signal(Signal::TERM);
    assert_eq!(program.exit_code(), 0);
    assert!(!is_held(&server));
}
