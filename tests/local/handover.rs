//! A release waits for `on_demote` throughout the grace period, and for guards.
//! `contract/clean_ups.rs` has the cases that electors and shards share.

use std::sync::{Arc, OnceLock, Weak};
use std::thread;

use crossbeam_channel::{Receiver, unbounded};
use harness::electors::{LONG, MS, SAFE_TTL, follows, leads, next, side_by_side};
use harness::{CAP, Gate, eventually, wait_until};
use taskrunner::election::{
    Builder, Elector, Error, ErrorKind, Event, MemoryStore, Reason, Role, Shards, inspect, resign,
};

type Ending = fn(&Elector) -> Result<(), Error>;

/// The calls that end a term and wait for its release.
const ENDINGS: [Ending; 3] = [Elector::stop, |it| it.step_down(LONG), |it| it.set_candidate(false)];

fn job(store: &MemoryStore) -> Builder {
    Elector::builder(store.clone(), "job").ttl(LONG).wait(LONG)
}

fn start(builder: Builder) -> Elector {
    builder.start().expect("valid options")
}

/// An elector whose release waits for `on_demote`, which waits for the gate.
fn gated(builder: Builder, gate: &Gate) -> Builder {
    let gate = gate.clone();
    builder.on_demote(move |_| gate.pass().expect("the test lets it go on"))
}

fn holder(store: &MemoryStore) -> Option<String> {
    inspect(store, "job").expect("it answers").leader.map(|leader| leader.id)
}

/// Checks that the elector's term has ended, and that it has renewed the lease instead of releasing it.
#[track_caller]
fn keeps_lease(elector: &Elector, store: &MemoryStore) {
    wait_until(|| elector.status().role == Role::Releasing);
    // Requests are answered in order, so this comes after a premature release.
    assert!(elector.current_leader().expect("it answers").remaining.is_some());
    assert_eq!(holder(store).as_deref(), Some(elector.id()));
    assert!(!elector.is_leader());
}

#[track_caller]
fn reported(events: &Receiver<Event>, kind: ErrorKind) -> String {
    next(events, "with the error", |event| match event {
        Event::Error(error) if error.kind() == kind => Some(error.to_string()),
        _ => None,
    })
}

#[test]
fn a_resignation_releases_the_lease_only_after_on_demote() {
    let (store, gate) = (MemoryStore::new(), Gate::new());
    let one = start(gated(job(&store).ttl(SAFE_TTL).grace_period(CAP), &gate));
    leads(&one);
    let two = start(job(&store));
    resign(&store, "job").expect("it answers");
    gate.hold(|| keeps_lease(&one, &store));
    leads(&two);
}

#[test]
fn a_stop_outlasts_its_call_limits_and_the_ttl_for_a_callback_or_a_guard() {
    side_by_side([true, false], |is_callback| {
        let (store, gate) = (MemoryStore::new(), Gate::new());
        let builder = job(&store).ttl(SAFE_TTL).grace_period(CAP);
        let one = start(if is_callback { gated(builder, &gate) } else { builder });
        let guard = (!is_callback).then(|| leads(&one).hold_release().expect("it leads"));
        leads(&one);
        let outlast = || {
            thread::sleep(SAFE_TTL + 700 * MS);
            keeps_lease(&one, &store);
        };
        thread::scope(|scope| {
            let stop = scope.spawn(|| one.stop());
            if is_callback {
                gate.hold(outlast);
            } else {
                outlast();
            }
            drop(guard);
            stop.join().expect("no panic").expect("a clean stop");
        });
        assert_eq!(holder(&store), None);
    });
}

#[test]
fn a_callback_that_ends_its_term_returns_and_the_release_follows_on_demote() {
    side_by_side(ENDINGS, |end| {
        let (store, gate, (sender, outcome)) = (MemoryStore::new(), Gate::new(), unbounded());
        let cell: Arc<OnceLock<Weak<Elector>>> = Arc::default();
        let own = Arc::clone(&cell);
        let one = Arc::new(start(gated(job(&store), &gate).on_promote(move |leadership| {
            let elector = own.wait().upgrade().expect("the test keeps it");
            sender.send((end(&elector).is_ok(), leadership.is_valid())).expect("the test listens");
        })));
        cell.set(Arc::downgrade(&one)).expect("set once");
        assert_eq!(outcome.recv_timeout(CAP), Ok((true, false)));
        gate.hold(|| keeps_lease(&one, &store));
        wait_until(|| holder(&store).is_none());
    });
}

#[test]
fn callbacks_that_have_missed_events_still_release_the_lease() {
    let (store, gate) = (MemoryStore::new(), Gate::new());
    let blocked = gate.clone();
    let one = start(job(&store).wait_for_callbacks(true).on_promote(move |_| _ = blocked.pass()));
    gate.hold(|| {
        // Every sixteenth subscription causes an event for all others. 300 events overflow a subscription, which holds 256.
        let unread = one.events();
        (0..16 * 300).for_each(|_| drop(one.events()));
        wait_until(|| unread.len() >= 256);
        leads(&one).step_down();
        keeps_lease(&one, &store);
    });
    one.set_candidate(false).expect("released");
    assert_eq!(holder(&store), None);
}

#[test]
fn a_callback_that_outlives_the_grace_period_is_reported_and_its_lease_is_not_released() {
    let (store, gate) = (MemoryStore::new(), Gate::new());
    let one = start(gated(job(&store).grace_period(10 * MS).wait(10 * MS), &gate));
    let (events, first) = (one.events(), leads(&one));
    first.step_down();
    gate.hold(|| {
        assert!(reported(&events, ErrorKind::Overrun).contains("on_demote has not returned"));
        assert_eq!(one.health().expect_err("it overruns").kind(), ErrorKind::Overrun);
        keeps_lease(&one, &store);
    });
    wait_until(|| one.leadership().is_some_and(|it| it.token() > first.token()));
    one.health().expect("the callback has returned");

    // The second term's `on_demote` overruns too, this time during a stop.
    thread::scope(|scope| {
        let stop = scope.spawn(|| one.stop());
        gate.hold(|| wait_until(|| one.status().role == Role::Stopped));
        assert_eq!(stop.join().expect("no panic").expect_err("it overran").kind(), ErrorKind::Overrun);
    });
    assert_eq!(holder(&store).as_deref(), Some(one.id()));
}

#[test]
#[ignore = "slow"]
fn a_promotion_that_waits_behind_a_slow_call_goes_with_its_term() {
    side_by_side([false, true], |is_outage| {
        let (store, switch) = MemoryStore::new().with_switch();
        let gate = Gate::new();
        let (sender, calls) = unbounded();
        let (blocked, demoted) = (gate.clone(), sender.clone());
        let shards = Shards::builder(store, "feeds", ["first"])
            .ttl(SAFE_TTL)
            .wait(LONG)
            .grace_period(2 * CAP)
            .wait_for_callbacks(true)
            .on_promote(move |shard, _| _ = (sender.send(shard.to_owned()), blocked.pass()))
            .on_demote(move |shard, _| _ = demoted.send(shard.to_owned()))
            .start()
            .expect("valid options");
        gate.hold(|| {
            shards.add("late").expect("a good name");
            let late = eventually(CAP, || shards.leadership("late").ok_or("not held"));
            // The call counts as slow after the safety margin.
            thread::sleep(SAFE_TTL / 10);
            if is_outage {
                switch.cut();
            } else {
                late.step_down();
            }
            wait_until(|| late.lease_remaining().is_zero());
            shards.health().expect("nothing waits for the call");
        });
        shards.stop().ok();
        assert_eq!(Vec::from_iter(calls), ["first"; 2]);
    });
}

#[test]
fn a_stop_right_after_the_start_does_not_start_the_shards_that_wait_behind_a_slow_call() {
    let gate = Gate::new();
    let (sender, promotions) = unbounded();
    let blocked = gate.clone();
    let shards = Shards::builder(MemoryStore::new(), "feeds", ["a", "b", "c"])
        .ttl(LONG)
        .safety_margin(LONG / 50)
        .wait_for_callbacks(true)
        .on_promote(move |_, _| {
            sender.send(()).expect("the test listens");
            blocked.pass().expect("the test lets it go on");
        })
        .start()
        .expect("valid options");
    thread::scope(|scope| {
        gate.hold(|| {
            wait_until(|| shards.held().len() == 3);
            scope.spawn(|| shards.stop().expect("a clean stop"));
            wait_until(|| shards.held().is_empty());
            // The call counts as slow after the safety margin.
            thread::sleep(LONG / 50);
        });
    });
    assert_eq!(promotions.len(), 1);
}

#[test]
fn a_release_waits_for_the_last_guard_and_for_leader_work() {
    side_by_side(ENDINGS.into_iter().flat_map(|end| [(end, true), (end, false)]), |(end, is_work_last)| {
        let (store, gate) = (MemoryStore::new(), Gate::new());
        let work = gate.clone();
        let one = start(job(&store).lead(move |_| work.pass()));
        let leadership = leads(&one);
        let [first, second] = [(); 2].map(|()| leadership.hold_release().expect("it leads"));
        let mut second = Some(second);
        thread::scope(|scope| {
            let ending = scope.spawn(|| end(&one));
            gate.hold(|| {
                keeps_lease(&one, &store);
                assert_eq!(
                    leadership.hold_release().expect_err("it has ended").kind(),
                    ErrorKind::NotLeading
                );
                drop((first, second.take_if(|_| is_work_last)));
                one.health().expect("it runs");
                keeps_lease(&one, &store);
            });
            if let Some(second) = second {
                thread::sleep(20 * MS);
                keeps_lease(&one, &store);
                drop(second);
            }
            ending.join().expect("no panic").expect("released");
        });
        assert_eq!(holder(&store), None);
    });
}

#[test]
fn a_guard_that_outlives_its_lease_fails_the_stop() {
    let store = MemoryStore::new();
    let one = start(job(&store).ttl(200 * MS).wait(20 * MS).grace_period(10 * MS));
    let (leadership, _guard) = eventually(CAP, || {
        let leadership = leads(&one);
        leadership.hold_release().map(|guard| (leadership, guard))
    });
    leadership.step_down();
    wait_until(|| holder(&store).is_none());
    assert_eq!(one.stop().expect_err("the guard exists").kind(), ErrorKind::Overrun);
}

#[test]
fn an_instance_does_not_name_itself_during_a_handover() {
    let store = MemoryStore::new();
    let one = start(job(&store).metadata("one:80"));
    let (events, leadership) = (one.events(), leads(&one));
    let guard = leadership.hold_release().expect("it leads");
    let two = start(job(&store));
    assert_eq!(follows(&two), one.id());
    leadership.step_down();
    next(&events, "with the demotion", |it| {
        matches!(it, Event::Demoted(it) if it.reason == Reason::SteppedDown).then_some(())
    });
    assert_eq!((one.status().leader, one.current_leader().expect("it answers").leader), (None, None));
    assert!(matches!(events.recv_timeout(CAP), Ok(Event::LeaderChanged(None))));
    drop(guard);
    leads(&two);
}

#[test]
fn an_instance_does_not_name_itself_during_an_outage() {
    let (store, switch) = MemoryStore::new().with_switch();
    let one = start(job(&store).ttl(400 * MS).wait(20 * MS));
    leads(&one);
    switch.cut();
    let status = eventually(CAP, || Some(one.status()).filter(|it| it.role != Role::Leader).ok_or(()));
    assert_eq!(status.leader, None);
}
