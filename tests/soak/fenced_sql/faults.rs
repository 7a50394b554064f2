//! Three instances issue invoices through a fault. Each public function is a test, for one database.

use std::env;
use std::process::Command;
use std::time::Instant;

use harness::sentinels::MASTER;
use harness::server::free_port;
use harness::{CAP, Process, Reply, Sentinels, Server, eventually, rounds, run, wait_until};
use rustix::process::Signal;

use super::TASKRUNNER;
use super::database::{Database, Engine};
use super::group::{Group, Verdict};
use super::guide::{GROUP, Recipe, TIMEOUT};
use super::instance::{Place, Step};

pub(super) fn writes_resume_after_each_kill(engine: Engine) {
    let redis = Server::start();
    let mut group = Group::new(engine);
    for round in 0..rounds(8, 2) {
        group.fill(&redis.url());
        let leader =
            if round % 2 == 0 { group.freeze_leader(Place::InsideTransaction) } else { group.next_commit() };
        group.fleet.kill(leader.pid);
        group.resumes_above(leader.token);
    }
    assert_eq!(group.verdict(), Verdict::Correct);
}

pub(super) fn a_leader_that_froze_before_its_transaction_is_rejected(engine: Engine) {
    let outcome = late_write(Group::new(engine), Place::BeforeTransaction);
    assert_eq!(outcome, (Step::Rejected, Verdict::Correct));
}

pub(super) fn a_leader_that_freezes_inside_its_transaction_is_rolled_back(engine: Engine) {
    let outcome = late_write(Group::new(engine), Place::InsideTransaction);
    assert!(matches!(outcome, (Step::Ended(_), Verdict::Correct)), "{outcome:?}");
}

pub(super) fn without_the_fence_a_former_leader_commits(engine: Engine) {
    let outcome = late_write(Group::new(engine).without_fence(), Place::BeforeTransaction);
    assert_eq!(outcome, (Step::Committed, Verdict::CommitAfterLargerToken));
}

pub(super) fn without_the_fence_a_number_is_issued_twice(engine: Engine) {
    let outcome = late_write(Group::new(engine).without_fence(), Place::InsideTransaction);
    assert_eq!(outcome, (Step::Committed, Verdict::NumberIssuedTwice));
}

/// Freezes the leader until its successor has committed. Returns what became of the late transaction.
fn late_write(mut group: Group, place: Place) -> (Step, Verdict) {
    let redis = Server::start();
    group.fill(&redis.url());
    let former = group.freeze_leader(place);
    group.resumes_above(former.token);

    // The successor waits meanwhile, so that the two never race for a number.
    let successor = group.freeze_leader(Place::BeforeTransaction);
    let step = group.thaw(&former);
    assert_eq!(group.thaw(&successor), Step::Committed);
    (step, group.verdict())
}

pub(super) fn a_leader_that_freezes_inside_its_transaction_blocks_the_others_until_it_wakes(engine: Engine) {
    let redis = Server::start();
    let mut group = Group::new(engine);
    group.fill(&redis.url());
    let former = group.freeze_leader(Place::InsideTransaction);
    group
        .journal
        .wait_for(|event| matches!(&event.step, Step::Ended(error) if error.contains("database is locked")));

    assert_eq!(group.thaw(&former), Step::Committed);
    group.resumes_above(former.token);
    assert_eq!(group.verdict(), Verdict::Correct);
}

pub(super) fn a_client_that_stops_reading_a_result_is_rolled_back(engine: Engine) {
    // Each result has 100 MB, which no socket buffers.
    let (large_result, is_waiting) = match engine {
        Engine::Postgres => (
            "SELECT repeat(text, 100000) FROM gate, generate_series(1, 1000) FOR UPDATE OF gate;",
            "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'SELECT repeat%';",
        ),
        _ => (
            "SELECT repeat(text, 100000) FROM gate, seq_1_to_1000 FOR UPDATE;",
            "SELECT count(*) FROM information_schema.processlist WHERE info LIKE 'SELECT repeat%';",
        ),
    };
    let database = Database::create(engine);
    let [gate, former, successor] = [(); 3].map(|()| database.address.connect());
    // This lock holds the result back until the client is frozen.
    gate.run("CREATE TABLE gate AS SELECT 'x' AS text; BEGIN; SELECT * FROM gate FOR UPDATE;");
    former.run(&Recipe::new(engine, 1).begin);
    former.send(large_result);
    wait_until(|| successor.number(is_waiting) == Ok(1));
    former.client.freeze();
    gate.run("COMMIT;");

    let from = Instant::now();
    assert_eq!(successor.number(&Recipe::new(engine, 2).begin), Ok(2));
    eprintln!("the fence was free after {:.1?}", from.elapsed());
    // The timeout begins only when the buffers are full.
    assert!(from.elapsed() < 3 * TIMEOUT);
}

pub(super) fn writes_resume_after_a_standby_has_led_on_the_old_primary(engine: Engine) {
    let servers = Sentinels::start();
    // A stall must neither start a failover nor abort ours.
    let set = ["SENTINEL", "SET", MASTER, "down-after-milliseconds", "30000", "failover-timeout", "30000"];
    for index in 0..3 {
        assert_eq!(servers.sentinel(index).command(&set).text(), "OK");
    }
    let mut group = Group::new(engine);
    group.add(&servers.url());
    group.next_commit();

    let old_primary = servers.server(servers.master());
    let standby = group.add(&old_primary.url());
    let mut status = Command::new(TASKRUNNER);
    status.args(["status", "--redis", &old_primary.url(), "--group", GROUP, "--check", "--min-standbys=1"]);
    wait_until(|| run(&mut status).status.success());
    group.fill(&servers.url());

    // The standby asks no Sentinel, so it wins when the old primary's copy of the lease expires.
    eventually(CAP, || match servers.sentinel(0).command(&["SENTINEL", "FAILOVER", MASTER]) {
        Reply::Text(_) => Ok(()),
        refused => Err(refused),
    });
    let stray = group.journal.wait_for(|event| event.pid == standby && event.step == Step::Committed);
    group.journal.wait_for(|event| event.pid != standby && event.step == Step::Rejected);

    // Until the standby has left the old primary, the two leaders reject each other in turn.
    group.fleet.kill(standby);
    wait_until(|| !old_primary.command(&["CLIENT", "LIST"]).text().contains("name=taskrunner"));
    let new_primary = servers.server(servers.master());
    group.resumes_with(|token| token > stray.token && token == latest_token(new_primary));
    assert_eq!(group.verdict(), Verdict::Correct);
}

fn latest_token(server: &Server) -> u64 {
    let keys = server.command(&["KEYS", "*:term"]);
    server.command(&["HGET", keys.list()[0].text(), "token"]).text().parse().expect("a token")
}

pub(super) fn writes_resume_on_an_empty_redis_whose_clock_is_behind(engine: Engine) {
    let redis = Server::start();
    let mut group = Group::new(engine);
    group.fill(&redis.url());
    let before = group.next_commit();
    // Now only the database knows that token.
    group.fleet.kill_all();

    let port = free_port();
    let mut behind = start_redis_an_hour_behind(port);
    group.fill(&format!("redis://127.0.0.1:{port}?ephemeral=true"));
    group.resumes_above(before.token);
    group.journal.wait_for(|event| event.token < before.token && event.step == Step::Rejected);
    assert_eq!(group.verdict(), Verdict::Correct);

    // After SIGKILL, libfaketime would leave its shared memory behind.
    behind.signal(Signal::TERM);
    behind.finish();
}

fn start_redis_an_hour_behind(port: u16) -> Process {
    let variable = |name| env::var(name).expect("`tests/soak.sh fenced` sets this variable");
    let mut command = Command::new(variable("REDIS_SERVER"));
    command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""]).env("LC_ALL", "C");
    // With libc first, libfaketime does not call jemalloc, which reads the clock while it starts.
    command.env("LD_PRELOAD", format!("{} libc.so.6", variable("FAKETIME_LIBRARY")));
    command.env("FAKETIME", "-1h").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");

    let server = Process::capture(&mut command);
    server.prints("Ready to accept");
    server
}
