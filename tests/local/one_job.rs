//! The plainest programs never run two jobs at once, and never leave the job undone. Each fault has the healthy program
//! that looks most like it beside it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{select, unbounded};
use harness::electors::{LONG, MS, SAFE_TTL, leads, side_by_side};
use harness::{CAP, Gate, wait_until};
use taskrunner::election::{
    Builder, Elector, ErrorKind, Instant, Leadership, MemoryStore, Reason, Role, Shards, inspect, resign,
};

/// The grace period is the default, one ttl.
fn job(store: &MemoryStore, ttl: Duration) -> Builder {
    Elector::builder(store.clone(), "job").ttl(ttl).wait(LONG)
}

/// A safety margin of 400 ms, and a grace period that no test uses up.
fn patient(store: &MemoryStore) -> Builder {
    job(store, 20_000 * MS).safety_margin(400 * MS)
}

fn start(builder: Builder) -> Elector {
    builder.start().expect("valid options")
}

fn holds_lease(elector: &Elector, store: &MemoryStore) -> bool {
    inspect(store, "job").expect("it answers").leader.is_some_and(|leader| leader.id == elector.id())
}

/// Checks that the elector, whose term has ended, still renews the lease after this time.
#[track_caller]
fn keeps_lease_for(time: Duration, elector: &Elector, store: &MemoryStore) {
    let until = Instant::now() + time;
    wait_until(|| elector.status().renewed_at > Some(until) || !holds_lease(elector, store));
    assert!(holds_lease(elector, store) && !elector.is_leader());
}

fn end_reason(elector: &Elector) -> Reason {
    elector.on_demote().recv_timeout(CAP).expect("the term ends").reason
}

#[test]
fn a_stop_hands_over_only_when_on_demote_has_stopped_the_job() {
    let (store, gate) = (MemoryStore::new(), Gate::new());
    let stopping = gate.clone();
    let one = start(patient(&store).on_demote(move |_| stopping.pass().expect("it may go on")));
    leads(&one);
    let two = start(patient(&store));

    thread::scope(|scope| {
        scope.spawn(|| one.stop().expect("a clean stop"));
        gate.hold(|| keeps_lease_for(Duration::ZERO, &one, &store));
    });
    leads(&two);
}

#[test]
fn a_shard_moves_only_when_on_demote_has_stopped_its_job() {
    let (store, gate) = (MemoryStore::new(), Gate::new());
    let (stopping, (promoted, terms)) = (gate.clone(), unbounded());
    let shards = Shards::builder(store, "job", ["a"])
        .ttl(20_000 * MS)
        .safety_margin(400 * MS)
        .on_promote(move |_, leadership| _ = promoted.send(leadership))
        .on_demote(move |_, _| stopping.pass().expect("it may go on"))
        .start()
        .expect("valid options");
    let term: Leadership = terms.recv_timeout(CAP).expect("it gets the shard");

    term.step_down();
    gate.hold(|| {
        // A renewal moves the lease's end, and a release clears it.
        let end = || Instant::now() + term.lease_remaining();
        let later = end() + 100 * MS;
        wait_until(|| end() > later);
        assert!(!term.lease_remaining().is_zero());
    });
    shards.stop().expect("a clean stop");
}

#[test]
fn callbacks_that_only_notify_delay_no_handover() {
    let (store, gate) = (MemoryStore::new(), Gate::new());
    let notifying = gate.clone();
    let builder = job(&store, LONG).wait_for_callbacks(false);
    let one = start(builder.on_demote(move |_| notifying.pass().expect("it may go on")));
    leads(&one);
    let two = start(job(&store, LONG));

    one.step_down(LONG).expect("the lease is released");
    gate.hold(|| drop(leads(&two)));
}

#[test]
fn a_stop_hands_over_only_when_the_reader_of_the_channels_has_stopped_the_job() {
    let (store, gate) = (MemoryStore::new(), Gate::new());
    let one = start(patient(&store));
    let (promotions, demotions) = (one.on_promote(), one.on_demote());
    let (started, has_started) = unbounded();

    thread::scope(|scope| {
        scope.spawn(|| {
            loop {
                select! {
                    recv(promotions) -> _ => started.send(()).expect("the test listens"),
                    recv(demotions) -> _ => return gate.pass().expect("it may go on"),
                }
            }
        });
        has_started.recv_timeout(CAP).expect("it leads");
        scope.spawn(|| one.stop().expect("a clean stop"));
        gate.hold(|| keeps_lease_for(Duration::ZERO, &one, &store));
    });
    assert!(!holds_lease(&one, &store));
}

#[test]
fn a_reader_that_calls_stop_itself_hands_over_without_its_demotion() {
    let store = MemoryStore::new();
    let one = start(job(&store, SAFE_TTL).grace_period(LONG));
    let demotions = one.on_demote();
    one.on_promote().recv_timeout(CAP).expect("it leads");

    one.stop().expect("a clean stop");
    assert_eq!(demotions.try_recv().expect("it is still there").reason, Reason::Stopped);
    assert!(!holds_lease(&one, &store));
}

/// A wait for the reader would outlast the test, since even the safety margin does.
#[test]
fn a_handover_waits_for_no_reader_whose_job_is_known_or_never_began() {
    let readers: [fn(&Elector); 2] =
        [|it| it.on_promote().recv_timeout(CAP).expect("it leads").spawn(|_| Ok(())), |it| drop(leads(it))];
    for read in readers {
        let store = MemoryStore::new();
        let one = start(job(&store, LONG).safety_margin(LONG / 5));
        let _demotions = one.on_demote();
        let term = leads(&one);
        read(&one);

        term.step_down();
        wait_until(|| !holds_lease(&one, &store));
    }
}

#[test]
fn a_handover_waits_for_no_reader_that_only_notifies() {
    let store = MemoryStore::new();
    let one = start(job(&store, LONG).wait_for_callbacks(false));
    let demotions = one.on_demote();
    one.on_promote().recv_timeout(CAP).expect("it leads").step_down();
    let _kept = demotions.recv_timeout(CAP).expect("a demotion");
    wait_until(|| !holds_lease(&one, &store));
}

#[test]
#[ignore = "slow"]
fn a_demotion_that_is_kept_holds_the_lease_only_for_the_grace_period_and_is_no_overrun() {
    let store = MemoryStore::new();
    let one = start(job(&store, SAFE_TTL));
    let demotions = one.on_demote();
    one.on_promote().recv_timeout(CAP).expect("it leads").step_down();
    let _kept = demotions.recv_timeout(CAP).expect("a demotion");

    wait_until(|| one.status().role == Role::Follower);
    assert!(!holds_lease(&one, &store) && one.on_error().is_empty());
    one.health().expect("nothing overruns");
}

/// A port from client-go, whose `on_promote` loops until `on_demote` clears a flag. The test clears it instead.
fn looping(builder: Builder) -> (Elector, Arc<AtomicBool>) {
    let is_running = Arc::new(AtomicBool::new(false));
    let (running, cleared) = (Arc::clone(&is_running), Arc::clone(&is_running));
    let builder = builder
        .on_promote(move |_| {
            running.store(true, Ordering::SeqCst);
            wait_until(|| !running.load(Ordering::SeqCst));
        })
        .on_demote(move |_| cleared.store(false, Ordering::SeqCst));
    let elector = start(builder);
    wait_until(|| is_running.load(Ordering::SeqCst));
    (elector, is_running)
}

#[test]
#[ignore = "slow"]
fn an_on_promote_that_loops_keeps_the_lease_after_a_step_down_and_says_why() {
    let store = MemoryStore::new();
    let (one, is_running) = looping(job(&store, SAFE_TTL));
    let two = start(job(&store, SAFE_TTL));

    leads(&one).step_down();
    keeps_lease_for(SAFE_TTL + SAFE_TTL / 4, &one, &store);
    let error = one.health().expect_err("the job overruns");
    assert_eq!(error.kind(), ErrorKind::Overrun);
    assert!(error.to_string().contains("on_promote has not returned"), "{error}");
    let waited = one.wait_for_leadership(MS).expect_err("it does not lead");
    assert_eq!(waited.kind(), ErrorKind::Timeout, "a slow callback ends no wait");

    is_running.store(false, Ordering::SeqCst);
    leads(&two);
    wait_until(|| one.health().is_ok());
}

#[test]
#[ignore = "slow"]
fn a_stop_that_gives_up_on_its_job_returns_in_time_to_exit() {
    let store = MemoryStore::new();
    let (one, is_running) = looping(job(&store, SAFE_TTL));

    assert_eq!(one.stop().expect_err("the job still runs").kind(), ErrorKind::Overrun);
    assert!(holds_lease(&one, &store));
    is_running.store(false, Ordering::SeqCst);
}

#[test]
#[ignore = "slow"]
fn a_job_that_does_not_stop_loses_the_lease_if_another_instance_must_take_over() {
    type Case = (fn(Builder) -> Builder, fn(&Elector, &MemoryStore));
    let cases: [Case; 4] = [
        (|it| it.grace_period(100 * MS), |it, _| leads(it).step_down()),
        (|it| it.heartbeat(SAFE_TTL), |it, _| leads(it).step_down()),
        (|it| it, |it, _| leads(it).fail("as planned")),
        (|it| it, |_, store| drop(resign(store, "job").expect("it answers"))),
    ];
    side_by_side(cases, |(configure, end)| {
        let store = MemoryStore::new();
        let (one, is_running) = looping(configure(job(&store, SAFE_TTL)));
        let two = start(job(&store, SAFE_TTL));

        end(&one, &store);
        leads(&two);
        is_running.store(false, Ordering::SeqCst);
    });
}

#[test]
#[ignore = "slow"]
fn a_heartbeat_limits_a_guard_that_never_gives_a_sign_of_life() {
    let store = MemoryStore::new();
    let one = start(job(&store, SAFE_TTL).heartbeat(100 * MS));
    let term = leads(&one);
    let _hanging = term.hold_release().expect("it leads");
    let two = start(job(&store, SAFE_TTL));

    term.step_down();
    leads(&two);
    let report = one.on_error().recv_timeout(CAP).expect("an overrun").to_string();
    assert!(report.contains("the job may run twice"), "{report}");
}

#[test]
fn a_heartbeat_notices_a_hang_before_the_first_sign_of_life() {
    side_by_side([true, false], |is_spawned| {
        let (store, gate) = (MemoryStore::new(), Gate::new());
        let hanging = gate.clone();
        let one = start(job(&store, LONG).heartbeat(20 * MS).on_promote(move |leadership| {
            let hanging = hanging.clone();
            if is_spawned {
                leadership.spawn(move |_| hanging.pass());
            } else {
                hanging.pass().expect("it may go on");
            }
        }));
        gate.hold(|| assert_eq!(end_reason(&one), Reason::Silent));
    });
}

fn panic_with(leadership: Leadership) -> thread::JoinHandle<()> {
    thread::spawn(move || assert!(!leadership.is_valid(), "as planned"))
}

#[test]
fn a_panic_on_a_thread_that_on_promote_gave_its_leadership_fails_the_term() {
    for is_cloned in [false, true] {
        let builder = job(&MemoryStore::new(), LONG).on_promote(move |leadership| {
            panic_with(if is_cloned { leadership.clone() } else { leadership });
        });
        let one = start(builder);
        assert_eq!(end_reason(&one), Reason::WorkFailed);
        assert_eq!(one.on_error().recv_timeout(CAP).expect("it is reported").kind(), ErrorKind::Panicked);
    }
}

#[test]
fn a_panic_on_a_thread_that_has_the_promotion_of_the_channel_fails_the_term() {
    let one = start(job(&MemoryStore::new(), LONG));
    panic_with(one.on_promote().recv_timeout(CAP).expect("it leads"));
    assert_eq!(end_reason(&one), Reason::WorkFailed);
}

#[test]
fn the_panic_of_a_requests_handler_ends_no_term() {
    let stored = Arc::new(Mutex::new(None));
    let shared = Arc::clone(&stored);
    let builder = job(&MemoryStore::new(), LONG);
    let one =
        start(builder.on_promote(move |leadership| *shared.lock().expect("no panic") = Some(leadership)));
    let of_callback = || stored.lock().expect("no panic").clone();
    wait_until(|| of_callback().is_some());

    let (cloned, clones) = unbounded();
    let of_job = Arc::clone(&stored);
    leads(&one).spawn(move |_| Ok(cloned.send(of_job.lock().expect("no panic").clone())?));

    for leadership in [one.leadership(), of_callback(), clones.recv_timeout(CAP).expect("a clone")] {
        panic_with(leadership.expect("it leads")).join().expect_err("it panics");
        assert!(one.is_leader());
    }
}
