//! Tasks that are stored in SQLite transactions and relayed, while producers and relays are killed.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::time::Instant;
use std::{process, thread};

use harness::fleet::{child_arguments, child_command, wait_for_stop};
use harness::{CAP, Process, Server, eventually, rounds, tools};
use rustix::process::Signal;
use serde_json::Value;
use taskrunner::election::{Elector, RedisStore};
use taskrunner::runner::{Client, Task};

use super::sqlite::Database;
use super::{GROUP, SECOND, STREAM};

const PRODUCER: &str = "dispatch::transactions::serves_as_a_producer_if_asked_to";
const RELAY: &str = "dispatch::transactions::serves_as_a_relay_if_asked_to";

/// An application would have `orders` and `outbox`. The other tables steer and observe the test.
const SCHEMA: &str = "
    PRAGMA journal_mode = WAL;
    CREATE TABLE orders (number INTEGER PRIMARY KEY);
    CREATE TABLE outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, text TEXT NOT NULL);
    -- The number of the last transaction that has begun.
    CREATE TABLE counter AS SELECT 0 AS number;
    -- Each row that a relay has sent and was about to delete.
    CREATE TABLE sent (id INTEGER, pid INTEGER);
    -- A row without a pid asks the next relay that has sent rows to wait for its kill.
    CREATE TABLE pauses (pid INTEGER)";

fn transactions() -> u32 {
    rounds(10_000, 600)
}

fn client(url: &str) -> Client {
    Client::builder(url, GROUP).connect().expect("a client")
}

#[test]
#[ignore = "the entry point of a child process"]
fn serves_as_a_producer_if_asked_to() {
    let Some((url, file)) = child_arguments::<(String, PathBuf)>() else { return };
    let (client, mut database) = (client(&url), Database::open(&file));
    let input = thread::spawn(wait_for_stop);
    let next =
        format!("UPDATE counter SET number = number + 1 WHERE number < {} RETURNING number", transactions());
    while !input.is_finished() {
        let Some(number) = database.numbers(&next).pop() else { return };
        let text = Task::<u32>::new("ship").prepare(&client).to_text(&number).expect("a valid task");
        database.query(&format!(
            "BEGIN IMMEDIATE; INSERT INTO orders VALUES ({number}); INSERT INTO outbox (text) VALUES ('{}')",
            text.replace('\'', "''")
        ));
        // Some kills must find a transaction open.
        thread::sleep(SECOND / 1000);
        database.query(if number.is_multiple_of(3) { "ROLLBACK" } else { "COMMIT" });
        thread::sleep(SECOND / 200);
    }
}

#[test]
#[ignore = "the entry point of a child process"]
fn serves_as_a_relay_if_asked_to() {
    let Some((url, file)) = child_arguments::<(String, PathBuf)>() else { return };
    let (client, store) = (client(&url), RedisStore::open(&url).expect("a URL"));
    let elector =
        Elector::builder(store, "relay").ttl(SECOND / 2).wait(SECOND / 10).lead(move |leadership| {
            let database = RefCell::new(Database::open(&file));
            client.relay(
                &leadership,
                |limit| Ok::<_, Infallible>(select(&mut database.borrow_mut(), limit)),
                |ids| {
                    delete(&mut database.borrow_mut(), ids);
                    Ok::<_, Infallible>(())
                },
            )
        });
    let _elector = elector.start().expect("it starts");
    wait_for_stop();
}

fn select(database: &mut Database, limit: usize) -> Vec<(String, String)> {
    let rows = database.query(&format!("SELECT id, text FROM outbox ORDER BY id LIMIT {limit}"));
    let columns = rows.iter().map(|row| row.split_once('|').expect("two columns"));
    columns.map(|(id, text)| (id.to_owned(), text.to_owned())).collect()
}

fn delete(database: &mut Database, ids: &[String]) {
    let (ids, pid) = (ids.join(","), process::id());
    let pauses = database.numbers(&format!(
        "BEGIN IMMEDIATE;
         INSERT INTO sent SELECT id, {pid} FROM outbox WHERE id IN ({ids});
         UPDATE pauses SET pid = {pid} WHERE pid IS NULL RETURNING pid;
         COMMIT"
    ));
    if !pauses.is_empty() {
        thread::sleep(CAP);
    }
    database.query(&format!("DELETE FROM outbox WHERE id IN ({ids})"));
}

/// Kills the process together with its `sqlite3`, as if SQLite were linked into it.
fn replace(process: &mut Process, start: impl FnOnce() -> Process) {
    process.signal_group(Signal::KILL);
    assert!(process.wait().code().is_none_or(|code| code == 0), "it had failed before the kill");
    *process = start();
}

#[test]
fn each_committed_task_is_enqueued_once_and_no_other_while_producers_and_relays_are_killed() {
    let Some(_) = tools::sqlite3() else { return };
    let (server, dir, total) = (Server::start(), tempfile::tempdir().expect("a directory"), transactions());
    let file = dir.path().join("shop.db");
    let mut database = Database::open(&file);
    database.query(SCHEMA);
    let start = |test| Process::spawn(child_command(test, (server.url(), &file)).process_group(0));
    let (mut producers, mut relays) = ([PRODUCER; 2].map(start), [RELAY; 2].map(start));
    let is_producing = |database: &mut Database| database.numbers("SELECT number FROM counter") != [total];
    let is_drained = |database: &mut Database| database.numbers("SELECT count(*) FROM outbox") == [0];

    let mut kills = 0;
    while is_producing(&mut database) {
        let from = Instant::now();
        // Every other kill is between a send and its delete. The rest come at any moment.
        let pid = if kills % 2 == 0 {
            database.query("INSERT INTO pauses VALUES (NULL)");
            eventually(CAP, || {
                match database.numbers("DELETE FROM pauses WHERE pid NOT NULL RETURNING pid").pop() {
                    None if is_producing(&mut database) => Err("no relay has sent a row"),
                    pid => Ok(pid),
                }
            })
        } else {
            database.numbers("SELECT pid FROM sent ORDER BY rowid DESC LIMIT 1").pop()
        };
        let leader = relays.iter().position(|relay| Some(relay.pid()) == pid);
        replace(&mut relays[leader.unwrap_or_default()], || start(RELAY));
        replace(&mut producers[kills % 2], || start(PRODUCER));
        kills += 1;
        thread::sleep(SECOND.saturating_sub(from.elapsed()));
    }
    producers.iter_mut().for_each(Process::finish);
    // The last pause may have begun after the wait for it.
    for pid in database.numbers("DELETE FROM pauses RETURNING coalesce(pid, 0)") {
        relays.iter_mut().filter(|relay| relay.pid() == pid).for_each(|it| replace(it, || start(RELAY)));
    }
    eventually(CAP, || is_drained(&mut database).then_some(()).ok_or("rows are left"));
    relays.iter_mut().for_each(Process::finish);

    let orders = BTreeSet::from_iter(database.numbers("SELECT number FROM orders"));
    let mut missing = orders.clone();
    for entry in server.command(&["XRANGE", STREAM, "-", "+"]).list() {
        let message: Value = serde_json::from_str(entry.list()[1].list()[1].text()).expect("a message");
        let number = message["payload"].as_u64().expect("a number") as u32;
        assert!(orders.contains(&number), "order {number} was enqueued but not committed");
        assert!(missing.remove(&number), "order {number} was enqueued twice");
    }
    assert_eq!(missing.first(), None, "{} committed orders were not enqueued", missing.len());
    assert!(orders.iter().all(|number| !number.is_multiple_of(3)), "a rollback has left its order");
    let (rolled_back, committed) = (total as usize / 3, orders.len());
    let interrupted = total as usize - rolled_back - committed;
    assert!(interrupted <= kills, "{kills} kills cannot interrupt {interrupted} transactions");
    let repeats = database.numbers("SELECT count(*) - count(DISTINCT id) FROM sent")[0];
    assert!(repeats > 0, "no kill came between a send and its delete");
    eprintln!(
        "{total} transactions: {committed} committed and enqueued once, {rolled_back} rolled back, {interrupted} \
         interrupted; {kills} kills each of producers and relays, and at least {repeats} repeated sends"
    );
}
