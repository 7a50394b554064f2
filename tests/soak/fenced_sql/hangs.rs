//! The page's program and script while Postgres does not answer.

use std::time::Duration;

use harness::stalls::{Stalls, now_us};
use harness::{Server, wait_until};

use super::database::{Database, Engine};
use super::guide::{RECOVERY, Recipe};
use super::programs::{COUNT, HIGHEST, start_program, start_script};

/// The page's bound for a standby's first write.
const TAKEOVER: Duration = Duration::from_secs(22);
/// The page's 15 s, and two to start and end the processes.
const SCRIPT_LIMIT: Duration = Duration::from_secs(15 + 2);
/// The page's 10 s, and one for the successor's own work.
const STATEMENT_LIMIT: Duration = Duration::from_secs(10 + 1);

/// Part of the log's line for a missed heartbeat.
const HANGS: &str = "the leader work hangs";

#[test]
fn a_standby_writes_if_the_programs_connection_goes_silent_before_it_locks_the_fence() {
    silence_the_program_at("SET LOCAL");
}

#[test]
fn a_standby_writes_if_the_programs_connection_goes_silent_while_it_locks_the_fence() {
    silence_the_program_at("COMMIT");
}

fn silence_the_program_at(statement: &'static str) {
    let redis = Server::start();
    let database = Database::create(Engine::Postgres);
    let (proxy, through_proxy) = database.address.proxy();
    let leader = start_program(&redis, &through_proxy);
    leader.prints("issued invoice");
    let standby = start_program(&redis, &database.address);

    proxy.hold_from(statement, || ());
    within(TAKEOVER, || standby.prints("issued invoice"));
    leader.prints(HANGS);
}

#[test]
fn the_programs_report_a_frozen_server_and_write_once_it_continues() {
    let redis = Server::start();
    let database = Database::on_its_own_server();
    let connection = database.address.connect();
    let leader = start_program(&redis, &database.address);
    leader.prints("issued invoice");
    let standby = start_program(&redis, &database.address);

    let frozen = database.freeze();
    leader.prints(HANGS);
    standby.prints(HANGS);

    // Only a term that begins later has a larger token.
    let thawed_us = now_us();
    drop(frozen);
    within(RECOVERY, || wait_until(|| connection.number(HIGHEST).expect("a token") > thawed_us));
}

#[test]
fn a_standby_writes_if_the_scripts_connection_goes_silent() {
    let redis = Server::start();
    let database = Database::create(Engine::Postgres);
    let (proxy, through_proxy) = database.address.proxy();
    let mut leader = None;
    proxy.hold_from("COMMIT", || leader = Some(start_script(&redis, &through_proxy)));

    within(SCRIPT_LIMIT, || start_script(&redis, &database.address).finish());
    assert!(!leader.expect("it has started").wait().success());
    assert_eq!(database.address.connect().number(COUNT), Ok(1));
}

#[test]
fn the_script_fails_on_a_frozen_server_and_writes_once_it_continues() {
    let redis = Server::start();
    let database = Database::on_its_own_server();
    let [gate, observer] = [(); 2].map(|()| database.address.connect());
    // This keeps the first run in its transaction until the server is frozen.
    gate.run("BEGIN; LOCK invoices;");
    let mut connected = start_script(&redis, &database.address);
    observer.expect_waiting(1);

    let frozen = database.freeze();
    within(SCRIPT_LIMIT, || assert!(!connected.wait().success()));
    within(SCRIPT_LIMIT, || assert!(!start_script(&redis, &database.address).wait().success()));

    drop(frozen);
    gate.run("COMMIT;");
    start_script(&redis, &database.address).finish();
    assert_eq!(observer.number(COUNT), Ok(1));
}

#[test]
fn a_statement_that_hangs_frees_the_fence() {
    let database = Database::create(Engine::Postgres);
    let [former, successor] = [(); 2].map(|()| database.address.connect());
    former.run(&Recipe::new(Engine::Postgres, 1).begin);

    within(STATEMENT_LIMIT, || {
        former.query("SELECT pg_sleep(60);").expect_err("the server cancels it");
        assert_eq!(successor.number(&Recipe::new(Engine::Postgres, 2).begin), Ok(2));
    });
}

#[track_caller]
fn within(bound: Duration, wait: impl FnOnce()) {
    let stalls = Stalls::watch();
    let from_us = now_us();
    wait();
    let to_us = now_us();

    eprintln!("took {:.1?} of {bound:?}", Duration::from_micros(to_us - from_us));
    assert!(stalls.time_without(from_us, to_us) <= bound);
}
