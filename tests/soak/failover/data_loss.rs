//! A server that loses its data, while the old leader still relies on its lease.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use harness::electors::{builder, expect_listeners, leads, term_field};
use harness::{Server, wait_until};

use super::*;

const TTL: Duration = Duration::from_millis(300);

/// So short that a follower makes an attempt before the leader's next renewal.
const WAIT: Duration = Duration::from_millis(20);

#[test]
fn a_restart_without_persistence_never_has_two_leaders() {
    lose("a restart without persistence", 100, Server::restart);
}

#[test]
fn flushall_never_has_two_leaders() {
    lose("FLUSHALL", 100, |server| _ = server.command(&["FLUSHALL"]));
}

/// An hour has 720 ttls of the default length. Every other eviction takes the record too.
#[test]
fn evictions_never_have_two_leaders() {
    lose("an eviction", 720, |server| {
        let was_volatile = server.command(&["INFO", "memory"]).text().contains("policy:volatile");
        let policy = if was_volatile { "allkeys-lru" } else { "volatile-lru" };
        for setting in [["maxmemory-policy", policy], ["maxmemory", "1"], ["maxmemory", "0"]] {
            server.command(&[&["CONFIG", "SET"][..], &setting].concat());
        }
    });
}

/// The worst case is a restart right after a win or a renewal. The time counts from the server's return, which is before
/// the leader reconnects.
#[test]
fn after_an_empty_restart_the_lease_is_back_within_a_tenth_of_the_ttl() {
    let ttl = Duration::from_secs(5);
    the_lease_is_back_within(ttl / 10, ttl, "an empty restart", Server::restart);
}

#[test]
fn after_flushall_the_lease_is_back_with_the_next_renewal() {
    let (ttl, jitter) = (Duration::from_secs(1), Duration::from_millis(5));
    the_lease_is_back_within(ttl / 2 + jitter, ttl, "FLUSHALL", |server| _ = server.command(&["FLUSHALL"]));
}

fn the_lease_is_back_within(bound: Duration, ttl: Duration, what: &str, lose: fn(&mut Server)) {
    /// Connecting and one round trip, on a busy machine.
    const ROUND_TRIP: Duration = Duration::from_millis(20);
    let (mut server, stalls, mut took_us) = (Server::start(), Stalls::watch(), Vec::new());
    let elector = builder(&server.plain_url(), "restart").ttl(ttl).start().expect("good options");
    let term = leads(&elector);
    for _ in 0..rounds(20, 3) {
        let token = term.token();
        expect_listeners(&mut server.admin(), elector.key(), 1);
        // The server counts a subscription before the leader gets the reply. So wait until the leader has received a
        // notification, which does not affect its term.
        let heard = elector.status().counters.notifications;
        server.command(&["PUBLISH", &format!("{}:wake", elector.key()), &(token + 1).to_string()]);
        wait_until(|| elector.status().counters.notifications > heard);
        lose(&mut server);
        let back_us = now_us();
        let mut admin = server.admin();
        wait_until(|| admin.command(&["EXISTS", elector.key()]).int() == 1);
        let ended_us = now_us();
        let took = stalls.time_without(back_us, ended_us);
        assert!(took <= bound + ROUND_TRIP, "the lease was gone for {took:?}");
        took_us.push(ended_us - back_us);
    }
    eprintln!("{what}, ttl {ttl:?}: the lease was back {}", figures(&took_us));
}

fn lose(what: &str, count: u32, lose: fn(&mut Server)) {
    without_and_with_strict(0, |strict| {
        let mut server = Server::start();
        let mut candidates = Candidates::new("data-loss", TTL, WAIT, strict);
        for name in ["one", "two", "three"] {
            candidates.add(name, &server.plain_url());
        }
        let (key, mut taken_us, mut kept) = (candidates.key(), Vec::new(), 0);
        for _ in 0..rounds(count, 2) {
            let old = candidates.leader();
            candidates.wait_for_some_moment();
            lose(&mut server);
            let lost_us = now_us();
            let mut admin = server.admin();
            wait_until(|| admin.command(&["EXISTS", &key]).int() == 1);
            taken_us.push(now_us() - lost_us);
            kept += u32::from(term_field(&mut admin, &key, "token") == old.token);
        }
        assert_eq!(candidates.judge(), 0, "two leaders");
        eprintln!(
            "{what}, ttl {TTL:?}, {}: a lease again {}; the leader kept its term {kept} times",
            candidates.kind(),
            figures(&taken_us),
        );
    });
}
