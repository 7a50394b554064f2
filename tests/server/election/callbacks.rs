//! Events and callbacks while leases are lost.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{process, thread};

use crossbeam_channel::{Receiver, bounded, unbounded};
use harness::electors::{
    MS, SAFE_TTL, builder, expire, expiring, leads, long_lease, next, side_by_side, store_at, wait_for_errors,
};
use harness::leaks::{GROWTH_BOUND_KB, expect_growth_below};
use harness::procfs::memory_kb;
use harness::{CAP, Proxy, Server, eventually, in_own_process, rounds, unique_group, wait_until};
use taskrunner::election::{Builder, Elector, Event, Inspection, Reason, RenewErrorPolicy, inspect};

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn nobody_reads_any_channel_while_redis_is_down_and_nothing_grows_or_waits() {
    in_own_process(|| {
        let mut server = Server::start();

        let (ttl, margin) = (200 * MS, 10 * MS);
        let elector = expiring(&server.url(), &unique_group("unread"), ttl)
            .safety_margin(margin)
            // Frequent attempts, and therefore many errors.
            .wait(10 * MS)
            .start()
            .expect("good options");
        let leadership = elector.wait_for_leadership(CAP).expect("leads");
        let subscriptions: Vec<_> = (0..100).map(|_| elector.events()).collect();
        let channels = (elector.on_promote(), elector.on_demote(), elector.on_error());

        server.kill();
        // No renewal was sent after this moment, so nothing proves leadership after this deadline.
        let deadline = Instant::now() + ttl - margin;
        wait_until(|| {
            let (asked, leads) = (Instant::now(), elector.is_leader());
            assert!(!leads || asked < deadline, "it led after its deadline");
            !leads
        });
        assert!(leadership.lost().recv_timeout(CAP).is_err_and(|error| error.is_disconnected()));

        // First all buffers fill up; from then on nothing may grow.
        let lengths = || subscriptions.iter().map(Receiver::len).collect::<Vec<_>>();
        // In steps, since 256 attempts take long on a busy machine.
        (1..=16).for_each(|step| wait_for_errors(&elector, 16 * step));
        let full = eventually(CAP, || match lengths() {
            lengths if lengths.iter().all(|length| *length >= 256) => Ok(lengths),
            lengths => Err(lengths),
        });
        let (filled, errors) = (memory_kb(process::id()), rounds(1000, 20));
        wait_for_errors(&elector, elector.status().counters.errors + errors);
        let after = memory_kb(process::id());
        eprintln!("100 unread subscriptions through {errors} more errors: {filled} kB, then {after} kB");
        assert_eq!(lengths(), full, "a full subscription takes no more");
        assert!(channels.2.len() == 16 && channels.1.len() == 1 && channels.0.is_empty());
        // If each subscription kept each error, that would be some hundred kB a second.
        expect_growth_below("unread errors", after.saturating_sub(filled), GROWTH_BOUND_KB);

        elector.stop().expect("the lease has expired long ago");
        for subscription in subscriptions {
            assert!(
                matches!(subscription.iter().last(), Some(Event::Stopped)),
                "every subscription still ends with `Stopped`"
            );
        }
    });
}

fn recv(events: &Receiver<Event>) -> Event {
    events.recv_timeout(CAP).expect("an event comes")
}

#[test]
fn promotions_and_demotions_alternate_strictly_through_many_lost_leases() {
    const GROUPS: usize = 4;
    let server = Server::start();
    side_by_side(0..GROUPS, |_| {
        let elector =
            expiring(&server.url(), &unique_group("alternate"), 100 * MS).start().expect("good options");
        let (events, mut admin) = (elector.events(), server.admin());
        let (mut leading, mut last, mut lost) = (None, 0, 0);
        while lost < rounds(50, 5) {
            match recv(&events) {
                Event::Promoted(leadership) => {
                    let token = leadership.token();
                    assert_eq!(leading, None, "promoted to {token} while promoted");
                    assert!(token > last, "token {token} after {last}");
                    (leading, last) = (Some(token), token);
                    expire(&mut admin, elector.key());
                }
                Event::Demoted(demotion) => {
                    assert_eq!(
                        leading,
                        Some(demotion.token),
                        "demoted, but not from the term it was promoted to"
                    );
                    leading = None;
                    // A busy machine may be late with a renewal now and then.
                    lost += usize::from(demotion.reason == Reason::Lost);
                }
                Event::Missed { count } => panic!("{count} events were missed"),
                _ => {}
            }
        }
        elector.stop().expect("the server answers");
        // The events after the last loss.
        for event in events.iter() {
            match event {
                Event::Promoted(leadership) => assert_eq!(leading.replace(leadership.token()), None),
                Event::Demoted(demotion) => assert_eq!(leading.take(), Some(demotion.token)),
                _ => {}
            }
        }
        assert_eq!(leading, None, "stopped while promoted");
    });
}

#[test]
fn hooks_that_fell_far_behind_go_on_with_the_present_state() {
    let server = Server::start();
    let (unblock, blocked) = bounded::<()>(0);
    let (sender, received) = unbounded();
    let demoted = sender.clone();
    let elector = long_lease(&server.url(), &unique_group("behind"))
        .wait_for_callbacks(false)
        .jitter(Duration::ZERO)
        .on_promote(move |leadership| {
            sender.send(("promoted", leadership.token())).expect("the receiver exists");
            blocked.recv().ok();
        })
        .on_demote(move |demotion| demoted.send(("demoted", demotion.token)).expect("the receiver exists"))
        .start()
        .expect("good options");
    // Each term has two calls, and only 256 are kept.
    for _ in 0..200 {
        leads(&elector);
        elector.step_down(Duration::ZERO).expect("the server answers");
    }
    let last = leads(&elector).token();
    drop(unblock);
    let mut seen = Vec::new();
    while seen.last() != Some(&("promoted", last)) {
        seen.push(received.recv_timeout(CAP).expect("the current state"));
    }
    elector.stop().expect("the callbacks have returned");
    seen.extend(received.iter());
    assert_eq!(seen.last(), Some(&("demoted", last)));
    assert!(seen.len() < 400, "nothing was missed");
    // No term is reported twice, and none out of order. A missed event may have been a demotion.
    let is_in_turn = |one: &(&str, u64), next: &(&str, u64)| match next.0 {
        "promoted" => one.1 < next.1,
        _ => one.0 == "promoted" && one.1 <= next.1,
    };
    assert!(seen.is_sorted_by(is_in_turn), "{seen:?}");
}

/// What a test case needs to end a term.
struct Scene<'a> {
    elector: Elector,
    server: &'a Server,
    proxy: &'a Proxy,
}

impl Scene<'_> {
    fn command(&self, args: &[&str]) {
        self.server.command(args);
    }

    fn cut(&self) {
        self.proxy.refuse(true);
        self.proxy.reset_all();
    }

    /// Waits for the demotion to be counted, because the elector may already lead again.
    fn wait_for_demotion(&self) {
        eventually(CAP, || match self.elector.status().counters.demotions {
            0 => Err("no demotion"),
            _ => Ok(()),
        });
    }

    /// Waits until the elector was demoted, and stops it.
    fn keep(self) {
        self.wait_for_demotion();
        self.proxy.refuse(false);
        self.elector.stop().ok(); // The last release may have been refused.
    }
}

type Exit = (&'static str, Reason, fn(Builder) -> Builder, fn(Scene<'_>));

/// Seen in other libraries: some ways to lose leadership were never reported.
#[test]
fn every_way_out_of_a_term_is_told_once_and_says_why() {
    let as_it_is: fn(Builder) -> Builder = |builder| builder;
    let retries: fn(Builder) -> Builder =
        |builder| builder.renew_error(RenewErrorPolicy::Retry).ttl(600 * MS);
    let exits: &[Exit] = &[
        ("another's value", Reason::Lost, as_it_is, |scene| {
            scene.command(&["SET", scene.elector.key(), "foreign", "PX", "60000"]);
            scene.keep();
        }),
        (
            "expired early",
            Reason::Lost,
            |builder| builder.wait(CAP),
            |scene| {
                expire(&mut scene.server.admin(), scene.elector.key());
                scene.keep();
            },
        ),
        ("cut off", Reason::RenewError, as_it_is, |scene| {
            scene.cut();
            scene.keep();
        }),
        ("cut off, and it retries", Reason::Expired, retries, |scene| {
            scene.cut();
            scene.keep();
        }),
        ("a right is taken away", Reason::RenewError, as_it_is, |scene| {
            scene.command(&["ACL", "SETUSER", "default", "-pexpire"]);
            scene.keep();
        }),
        ("stepped down", Reason::SteppedDown, as_it_is, |scene| {
            scene.elector.step_down(CAP).expect("the server answers");
            scene.keep();
        }),
        ("stepped down by its leadership", Reason::SteppedDown, as_it_is, |scene| {
            leads(&scene.elector).step_down();
            scene.wait_for_demotion();
            scene.elector.step_down(CAP).expect("not at once again");
            scene.keep();
        }),
        (
            "its work fails",
            Reason::WorkFailed,
            |builder| builder.lead(|_| Err("as planned".into())).wait(CAP),
            |scene| scene.keep(),
        ),
        (
            "its work panics",
            Reason::WorkFailed,
            |builder| builder.lead(|_| std::panic::panic_any("as planned")).wait(CAP),
            |scene| scene.keep(),
        ),
        ("stopped", Reason::Stopped, as_it_is, |scene| scene.elector.stop().expect("released")),
        ("dropped", Reason::Stopped, as_it_is, |scene| drop(scene.elector)),
        ("dropped by a panic", Reason::WorkFailed, as_it_is, |scene| {
            let unwound = thread::spawn({
                let elector = scene.elector;
                move || {
                    let _elector = elector;
                    std::panic::panic_any("as planned");
                }
            });
            unwound.join().expect_err("a panic");
        }),
    ];
    thread::scope(|scope| {
        for &(what, reason, build, exit) in exits {
            scope.spawn(move || {
                let server = Server::start();
                let proxy = Proxy::to(&server);
                // The first term must not end before the test has subscribed.
                proxy.hold();
                let elector = build(builder(&proxy.url(), &unique_group("ways-out")).ttl(SAFE_TTL));
                let (sender, received) = bounded(100);
                let elector = elector.on_demote(move |demotion| sender.send(demotion).expect("room"));
                let elector = elector.start().expect("good options");
                let events = elector.events();
                proxy.pass();
                let token = next(&events, "promoted", |event| match event {
                    Event::Promoted(leadership) => Some(leadership.token()),
                    _ => None,
                });
                let channel = elector.on_demote();
                exit(Scene { elector, server: &server, proxy: &proxy });
                // All channels have ended with the elector. If its lease expired early, it may have led again
                // meanwhile.
                let (mut promoted, mut by_events) = (vec![token], Vec::new());
                for event in events.iter() {
                    match event {
                        Event::Promoted(leadership) => promoted.push(leadership.token()),
                        Event::Demoted(demotion) => by_events.push(demotion),
                        _ => continue,
                    }
                    let ahead = promoted.len().checked_sub(by_events.len());
                    assert!(ahead.is_some_and(|ahead| ahead <= 1), "{what}: they do not alternate");
                }
                assert_eq!((by_events[0].token, by_events[0].reason), (token, reason), "{what}");
                assert!(
                    by_events.iter().map(|demotion| demotion.token).eq(promoted),
                    "{what}: {by_events:?}"
                );
                assert_eq!(received.iter().collect::<Vec<_>>(), by_events, "{what}, by the callback");
                // The channel holds the newest demotion.
                assert_eq!(channel.iter().next().as_ref(), by_events.last(), "{what}, by the channel");
            });
        }
    });
}

struct OnDrop<F: Fn()>(F);

impl<F: Fn()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// The tokens of all terms that are reported until the elector stops.
fn tokens(events: &Receiver<Event>) -> Vec<u64> {
    let tokens = events.iter().filter_map(|event| match event {
        Event::Promoted(leadership) => Some(leadership.token()),
        Event::Missed { count } => panic!("{count} events were missed"),
        _ => None,
    });
    tokens.collect()
}

/// Seen in other libraries: while leaders changed, asking who leads returned an error, or data of two leaders.
#[test]
fn who_leads_is_a_whole_answer_while_leaders_change() {
    let enough = rounds(300, 30);
    let server = Server::start();
    let group = unique_group("changes");
    let start = || builder(&server.url(), &group).wait(CAP).start().expect("good options");
    let electors = [start(), start()];
    eventually(CAP, || electors.iter().find_map(Elector::leadership).ok_or("nobody leads"));
    let tokens_of = |elector: &Elector| {
        let events = elector.events();
        thread::spawn(move || tokens(&events))
    };
    let terms = electors.each_ref().map(tokens_of);
    let (is_over, store) = (AtomicBool::new(false), store_at(&server.url()));
    let answered = AtomicU64::new(0);
    let ask = |ask: &dyn Fn() -> Inspection| {
        let mut answers = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            if let Some(leader) = ask().leader {
                answers.push(leader);
                answered.fetch_add(1, Ordering::Relaxed);
            }
        }
        answers
    };
    let answers = thread::scope(|scope| {
        let by_elector = scope.spawn(|| ask(&|| electors[0].current_leader().expect("the server answers")));
        let by_store = scope.spawn(|| ask(&|| inspect(&store, &group).expect("the server answers")));
        // The two threads that ask must end even if this one panics.
        let _over = OnDrop(|| is_over.store(true, Ordering::Relaxed));
        let changes = || electors.iter().map(|elector| elector.status().counters.promotions).sum::<u64>();
        while changes() < enough || answered.load(Ordering::Relaxed) < enough {
            let leader = eventually(CAP, || electors.iter().find(|it| it.is_leader()).ok_or("nobody leads"));
            // The other elector is notified, and leads meanwhile.
            leader.step_down(2 * MS).unwrap_or_else(|error| panic!("{}", error.to_string()));
        }
        is_over.store(true, Ordering::Relaxed);
        let mut answers = by_elector.join().expect("no panic");
        answers.extend(by_store.join().expect("no panic"));
        answers
    });
    electors.iter().for_each(|elector| elector.stop().expect("released"));
    let terms = terms.map(|terms| terms.join().expect("no panic"));

    for leader in &answers {
        let which = electors.iter().position(|elector| elector.id() == leader.id).expect("one of the two");
        let token = leader.token.expect("both keep a term");
        // A lease that was won during a pause was released without a promotion, so its token belongs to neither.
        assert!(!terms[1 - which].contains(&token), "{leader:?}: the token of the other one's term");
    }
}
