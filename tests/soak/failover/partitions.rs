//! A replica that is promoted while the master keeps running.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use harness::{Proxy, Replicas};

use super::*;

/// So long that only the planned faults end a term: the deadline is 675 ms after a renewal is due.
const TTL: Duration = Duration::from_millis(1_500);
const WAIT: Duration = Duration::from_millis(300);

/// How long to check that no other leader appears.
const QUIET: Duration = Duration::from_secs(2);

/// The master, a leader and a follower there, and one replica are cut off from the other replica, which is promoted.
#[test]
fn under_strict_the_smaller_side_of_a_partition_has_no_leader_and_the_other_one_goes_on() {
    without_and_with_strict(2, |strict| {
        let rig = Replicas::start(2);
        let mut candidates = Candidates::new("partition", TTL, WAIT, strict);
        candidates.add("old", &rig.master.url());
        let leader = candidates.leader();
        candidates.add("old too", &rig.master.url());
        candidates.add("new", &rig.replica(1).url());
        candidates.wait_for_some_moment();
        rig.cut(1);
        let mark = candidates.all[2].mark();
        rig.promote(1);
        if strict.is_some() {
            // Attempts there are refused again and again, because no replica acknowledges them.
            candidates.all[2].wait_for_after(
                mark,
                |line| line.is("error") && line.text("kind") == "transient",
                CAP,
            );
            thread::sleep(QUIET);
            assert_eq!(candidates.leader().token, leader.token);
            assert_eq!(promotions(&candidates.all).len(), 1);
        } else {
            next_leader(&candidates.all, leader.token);
            thread::sleep(QUIET);
        }
        // The replica returns to the master of the other side.
        rig.follow(1, &rig.master);
        rig.heal(1);
        if strict.is_some() {
            assert_eq!(candidates.leader().token, leader.token, "the other side is not affected");
        }
        check_and_report(&mut candidates, "a partition of some seconds");
    });
}

/// Both replicas leave the master, which keeps running with its leader.
#[test]
fn under_strict_a_leader_that_the_replicas_have_left_ends_before_the_next_one_leads() {
    without_and_with_strict(2, |strict| {
        let rig = Replicas::start(2);
        let mut candidates = Candidates::new("left", TTL, WAIT, strict);
        candidates.add("old", &rig.master.url());
        let leader = candidates.leader();
        candidates.add("old too", &rig.master.url());
        candidates.add("new", &rig.replica(0).url());
        candidates.wait_for_some_moment();
        rig.promote(0);
        rig.follow(1, rig.replica(0));
        let next = next_leader(&candidates.all, leader.token);
        assert_eq!(candidates.all[next.index].name(), "new");
        if strict.is_some() {
            let demoted = candidates.all[0].wait_event(0, "demoted", CAP);
            assert!(demoted.number("ended_us") < next.at_us, "{}", demoted.value);
            thread::sleep(QUIET);
            assert_eq!(promotions(&candidates.all).len(), 2, "the old master elects nobody");
        }
        check_and_report(&mut candidates, "replicas that turn to another master");
    });
}

/// A lease is released and won by another instance, but a replica that missed this is promoted. It still has the old
/// lease, so the instance that released it finds its own id there.
#[test]
fn under_strict_an_own_leftover_on_a_promoted_replica_is_no_second_leader() {
    const TTL: Duration = Duration::from_secs(3);
    // The leader that was cut off makes its next attempt after this time: after the other one has won the released
    // lease, and before the old lease on the replica ends.
    const WAIT: Duration = Duration::from_millis(800);

    without_and_with_strict(2, |strict| {
        let rig = Replicas::start(2);
        let proxy = Proxy::to(&rig.master);
        let mut candidates = Candidates::new("leftover", TTL, WAIT, strict);
        candidates.add("first", &proxy.url());
        let first = candidates.leader();
        candidates.add("second", &rig.master.url());
        wait_until_following(&candidates.all[1]);
        // Right after a renewal, so that the leader is cut off before the next one, and the replica still has the
        // lease long after the leader has noticed.
        let key = candidates.key();
        eventually(CAP, || match rig.replica(1).command(&["PTTL", &key]).int() {
            left if left > 2_700 => Ok(()),
            left => Err(left),
        });
        rig.cut(1);
        // The leader fails to renew, demotes itself, and releases the lease once the server can be reached.
        proxy.refuse(true);
        proxy.reset_all();
        candidates.all[0].wait_event(0, "demoted", CAP);
        // The replica is a master from here on, and still has the old lease.
        rig.promote(1);
        let leftover = rig.replica(1).command(&["GET", &key]);
        proxy.refuse(false);
        let second = next_leader(&candidates.all, first.token);
        assert_eq!(candidates.all[second.index].name(), "second");
        let mark = candidates.all[0].mark();
        proxy.retarget(rig.replica(1).address());
        proxy.reset_all();
        assert_eq!(leftover.text(), id_and_key(&candidates.all[0]).0);
        if strict.is_some() {
            // It finds its own lease there, but no replica acknowledges that it wins it.
            candidates.all[0].wait_for_after(
                mark,
                |line| line.is("error") && line.text("operation") == "acquire",
                CAP,
            );
            assert_eq!(candidates.leader().token, second.token);
            // With a replica, this master has the majority, and the second leader loses its lease.
            rig.follow(0, rig.replica(1));
        }
        let third = next_leader(&candidates.all, second.token);
        assert_eq!(candidates.all[third.index].name(), "first");
        check_and_report(&mut candidates, "an own leftover on a promoted replica");
    });
}

/// Checks the candidates, and prints the result. Without strict mode two must have led, which shows that there was a
/// danger.
fn check_and_report(candidates: &mut Candidates, what: &str) {
    // The checks need some more readings.
    thread::sleep(QUIET / 4);
    let worst_us = candidates.judge();
    eprintln!("{what}, {}: two leaders for {:.1} ms at most", candidates.kind(), ms(worst_us));
    assert_eq!(worst_us > 0, candidates.strict.is_none());
}
