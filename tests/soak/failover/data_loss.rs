//! A server that loses its data, while the old leader still relies on its lease.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use harness::electors::{builder, demotion, expect_listeners, leads, next};
use harness::{Server, wait_until};

use super::*;

const TTL: Duration = Duration::from_millis(300);

/// So short that a follower makes an attempt before the leader's next renewal.
const WAIT: Duration = Duration::from_millis(20);

#[test]
fn a_restart_without_persistence_never_has_two_leaders_under_strict() {
    lose("a restart without persistence", Server::restart);
}

#[test]
fn flushall_never_has_two_leaders_under_strict() {
    lose("FLUSHALL", |server| _ = server.command(&["FLUSHALL"]));
}

/// The worst case is a restart right after a win or a renewal. The time counts from the server's return, which is before
/// the leader reconnects.
#[test]
fn after_an_empty_restart_the_old_term_ends_within_a_tenth_of_the_ttl() {
    let ttl = Duration::from_secs(5);
    the_old_term_ends_within(ttl / 10, ttl, "an empty restart", Server::restart);
}

#[test]
fn after_flushall_the_old_term_ends_with_the_next_renewal() {
    let (ttl, jitter) = (Duration::from_secs(1), Duration::from_millis(5));
    the_old_term_ends_within(ttl / 2 + jitter, ttl, "FLUSHALL", |server| _ = server.command(&["FLUSHALL"]));
}

fn the_old_term_ends_within(bound: Duration, ttl: Duration, what: &str, lose: fn(&mut Server)) {
    /// Connecting and one round trip, on a busy machine.
    const ROUND_TRIP: Duration = Duration::from_millis(20);
    let (mut server, stalls, mut took_us) = (Server::start(), Stalls::watch(), Vec::new());
    let elector = builder(&server.url(), "restart").ttl(ttl).start().expect("good options");
    let events = elector.events();
    for _ in 0..rounds(20, 3) {
        let token = leads(&elector).token();
        expect_listeners(&mut server.admin(), elector.key(), 1);
        // The server counts a subscription before the leader gets the reply. So wait until the leader has received a
        // notification, which does not affect its term.
        let heard = elector.status().counters.notifications;
        server.command(&["PUBLISH", &format!("{}:wake", elector.key()), &(token + 1).to_string()]);
        wait_until(|| elector.status().counters.notifications > heard);
        lose(&mut server);
        let back_us = now_us();
        assert_eq!(next(&events, "demoted", demotion).0, token);
        let ended_us = now_us();
        let took = stalls.time_without(back_us, ended_us);
        assert!(took <= bound + ROUND_TRIP, "the term went on for {took:?}");
        took_us.push(ended_us - back_us);
    }
    eprintln!("{what}, ttl {ttl:?}: the old term ended {}", figures(&took_us));
}

fn lose(what: &str, lose: fn(&mut Server)) {
    without_and_with_strict(0, |strict| {
        let mut server = Server::start();
        let mut candidates = Candidates::new("data-loss", TTL, WAIT, strict);
        for name in ["one", "two", "three"] {
            candidates.add(name, &server.url());
        }
        let mut taken_us = Vec::new();
        for _ in 0..rounds(5, 2) {
            let old = candidates.leader();
            candidates.wait_for_some_moment();
            lose(&mut server);
            taken_us.push(candidates.take_over(old, now_us(), candidates.longest_takeover()));
        }
        let worst_us = candidates.judge();
        // The leader learns of the loss at its next renewal, half a ttl after the last one, or its deadline comes
        // first.
        assert!(worst_us <= us(TTL), "two leaders for {:.1} ms", ms(worst_us));
        eprintln!(
            "{what}, ttl {TTL:?}, {}: the next leader {}; two leaders for {:.1} ms at most",
            candidates.kind(),
            figures(&taken_us),
            ms(worst_us),
        );
    });
}
