//! The page's shared lock: it is fair, and safe beside programs that take no advisory lock.

use std::thread;
use std::time::{Duration, Instant};

use harness::Server;

use super::database::{Address, Connection, Database, Engine};
use super::guide::{self, Recipe, TIMEOUT};
use super::programs::{HIGHEST, start_script};

/// These two statements lock only the row, without the page's advisory lock.
const ROW_ONLY_SHARE: &str = "BEGIN; SELECT token FROM fences WHERE name = $1 FOR SHARE;";
const ROW_ONLY_RAISE: &str = "BEGIN;
    INSERT INTO fences (name, token) VALUES ($1, $2)
    ON CONFLICT (name) DO UPDATE SET token = GREATEST(fences.token, excluded.token)
    RETURNING token;";

#[test]
fn no_transaction_overtakes_the_script() {
    queue_behind_the_script(&Database::create(Engine::Postgres).address);
}

#[test]
fn no_transaction_overtakes_the_script_through_pgbouncer() {
    queue_behind_the_script(&Database::behind_pgbouncer().address);
}

fn queue_behind_the_script(database: &Address) {
    let redis = Server::start();
    let [first, second, late, observer] = [(); 4].map(|()| database.connect());
    let share = guide::share(Engine::Postgres);
    raise(&first, Engine::Postgres, 1);
    assert_eq!(first.number(&share), Ok(1));
    assert_eq!(second.number(&share), Ok(1));

    let mut successor = start_script(&redis, database);
    observer.expect_waiting(1);
    late.send(&share);
    observer.expect_waiting(2);

    first.run("COMMIT;");
    second.run("COMMIT;");
    successor.finish();
    assert_eq!(late.reply(), observer.query(HIGHEST));
}

#[test]
fn overlapping_transactions_let_a_successor_in() {
    overlap(&Database::create(Engine::Postgres).address);
}

#[test]
fn overlapping_transactions_let_a_successor_in_through_pgbouncer() {
    overlap(&Database::behind_pgbouncer().address);
}

#[test]
fn overlapping_transactions_let_a_successor_in_on_mariadb() {
    overlap(&Database::create(Engine::MariaDb).address);
}

/// Four connections of a former leader commit in turn, and each begins again at once, until it is rejected.
fn overlap(database: &Address) {
    const TRANSACTION: Duration = Duration::from_millis(400);
    let share = &guide::share(database.engine);
    let successor = database.connect();
    raise(&successor, database.engine, 1);
    let connections = [(); 4].map(|()| database.connect());
    for connection in &connections {
        assert_eq!(connection.number(share), Ok(1));
    }

    let from = Instant::now();
    thread::scope(|scope| {
        for (turn, connection) in (1..).zip(connections) {
            scope.spawn(move || {
                thread::sleep(TRANSACTION * turn / 4);
                while connection.number(&format!("COMMIT; {share}")).expect("a token") == 1 {
                    assert!(from.elapsed() < TIMEOUT, "the successor still waits");
                    thread::sleep(TRANSACTION);
                }
            });
        }
        raise(&successor, database.engine, 2);
        eprintln!("the successor waited for {:.1?}", from.elapsed());
    });
}

#[test]
fn the_fence_holds_beside_a_program_without_the_advisory_lock() {
    mix_recipes(&Database::create(Engine::Postgres).address);
}

#[test]
fn the_fence_holds_beside_a_program_without_the_advisory_lock_through_pgbouncer() {
    mix_recipes(&Database::behind_pgbouncer().address);
}

fn mix_recipes(database: &Address) {
    let [former, successor, observer] = [(); 3].map(|()| database.connect());
    let page_raise = |token| Recipe::new(Engine::Postgres, token).begin;
    let row_only_raise = |token| guide::bind(ROW_ONLY_RAISE, token);
    raise(&former, Engine::Postgres, 1);

    for (token, former_begin, successor_begin) in [
        (2, guide::share(Engine::Postgres), row_only_raise(2)),
        (3, guide::bind(ROW_ONLY_SHARE, 0), page_raise(3)),
        (4, page_raise(3), row_only_raise(4)),
        (5, row_only_raise(4), page_raise(5)),
    ] {
        // The successor waits for the former leader's transaction.
        assert_eq!(former.number(&former_begin), Ok(token - 1));
        successor.send(&successor_begin);
        observer.expect_waiting(1);
        former.run("COMMIT;");
        successor.reply().expect("the fence is free");

        // The former leader's next one waits in turn, and sees the new token.
        former.send(&former_begin);
        observer.expect_waiting(1);
        successor.run("COMMIT;");
        assert_eq!(former.reply(), Ok(vec![token.to_string()]));
        former.run("ROLLBACK;");
    }
}

#[test]
fn a_snapshot_from_before_the_successors_commit_does_not_pass_the_fence() {
    let database = Database::create(Engine::Postgres);
    let [former, successor, observer] = [(); 3].map(|()| database.address.connect());
    raise(&former, Engine::Postgres, 1);
    former.run("SET default_transaction_isolation = 'repeatable read';");

    successor.run(&Recipe::new(Engine::Postgres, 2).begin);
    former.send(&guide::share(Engine::Postgres));
    observer.expect_waiting(1);
    successor.run("COMMIT;");
    let error = former.reply().expect_err("its snapshot has the old token");
    assert!(error.contains("could not serialize"), "{error}");
}

/// Commits a term's first transaction.
fn raise(connection: &Connection, engine: Engine, token: u64) {
    let recipe = Recipe::new(engine, token);
    assert_eq!(connection.number(&(recipe.begin + recipe.commit)), Ok(token));
}
