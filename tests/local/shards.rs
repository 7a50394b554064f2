//! Shards on the embedded store. Unless a test sets a ttl, no lease expires and no periodic heartbeat is due.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded, unbounded};
use harness::electors::MS;
use harness::procfs::{expect_no_threads_of_ours, our_threads};
use harness::warnings::warnings;
use harness::{CAP, Gate, eventually, in_own_process, wait_until};
use taskrunner::election::{
    ErrorKind, Leadership, MemoryStore, RenewErrorPolicy, Shards, ShardsBuilder, inspect_shards,
};

const HOUR: Duration = Duration::from_secs(3600);

fn feeds(store: &MemoryStore, count: usize) -> ShardsBuilder {
    Shards::builder(store.clone(), "feeds", (0..count).map(|it| it.to_string())).ttl(HOUR).wait(HOUR)
}

fn start(builder: ShardsBuilder) -> Shards {
    builder.start().expect("valid options")
}

#[track_caller]
fn holds(shards: &Shards, count: usize) {
    eventually(CAP, || Some(shards.held()).filter(|held| held.len() != count).map_or(Ok(()), Err));
}

#[track_caller]
fn reports(shards: &Shards, metric: &str, value: usize) {
    let line = format!("leader_election_{metric}{{name=\"feeds\"}} {value}\n");
    eventually(CAP, || Some(shards.metrics()).filter(|text| !text.contains(&line)).map_or(Ok(()), Err));
}

#[track_caller]
fn next<T>(events: &Receiver<T>) -> T {
    events.recv_timeout(CAP).expect("an event")
}

#[test]
fn instances_even_out_and_take_over_from_one_that_is_cut_off() {
    let store = MemoryStore::new();
    let (cuttable, switch) = store.with_switch();
    let all = [&cuttable, &store, &store].map(|store| start(feeds(store, 12).ttl(500 * MS).wait(100 * MS)));
    all.iter().for_each(|it| holds(it, 4));
    switch.cut();
    all.iter().zip([0, 6, 6]).for_each(|(it, count)| holds(it, count));
    all[0].health().expect("an outage is not a failure");
    switch.mend();
    all.iter().for_each(|it| holds(it, 4));
}

#[test]
fn a_drain_releases_each_shard_only_after_its_work_and_can_be_undone() {
    let store = MemoryStore::new();
    let (finish, finished) = bounded::<()>(0);
    let one = start(feeds(&store, 2).lead(move |shard, leadership| {
        leadership.lost().recv().ok();
        if shard == "0" {
            finished.recv_timeout(2 * CAP).ok();
        }
        Ok(())
    }));
    holds(&one, 2);

    let (before, two) = (one.held(), start(feeds(&store, 2)));
    std::thread::scope(|scope| {
        let drain = scope.spawn(|| one.set_candidate(false));
        eventually(CAP, || two.leadership("1").ok_or(()));
        let found = inspect_shards(&store, "feeds").expect("it answers");
        assert_eq!(found.shards[0].leader.as_ref().map(|it| &*it.id), Some(one.id()));
        assert!(one.held().is_empty() && !drain.is_finished());
        drop(finish);
        drain.join().expect("no panic").expect("drained");
    });
    holds(&two, 2);
    assert!(two.held().iter().all(|(name, term)| term.token() > before[name].token()));
    two.stop().expect("a clean stop");
    reports(&one, "shards_unheld", 2);
    one.set_candidate(true).expect("it runs");
    holds(&one, 2);
}

#[test]
fn a_shard_runs_only_where_its_name_is_known() {
    let store = MemoryStore::new();
    let (errors, reported) = unbounded();
    let one = start(feeds(&store, 0).on_error(move |_, error| _ = errors.send(error)));
    let two = start(feeds(&store, 0));
    let name = "grüße {a} b";
    for terms in 1..=3 {
        assert!(one.add(name).expect("valid") && !one.add(name).expect("valid"));
        holds(&one, 1);
        assert_eq!((one.names(), two.held().len()), (vec![name.to_owned()], 0));
        if terms == 3 {
            two.add(name).expect("valid");
        }
        assert!(one.remove(name).expect("it runs") && !one.remove(name).expect("it runs"));
        reports(&one, "shards_known", 0);
        reports(&one, "terms_total", terms);
    }
    holds(&two, 1);
    one.stop().expect("a clean stop");
    assert!(reported.is_empty(), "{:?}", reported.recv());
    assert_eq!(one.add(name).expect_err("stopped").kind(), ErrorKind::Stopped);
}

#[test]
fn with_one_shard_per_instance_the_others_stand_by() {
    let store = MemoryStore::new();
    let running = [(); 2].map(|()| start(feeds(&store, 2).max_per_instance(1)));
    for instance in &running {
        holds(instance, 1);
        instance.wait_until_ready(CAP).expect("it publishes its win");
    }

    let standby = start(feeds(&store, 2).max_per_instance(1));
    reports(&standby, "shard_members", 3);
    assert!(standby.held().is_empty());
    running[0].stop().expect("a clean stop");
    holds(&standby, 1);
    holds(&running[1], 1);
}

#[test]
fn failed_work_moves_only_its_shard_and_the_callbacks_name_it() {
    let store = MemoryStore::new();
    let (sender, calls) = unbounded();
    let ([promoted, worked, demoted], (failed, errors)) = ([(); 3].map(|()| sender.clone()), unbounded());
    let one = start(
        feeds(&store, 1)
            .on_promote(move |shard, _| _ = promoted.send(format!("promoted {shard}")))
            .on_demote(move |shard, it| _ = demoted.send(format!("demoted {shard} {:?}", it.reason)))
            .on_error(move |shard, error| _ = failed.send(format!("{:?} {shard:?}", error.kind())))
            .lead(move |shard, leadership| {
                worked.send(format!("work {shard}"))?;
                if shard == "1" { Err("as planned".into()) } else { harness::electors::idles(leadership) }
            }),
    );
    assert_eq!([(); 2].map(|()| next(&calls)), ["promoted 0", "work 0"]);
    one.add("1").expect("valid");
    assert_eq!([(); 3].map(|()| next(&calls)), ["promoted 1", "work 1", "demoted 1 WorkFailed"]);
    assert_eq!(next(&errors), "Failed Some(\"1\")");
    let two = start(feeds(&store, 2));
    eventually(CAP, || two.leadership("1").ok_or(()));
    one.stop().expect("a clean stop");
    assert_eq!(Vec::from_iter(calls.try_iter()), ["demoted 0 Stopped"]);
}

#[test]
fn a_blocked_callback_that_only_notifies_delays_nothing_and_catches_up_with_the_present_state() {
    let (unblock, blocked) = bounded::<()>(0);
    let [promotions, demotions] = [(); 2].map(|()| Arc::new(AtomicUsize::new(0)));
    let (promoted, demoted) = (Arc::clone(&promotions), Arc::clone(&demotions));
    let shards = start(
        feeds(&MemoryStore::new(), 300)
            .wait_for_callbacks(false)
            .on_promote(move |_, _| {
                blocked.recv_timeout(2 * CAP).ok();
                promoted.fetch_add(1, Ordering::SeqCst);
            })
            .on_demote(move |_, _| _ = demoted.fetch_add(1, Ordering::SeqCst)),
    );
    for _ in 0..3 {
        holds(&shards, 300);
        shards.set_candidate(false).expect("drained");
        shards.set_candidate(true).expect("it runs");
    }
    holds(&shards, 300);
    drop(unblock);
    let counts = || [&promotions, &demotions].map(|count| count.load(Ordering::SeqCst));
    eventually(CAP, || Some(counts()).filter(|[up, down]| *up != down + 300).map_or(Ok(()), Err));
    shards.stop().expect("a clean stop");
    let [up, down] = counts();
    assert!(up == down && up < 600, "{up} promotions, {down} demotions");
}

#[test]
fn a_callback_can_panic_or_stop_its_instance() {
    let cell: Arc<OnceLock<Weak<Shards>>> = Arc::default();
    let ((sender, outcome), own) = (unbounded(), Arc::clone(&cell));
    let builder =
        feeds(&MemoryStore::new(), 1).on_promote(|_, _| panic!("as planned")).on_error(move |_, error| {
            sender.send((error.kind(), own.wait().upgrade().map(|it| it.stop().is_ok()))).ok();
        });
    let shards = Arc::new(start(builder));
    cell.set(Arc::downgrade(&shards)).expect("set once");
    assert_eq!(next(&outcome), (ErrorKind::Panicked, Some(true)));
    assert!(shards.held().is_empty());
}

#[test]
fn work_that_never_returns_fails_the_drain_the_health_check_and_the_stop() {
    let (_finish, finished) = bounded::<()>(0);
    let builder = feeds(&MemoryStore::new(), 1).ttl(400 * MS).grace_period(10 * MS);
    let shards = start(builder.lead(move |_, _| Ok(finished.recv()?)));
    reports(&shards, "terms_total", 1);
    assert_eq!(shards.set_candidate(false).expect_err("the work runs").kind(), ErrorKind::Timeout);
    let error =
        eventually(CAP, || shards.health().err().filter(|it| it.kind() == ErrorKind::Overrun).ok_or(()));
    assert!(error.to_string().contains("shard \"0\""), "{error}");
    assert_eq!(shards.stop().expect_err("the work runs").kind(), ErrorKind::Overrun);
}

#[test]
#[cfg(target_os = "linux")]
fn only_leader_work_adds_threads_and_a_stop_ends_them_all() {
    in_own_process(|| {
        let builder = feeds(&MemoryStore::new(), 1000).on_demote(|_, _| {}).max_per_instance(3);
        let shards = start(builder.lead(|_, leadership| Ok(leadership.sleep(HOUR)?)));
        let expected = ["callbacks", "driver", "io", "lead", "lead", "lead", "releases", "shards"]
            .map(|it| format!("tr-{it}"));
        eventually(CAP, || Some(our_threads()).filter(|it| *it != expected).map_or(Ok(()), Err));
        shards.stop().expect("a clean stop");
        expect_no_threads_of_ours();
    });
}

#[test]
fn an_outage_is_logged_once_and_not_for_every_shard() {
    in_own_process(|| {
        let (logged, (store, switch)) = (warnings(), MemoryStore::new().with_switch());
        let shards = start(feeds(&store, 200).ttl(600 * MS).wait(100 * MS));
        holds(&shards, 200);
        switch.cut();
        holds(&shards, 0);
        drop(shards);
        let logged = logged.lock().expect("no panic");
        assert!((1..10).contains(&logged.len()), "{logged:#?}");
    });
}

#[test]
fn invalid_names_and_limits_are_refused() {
    let store = MemoryStore::new();
    let running = start(feeds(&store, 0));
    for name in ["", "a\nb", &"x".repeat(257)] {
        for error in [Shards::builder(store.clone(), "feeds", [name]).start().err(), running.add(name).err()]
        {
            assert!(error.expect("invalid").to_string().contains("1 to 256 bytes"));
        }
    }
    assert!(running.names().is_empty());
    let error = feeds(&store, 1).max_per_instance(0).start().expect_err("invalid");
    assert!(error.to_string().contains("at least 1"), "{error}");
}

#[test]
fn each_shard_is_released_as_soon_as_its_own_on_demote_has_returned() {
    let endings: [fn(&Shards) -> bool; 3] =
        [|it| it.stop().is_ok(), |it| it.set_candidate(false).is_ok(), |it| it.set_names([""; 0]).is_ok()];
    for end in endings {
        let (store, gate) = (MemoryStore::new(), Gate::new());
        let blocked = gate.clone();
        let one = start(feeds(&store, 2).wait_for_callbacks(true).on_demote(move |_, _| _ = blocked.pass()));
        holds(&one, 2);
        let two = start(feeds(&store, 2));
        let leases_of_one = || {
            let shards = inspect_shards(&store, "feeds").expect("it answers").shards;
            shards.iter().filter(|it| it.leader.as_ref().is_some_and(|it| it.id == one.id())).count()
        };
        std::thread::scope(|scope| {
            let ending = scope.spawn(|| end(&one));
            for moved in 0..2 {
                gate.hold(|| {
                    holds(&one, 0);
                    holds(&two, moved);
                    two.wait_until_ready(CAP).expect("ready");
                    assert_eq!(leases_of_one(), 2 - moved);
                });
            }
            assert!(ending.join().expect("no panic"));
        });
        holds(&two, 2);
    }
}

#[test]
fn guards_let_shards_clean_up_in_parallel_and_a_stop_waits_for_them() {
    let (store, (sender, guards)) = (MemoryStore::new(), unbounded());
    let one = start(
        feeds(&store, 2).on_promote(move |shard, it| _ = sender.send((shard.to_owned(), it.hold_release()))),
    );
    let [(first, first_guard), (second, second_guard)] = [(); 2].map(|()| next(&guards));
    let two = start(feeds(&store, 2));
    std::thread::scope(|scope| {
        let stop = scope.spawn(|| one.stop());
        drop(second_guard.expect("it led"));
        eventually(CAP, || two.leadership(&second).ok_or(()));
        assert!(two.leadership(&first).is_none() && one.holder(&first).is_none() && !stop.is_finished());
        drop(first_guard.expect("it led"));
        stop.join().expect("no panic").expect("a clean stop");
    });
    holds(&two, 2);
}

#[test]
fn behind_a_stuck_callback_only_the_shards_that_have_started_stay() {
    let (store, gate, (failed, errors)) = (MemoryStore::new(), Gate::new(), unbounded());
    let (blocked, (promoted, promotions)) = (gate.clone(), unbounded());
    let builder =
        feeds(&store, 1).grace_period(500 * MS).on_error(move |_, it| _ = failed.send(it.to_string()));
    let one = start(builder.on_promote(move |shard, _| {
        promoted.send(shard.to_owned()).ok();
        if shard == "1" {
            blocked.pass().ok();
        }
    }));
    assert_eq!(next(&promotions), "0");
    one.add("1").expect("valid");
    let two = start(feeds(&store, 0));
    gate.hold(|| {
        one.add("2").expect("valid");
        assert!(next(&errors).contains("the other shards start only then"));
        one.health().expect("a slow start is no overrun");
        one.remove("1").expect("it runs");
        assert!(next(&errors).contains("does not contend"));
        one.add("3").expect("valid");
        two.set_names(["0", "2", "3"]).expect("valid");
        holds(&two, 2);
        assert_eq!(Vec::from_iter(one.held().into_keys()), ["0"]);
    });
    one.stop().expect("a clean stop");
    assert_eq!(Vec::from_iter(promotions), ["1"], "no shard starts after it has moved");
}

#[test]
fn under_a_heartbeat_a_shard_that_cannot_start_behind_another_moves_on() {
    let store = MemoryStore::new();
    let builder = feeds(&store, 2).grace_period(500 * MS).heartbeat(50 * MS);
    let one = start(builder.on_promote(|_, leadership| _ = leadership.sleep(HOUR)));
    reports(&one, "terms_total", 2);
    holds(&start(feeds(&store, 2)), 1);
    holds(&one, 1);
}

#[test]
fn every_instance_knows_the_holder_of_every_shard_and_names_itself_only_while_it_leads() {
    let store = MemoryStore::new();
    let address = |shards: &Shards| shards.holder("0").map(|holder| (holder.id, holder.metadata));
    let gateway = start(feeds(&store, 0).candidate(false));
    assert_eq!(address(&gateway), None);
    let one = start(feeds(&store, 1).name("web 1").metadata("one:80 ü\nfailing"));
    one.wait_until_ready(CAP).expect("ready");
    let two = start(feeds(&store, 1));
    for shards in [&one, &two, &gateway] {
        shards.wait_until_ready(CAP).expect("ready");
        assert_eq!(address(shards), Some((one.id().to_owned(), Some("one:80 ü\nfailing".to_owned()))));
    }
    let leadership = one.leadership("0").expect("it leads");
    assert_eq!(one.holder("0").and_then(|it| it.token), Some(leadership.token()));
    let guard = leadership.hold_release().expect("it leads");
    leadership.step_down();
    holds(&one, 0);
    assert_eq!(address(&one), None);
    drop(guard);
    for shards in [&one, &two, &gateway] {
        wait_until(|| address(shards) == Some((two.id().to_owned(), None)));
    }
    one.stop().expect("a clean stop");
    assert_eq!(one.holder("0"), None);
    two.stop().expect("a clean stop");
    assert_eq!(two.holder("0"), None);
    wait_until(|| address(&gateway).is_none());
}

#[test]
fn replacing_the_names_keeps_the_common_shards_running_and_is_all_or_nothing() {
    let shards = start(feeds(&MemoryStore::new(), 600));
    shards.wait_until_ready(CAP).expect("ready");
    let before = shards.held();
    assert_eq!(before.len(), 600);
    shards.set_names(["1", "new", ""]).expect_err("invalid");
    assert_eq!(shards.names().len(), 600);
    shards.set_names(["new", "1", "1"]).expect("valid");
    shards.wait_until_ready(CAP).expect("ready");
    assert_eq!(Vec::from_iter(shards.held().into_keys()), ["1", "new"]);
    assert!(shards.names() == ["1", "new"] && before["1"].is_valid());
    let status = shards.status();
    assert_eq!((status.known, status.held, status.unheld, status.members), (2, 2, 0, 1));
    shards.stop().expect("a clean stop");
    assert_eq!(shards.set_names(["1"]).expect_err("stopped").kind(), ErrorKind::Stopped);
}

#[test]
fn waiting_for_an_unreachable_store_ends_with_the_cause_or_with_a_stop() {
    let (store, switch) = MemoryStore::new().with_switch();
    switch.cut();
    let shards = start(feeds(&store, 1).ttl(200 * MS));
    wait_until(|| shards.status().last_error.is_some());
    let (status, error) = (shards.status(), shards.wait_until_ready(MS).expect_err("it is cut off"));
    assert!(status.failing_since.is_some() && status.members == 0, "{status:?}");
    assert!(error.kind() == ErrorKind::Timeout && error.to_string().contains("membership"), "{error}");
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| shards.wait_until_ready(None));
        shards.stop().ok();
        assert_eq!(waiter.join().expect("no panic").expect_err("stopped").kind(), ErrorKind::Stopped);
    });
}

#[test]
fn shards_count_as_unheld_while_the_store_does_not_answer() {
    let (store, switch) = MemoryStore::new().with_switch();
    switch.cut();
    let shards = start(feeds(&store, 3).ttl(300 * MS).wait(100 * MS));
    for _ in 0..2 {
        reports(&shards, "shards_unheld", 3);
        assert_eq!(shards.status().unheld, 3);
        switch.mend();
        reports(&shards, "shards_unheld", 0);
        switch.cut();
    }
}

#[test]
fn a_shard_is_rebalanced_only_once_its_service_has_started() {
    const TTL: Duration = Duration::from_secs(2);
    let store = MemoryStore::new();
    let (finish, finished) = unbounded::<()>();
    let instance = || {
        let finished = finished.clone();
        let start = move |_: &str, leadership: Leadership| {
            leadership.check().map(|()| finished.recv_timeout(2 * CAP))
        };
        let builder = Shards::builder(store.clone(), "slow", ["a", "b", "c", "d"]).ttl(TTL);
        builder.renew_error(RenewErrorPolicy::Retry).service(start, drop).start().expect("valid options")
    };
    let first = instance();
    wait_until(|| first.held().len() == 4);
    first.wait_until_ready(CAP).expect("it publishes its wins");
    let terms = first.held();

    // The second is owed its share one ttl after it has joined.
    let second = instance();
    second.wait_until_ready(CAP).expect("it joins");
    std::thread::sleep(2 * TTL);
    assert!(terms.values().all(|term| term.is_valid()) && first.health().is_ok());

    drop(finish);
    wait_until(|| second.held().len() == 2);
}

#[test]
#[ignore = "slow"]
fn a_shard_whose_start_runs_the_jobs_loop_is_rebalanced() {
    let sleeps = |leadership: Leadership| leadership.sleep(HOUR);
    let polls = |leadership: Leadership| loop {
        leadership.check()?;
        std::thread::sleep(Duration::from_millis(10));
    };
    let checks_another_term_first = |leadership: Leadership| {
        let other = Leadership::for_test(1);
        other.check().and(other.check()).and(other.sleep(Duration::ZERO))?;
        leadership.sleep(HOUR)
    };
    for job in [sleeps, polls, checks_another_term_first] {
        let store = MemoryStore::new();
        let instance = || {
            let builder = Shards::builder(store.clone(), "loops", ["a", "b"]).ttl(Duration::from_secs(2));
            let builder = builder.renew_error(RenewErrorPolicy::Retry);
            builder.service(move |_, leadership| job(leadership), drop).start().expect("valid options")
        };
        let first = instance();
        wait_until(|| first.held().len() == 2);
        let second = instance();
        wait_until(|| second.held().len() == 1);
    }
}
