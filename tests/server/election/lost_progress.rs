//! Redis loses a checkpoint or a completed period. An instance that knows it puts it back, also after its term.

use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use harness::electors::{
    MS, builder, expect_listeners, follows, key_of, leads, long_lease, renews_now, side_by_side, store_at,
    term_of,
};
use harness::replicas::ok;
use harness::{CAP, Proxy, Reply, Server, eventually, wait_until};
use taskrunner::election::{Builder, Elector, Shards};

const TTL: Duration = Duration::from_secs(3);
/// A token of the year 2223.
const AHEAD: u64 = 8_000_000_000_000_000;
const TEN_YEARS: Duration = Duration::from_secs(3650 * 24 * 3600);

/// A server on which the groups have had a term, so that they get a leader at once. An ephemeral one accepts no offer.
fn known_server() -> Server {
    let server = Server::start();
    for group in ["relay", "report"] {
        server.command(&["HSET", &term_of(&key_of(group)), "token", "1"]);
    }
    server
}

fn flush(server: &mut Server) {
    ok(server, &["FLUSHALL"]);
}

fn field(server: &Server, elector: &Elector, name: &str) -> Reply {
    server.command(&["HGET", &term_of(elector.key()), name])
}

/// A stall can end a term, so this tries again in the next.
fn saves(elector: &Elector, value: &str) {
    eventually(CAP, || leads(elector).save_checkpoint(value));
}

#[track_caller]
fn first_read(elector: &Elector) -> Option<String> {
    let value = eventually(CAP, || leads(elector).checkpoint());
    value.map(|bytes| String::from_utf8(bytes).expect("text"))
}

#[test]
fn a_checkpoint_survives_an_outage_that_ends_the_term() {
    side_by_side([false, true], |has_snapshot| {
        let mut server = known_server();
        let former = builder(&server.plain_url(), "relay").ttl(TTL).wait(CAP).start().expect("good options");
        saves(&former, "old");
        if has_snapshot {
            ok(&server, &["SAVE"]);
        }
        saves(&former, "new");
        let standby = builder(&server.plain_url(), "relay").ttl(TTL).start().expect("good options");
        follows(&standby);

        server.kill();
        wait_until(|| !former.is_leader());
        server.restart();
        assert_eq!(first_read(&standby).as_deref(), Some("new"));
    });
}

#[test]
fn a_drained_instance_puts_its_checkpoint_back() {
    side_by_side([Server::restart, flush], |lose| {
        let mut server = known_server();
        let former = builder(&server.plain_url(), "relay").ttl(TTL).start().expect("good options");
        saves(&former, "17");
        former.set_candidate(false).expect("it releases");
        lose(&mut server);
        wait_until(|| field(&server, &former, "checkpoint") == Reply::Text("17".into()));
    });
}

#[test]
fn a_drained_instance_puts_the_checkpoint_of_its_shard_back() {
    let mut server = known_server();
    let (sender, read) = unbounded();
    let start = |url: &str| {
        let sender = sender.clone();
        let shards = Shards::builder(store_at(url), "feeds", ["one"]).ttl(TTL).lead(move |_, term| {
            let found = term.checkpoint()?;
            term.save_checkpoint("17")?;
            sender.send(found)?;
            Ok(term.sleep(CAP)?)
        });
        shards.start().expect("good options")
    };
    let former = start(&server.plain_url());
    assert_eq!(read.recv_timeout(CAP), Ok(None));
    former.set_candidate(false).expect("it releases");

    server.restart();
    let _next = start(&server.plain_url());
    assert_eq!(read.recv_timeout(CAP), Ok(Some(b"17".to_vec())));
}

#[test]
fn a_stop_after_a_flush_puts_the_checkpoint_back() {
    side_by_side([true, false], |is_candidate| {
        let mut server = known_server();
        let former = long_lease(&server.plain_url(), "relay").start().expect("good options");
        saves(&former, "17");
        former.set_candidate(is_candidate).expect("it releases");
        flush(&mut server);
        former.stop().expect("it releases");
        assert_eq!(field(&server, &former, "checkpoint"), Reply::Text("17".into()));
    });
}

#[test]
fn on_an_ephemeral_server_a_stop_does_not_undo_a_flush() {
    let mut server = Server::start();
    let former = long_lease(&server.url(), "relay").start().expect("good options");
    saves(&former, "17");
    flush(&mut server);
    former.stop().expect("it releases");
    assert_eq!(field(&server, &former, "checkpoint"), Reply::Nil);
}

#[test]
fn a_checkpoint_is_offered_only_until_another_term_begins() {
    let mut server = known_server();
    let former = builder(&server.plain_url(), "relay").wait(50 * MS).start().expect("good options");
    saves(&former, "17");
    former.set_candidate(false).expect("it releases");
    let next = long_lease(&server.plain_url(), "relay").start().expect("good options");
    assert_eq!(follows(&former), next.id());

    flush(&mut server);
    server.runs_scripts(3);
    assert_eq!(field(&server, &former, "checkpoint"), Reply::Nil);
}

#[test]
fn an_offer_replaces_no_checkpoint_of_a_term_that_it_has_missed() {
    let server = known_server();
    let link = Proxy::to(&server);
    let former = builder(&link.plain_url(), "relay").wait(50 * MS).start().expect("good options");
    saves(&former, "old");
    former.set_candidate(false).expect("it releases");
    link.hold();
    let next = long_lease(&server.plain_url(), "relay").start().expect("good options");
    saves(&next, "new");

    link.pass();
    follows(&former);
    assert_eq!(field(&server, &former, "checkpoint"), Reply::Text("new".into()));
}

#[test]
fn after_a_loss_an_offer_does_not_lower_that_of_a_later_leader() {
    let mut server = known_server();
    let link = Proxy::to(&server);
    let first = builder(&link.plain_url(), "relay").wait(50 * MS).start().expect("good options");
    saves(&first, "old");
    first.set_candidate(false).expect("it releases");
    link.hold();
    let second = long_lease(&server.plain_url(), "relay").start().expect("good options");
    saves(&second, "new");
    flush(&mut server);
    second.stop().expect("it releases");

    link.pass();
    server.runs_scripts(3);
    assert_eq!(field(&server, &first, "checkpoint"), Reply::Text("new".into()));
}

/// A server whose clock is behind gives its last token plus one. After a loss, that can be the same again, or less.
#[test]
fn an_offer_replaces_no_checkpoint_of_a_later_term_whose_token_has_not_grown() {
    side_by_side([AHEAD, AHEAD - 5], |token_after_loss| {
        let mut server = Server::start();
        let term = term_of(&key_of("relay"));
        server.command(&["HSET", &term, "token", &AHEAD.to_string()]);
        let link = Proxy::to(&server);
        let former = builder(&link.plain_url(), "relay").wait(50 * MS).start().expect("good options");
        saves(&former, "older");
        saves(&former, "old");
        former.set_candidate(false).expect("it releases");
        link.hold();
        flush(&mut server);
        server.command(&["HSET", &term, "token", &token_after_loss.to_string()]);
        let next = long_lease(&server.plain_url(), "relay").start().expect("good options");
        saves(&next, "new");
        next.stop().expect("it releases");
        // This is what any instance that has seen the former term records.
        server.command(&["HSET", &term, "lost_at", "1"]);

        link.pass();
        server.runs_scripts(3);
        assert_eq!(field(&server, &former, "checkpoint"), Reply::Text("new".into()));
    });
}

/// A standby that has seen the lost term can raise an old snapshot's token to that term's, before the offer arrives.
#[test]
fn an_offer_is_taken_by_an_old_record_that_has_skipped_to_its_token() {
    let server = known_server();
    let former = builder(&server.plain_url(), "relay").wait(50 * MS).start().expect("good options");
    saves(&former, "17");
    former.set_candidate(false).expect("it releases");
    let old_record = ["holder", "hold/earlier", "won_on", "elsewhere", "saved", "", "checkpoint", ""];
    server.command(&[&["HSET", &term_of(former.key())], &old_record[..]].concat());
    wait_until(|| field(&server, &former, "checkpoint") == Reply::Text("17".into()));
}

#[test]
fn a_checkpoint_that_was_forgotten_stays_forgotten() {
    let server = known_server();
    let former = builder(&server.plain_url(), "relay").wait(50 * MS).start().expect("good options");
    saves(&former, "17");
    former.set_candidate(false).expect("it releases");
    // What `forget` does to these fields.
    server.command(&["HDEL", &term_of(former.key()), "holder", "saved", "checkpoint"]);
    server.runs_scripts(3);
    assert_eq!(field(&server, &former, "checkpoint"), Reply::Nil);
}

fn every(builder: Builder) -> (Elector, Receiver<()>) {
    let (ran, runs) = unbounded();
    (builder.every(TEN_YEARS, move |_| Ok(ran.send(())?)).start().expect("good options"), runs)
}

/// Waits until the leader has read the record, and has found the period done or has begun a run.
fn wait_for_next_due(server: &Server, elector: &Elector) {
    leads(elector);
    wait_until(|| field(server, elector, "next_due") != Reply::Nil);
}

#[test]
fn a_completed_period_does_not_run_again_after_a_loss() {
    side_by_side([Server::restart, flush], |lose| {
        let mut server = known_server();
        let (former, _runs) = every(builder(&server.plain_url(), "report").ttl(TTL));
        wait_until(|| field(&server, &former, "run") != Reply::Nil);
        former.set_candidate(false).expect("it releases");

        lose(&mut server);
        let (next, runs) = every(builder(&server.plain_url(), "report").ttl(TTL));
        wait_for_next_due(&server, &next);
        next.stop().expect("it releases");
        assert!(runs.is_empty() && field(&server, &next, "runs") == Reply::Nil);
    });
}

#[test]
fn a_leader_that_has_only_read_of_a_completed_period_puts_it_back() {
    let mut server = known_server();
    let (former, _runs) = every(long_lease(&server.plain_url(), "report"));
    wait_until(|| field(&server, &former, "run") != Reply::Nil);
    former.stop().expect("it releases");
    expect_listeners(&mut server.admin(), former.key(), 0);
    server.command(&["HDEL", &term_of(former.key()), "next_due"]);
    let (next, runs) = every(long_lease(&server.plain_url(), "report"));
    wait_for_next_due(&server, &next);

    flush(&mut server);
    renews_now(&mut server.admin(), &next);
    wait_for_next_due(&server, &next);
    assert!(runs.is_empty() && field(&server, &next, "runs") == Reply::Nil);
}
