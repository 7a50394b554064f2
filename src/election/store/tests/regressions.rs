//! Bugs of other implementations that a test of the store alone can show.

use std::sync::Barrier;

use servers::rounds;

use super::*;

fn on_every_store(test: impl Fn(&TestStore<'_>)) {
    let memory = MemoryStore::with_manual_clock();
    test(&TestStore {
        open: &|| open(&memory),
        listen: &|| listen(&memory),
        elapse: &|time| memory.advance(time),
    });
    let server = Server::start();
    let redis = store(&server.url());
    let elapse = |time| thread::sleep(time + Duration::from_millis(5));
    test(&TestStore { open: &|| open(&redis), listen: &|| listen(&redis), elapse: &elapse });
}

/// Seen elsewhere: a former leader renewed, overwrote or deleted the lease of another instance.
#[test]
#[ignore = "needs a server"]
fn other_instances_and_earlier_terms_never_change_the_expiry_of_a_lease() {
    on_every_store(|store| {
        let group = group();
        let (mut a, mut b) = (store.instance(&group, "a"), store.instance(&group, "b"));
        let old = a.win();
        expect_answer(a.release(old), Answer::Released);
        let token = b.win();
        // If one of these operations had an effect, the lease would last longer, or end.
        a.ttl = TTL * 1000;
        for result in [a.acquire_above(0), a.renew(old), a.renew(token), a.release(old), a.release(token)] {
            assert_eq!(expect_held(result).holder.as_str(), "b");
        }
        // An earlier term of the holder itself.
        let newer = b.win();
        b.ttl = TTL * 1000;
        for result in [b.renew(token), b.release(token)] {
            assert_eq!(expect_held(result).token, Some(newer));
        }
        let lease = expect_held(a.look());
        assert_eq!((lease.holder.as_str(), lease.token), ("b", Some(newer)));
        assert!(lease.remaining.is_some_and(|left| !left.is_zero() && left <= TTL), "{lease:?}");
    });
}

/// Seen elsewhere: a renewal created a lease if there was none, so its holder never noticed the gap.
#[test]
#[ignore = "needs a server"]
fn a_renewal_after_the_lease_expired_creates_none() {
    on_every_store(|store| {
        for another in [false, true] {
            let group = group();
            let (mut a, mut b) = (store.instance(&group, "a"), store.instance(&group, "b"));
            let mut last = a.win();
            let token = last;
            a.ttl = Duration::from_millis(100);
            assert!(matches!(a.renew(token), Ok(Answer::Renewed { .. })));
            (store.elapse)(a.ttl);
            if another {
                last = b.win();
                expect_answer(b.release(last), Answer::Released);
            }
            expect_answer(a.renew(token), Answer::Vacant);
            expect_answer(b.look(), Answer::Vacant);
            assert!(a.win() > last);
        }
    });
}

/// Seen elsewhere: the holder was compared in one command and the lease deleted in another.
#[test]
#[ignore = "needs a server"]
fn a_release_never_deletes_a_lease_that_another_client_writes_at_the_same_time() {
    let server = Server::start();
    let (mut a, mut admin) = (instance(&server.url(), "a"), server.admin());
    let lease = a.group.lease().to_owned();
    // In each round, either of the two can come first.
    let barrier = Barrier::new(2);
    for _ in 0..rounds(1000, 100) {
        let token = a.win();
        let result = thread::scope(|scope| {
            scope.spawn(|| {
                barrier.wait();
                assert_eq!(admin.command(&["SET", &lease, "foreign"]).text(), "OK");
            });
            barrier.wait();
            a.release(token)
        });
        if !matches!(result, Ok(Answer::Released)) {
            assert_eq!(expect_held(result).holder.as_str(), "foreign");
        }
        assert_eq!(admin.command(&["GET", &lease]).text(), "foreign");
        admin.command(&["DEL", &lease]);
    }
}

/// Seen elsewhere: an expiry of zero or less deleted the lease, and a missing one kept everybody out for ever.
#[test]
#[ignore = "needs a server"]
fn every_lease_has_an_expiry_of_at_most_its_ttl_even_after_somebody_removed_it() {
    let server = Server::start();
    // The shortest ttl, one that is not a whole number of milliseconds, and the longest.
    for ttl in [Duration::from_millis(100), Duration::from_nanos(100_999_999), Duration::from_secs(86_400)] {
        let mut a = instance(&server.url(), "a");
        let end = |a: &TestInstance| {
            let left = server.command(&["PTTL", a.group.lease()]).int();
            // A short lease may have expired by now. It must never be without an expiry.
            assert!(
                left == -2 || (0..=ttl.as_millis() as i64).contains(&left),
                "{ttl:?}: {left} ms are left"
            );
        };
        a.ttl = ttl;
        let token = a.win();
        end(&a);
        a.renew(token).expect("an answer");
        end(&a);
    }
    let mut a = instance(&server.url(), "a");
    let token = a.win();
    for _ in 0..2 {
        assert_eq!(server.command(&["PERSIST", a.group.lease()]), Reply::Int(1));
        expect_answer(
            a.renew(token),
            Answer::Renewed { left: TTL, resign: false, proved_at: None, parked_at: None },
        );
        assert!((1..=30_000).contains(&server.command(&["PTTL", a.group.lease()]).int()));
    }
    // An instance that wins its own lease again also sets the expiry.
    server.command(&["PERSIST", a.group.lease()]);
    a.win();
    assert!((1..=30_000).contains(&server.command(&["PTTL", a.group.lease()]).int()));
}
