//! The page's program and script for Postgres.

use std::process::Command;
use std::{env, fs};

use harness::stalls::now_us;
use harness::{Process, Server, wait_until};
use rustix::process::Signal;

use super::TASKRUNNER;
use super::database::{Address, Connection, Database, Engine};
use super::guide::{self, GROUP};

pub(super) const COUNT: &str = "SELECT count(*) FROM invoices;";
pub(super) const HIGHEST: &str = "SELECT token FROM fences;";

pub(super) fn start_program(redis: &Server, database: &Address) -> Process {
    let program = env::var("FENCED_PROGRAM").expect("`tests/soak.sh fenced` builds the program");
    Process::capture(&mut command(&program, redis, database))
}

/// Runs the script once, under `taskrunner run`.
pub(super) fn start_script(redis: &Server, database: &Address) -> Process {
    let arguments = ["run", "--group", GROUP, "--", "sh", "-c", guide::script()];
    Process::capture(command(TASKRUNNER, redis, database).args(arguments))
}

#[test]
fn the_rust_program_hands_over_and_recovers_from_a_larger_token() {
    hand_over_and_recover(&Database::create(Engine::Postgres).address);
}

#[test]
fn the_rust_program_works_through_pgbouncer() {
    hand_over_and_recover(&Database::behind_pgbouncer().address);
}

fn hand_over_and_recover(database: &Address) {
    let redis = Server::start();
    let connection = database.connect();

    let first = start_program(&redis, database);
    first.prints("issued invoice 3");
    let second = start_program(&redis, database);
    first.freeze();
    second.prints("issued invoice");
    first.thaw();

    let ahead = set_fence_an_hour_ahead(&connection);
    second.prints(&ahead.to_string());
    wait_until(|| connection.number(HIGHEST).expect("a token") > ahead);
    assert!(!(first.printed() + &second.printed()).contains("prepared statement"));
}

#[test]
fn the_script_fails_on_a_larger_token_and_prints_it() {
    let redis = Server::start();
    let database = Database::create(Engine::Postgres);
    let connection = database.address.connect();

    start_script(&redis, &database.address).finish();
    start_script(&redis, &database.address).finish();
    assert_eq!(connection.number(COUNT), Ok(2));

    let ahead = set_fence_an_hour_ahead(&connection);
    let mut rejected = start_script(&redis, &database.address);
    assert_eq!(rejected.exit_code(), 3);
    rejected.prints(&ahead.to_string());
    assert_eq!(connection.number(COUNT), Ok(2));
}

#[test]
fn the_script_in_a_crontab_gets_a_new_token_on_a_lone_machine() {
    let redis = Server::start();
    let database = Database::create(Engine::Postgres);
    let connection = database.address.connect();
    let dir = tempfile::tempdir().expect("a temporary directory");
    fs::write(dir.path().join("invoice.sh"), guide::script()).expect("a temporary file");
    // The job is due too often for its machine to stay out for one `--wait`.
    fs::write(dir.path().join("crontab"), "@every 5s sh invoice.sh\n").expect("a temporary file");
    let mut cron = command(TASKRUNNER, &redis, &database.address);
    cron.args(["cron", "--group", GROUP, "crontab"]).current_dir(&dir).env("HOME", dir.path());
    let mut machine = Process::capture(&mut cron);
    wait_until(|| connection.number(COUNT).expect("a count") > 0);

    let present = now_us();
    connection.run(&format!("UPDATE fences SET token = {present};"));
    wait_until(|| connection.number(HIGHEST).expect("a token") > present);

    machine.signal(Signal::TERM);
    machine.wait();
    let rejected = machine.printed().matches("the highest token is").count();
    assert_eq!(rejected, 1, "the page promises a new token for the next run");
}

fn command(program: &str, redis: &Server, database: &Address) -> Command {
    let mut command = Command::new(program);
    command.env("REDIS_URL", redis.url()).env("DATABASE_URL", database.postgres_url());
    command.env_remove("RUST_LOG");
    command
}

/// Plays a term on an earlier Redis whose clock was ahead. Returns its token.
fn set_fence_an_hour_ahead(connection: &Connection) -> u64 {
    let token = now_us() + 3_600_000_000;
    connection.run(&format!("UPDATE fences SET token = {token};"));
    token
}
