//! The page's other examples for Postgres: its program, its script and its shared lock.

use std::env;
use std::process::Command;

use harness::stalls::now_us;
use harness::{Process, Server, run, wait_until};

use super::TASKRUNNER;
use super::database::{Connection, Database, Engine};
use super::guide::{self, GROUP, Recipe};

const COUNT: &str = "SELECT count(*) FROM invoices;";
const HIGHEST: &str = "SELECT token FROM fences;";

#[test]
fn the_rust_program_hands_over_and_recovers_from_a_larger_token() {
    let redis = Server::start();
    let database = Database::create(Engine::Postgres);
    let connection = database.address.connect();
    let program = env::var("FENCED_PROGRAM").expect("`tests/soak.sh fenced` builds the program");
    let mut program = command(&program, &redis, &database);

    let first = Process::capture(&mut program);
    first.prints("issued invoice 1");
    let second = Process::capture(&mut program);
    first.freeze();
    second.prints("issued invoice");
    first.thaw();

    let ahead = set_fence_an_hour_ahead(&connection);
    second.prints(&ahead.to_string());
    wait_until(|| connection.number(HIGHEST).expect("a token") > ahead);
}

#[test]
fn the_script_fails_on_a_larger_token_until_the_floor_is_raised() {
    let redis = Server::start();
    let database = Database::create(Engine::Postgres);
    let connection = database.address.connect();
    let mut script = command(TASKRUNNER, &redis, &database);
    script.args(["run", "--group", GROUP, "--", "sh", "-c", guide::block("From a command", "sh", 0)]);

    Process::capture(&mut script).finish();
    Process::capture(&mut script).finish();
    assert_eq!(connection.number(COUNT), Ok(2));

    let ahead = set_fence_an_hour_ahead(&connection);
    let mut rejected = Process::capture(&mut script);
    assert_eq!(rejected.exit_code(), 3);
    rejected.prints(&ahead.to_string());
    assert_eq!(connection.number(COUNT), Ok(2));

    let status =
        run(command(TASKRUNNER, &redis, &database).args(["status", "--group", GROUP, "--format", "json"]));
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).expect("JSON");
    let repair = guide::block("From a command", "text", 0)
        .replace("HIGHEST", &ahead.to_string())
        .replace("KEY", status["key"].as_str().expect("the lease's key"));
    redis.command(&Vec::from_iter(repair.split_whitespace()));
    Process::capture(&mut script).finish();
    assert_eq!(connection.number(COUNT), Ok(3));
}

#[test]
fn transactions_share_the_fence_and_a_successor_waits_for_them() {
    let database = Database::create(Engine::Postgres);
    let [first, second, successor, observer] = [(); 4].map(|()| database.address.connect());
    let raise = |token| Recipe::new(Engine::Postgres, token).begin + "COMMIT;";
    let share = format!("BEGIN; {}", guide::bind(guide::block("Parallel transactions", "sql", 0), 1));

    first.run(&raise(1));
    assert_eq!(first.number(&share), Ok(1));
    assert_eq!(second.number(&share), Ok(1));

    successor.send(&raise(2));
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock';";
    wait_until(|| observer.number(waiting) == Ok(1));
    first.run("COMMIT;");
    second.run("COMMIT;");
    successor.reply().expect("the fence is free");
    assert_eq!(first.number(&share), Ok(2));
}

fn command(program: &str, redis: &Server, database: &Database) -> Command {
    let mut command = Command::new(program);
    command.env("REDIS_URL", redis.url()).env("DATABASE_URL", database.address.postgres_url());
    command.env_remove("RUST_LOG");
    command
}

/// Plays a term on an earlier Redis whose clock was ahead. Returns its token.
fn set_fence_an_hour_ahead(connection: &Connection) -> u64 {
    let token = now_us() + 3_600_000_000;
    connection.run(&format!("UPDATE fences SET token = {token};"));
    token
}
