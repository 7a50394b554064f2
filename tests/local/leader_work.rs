//! Leader work runs only while its instance leads, and never twice at once.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, panic_any};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, bounded};
use harness::electors::{MS, SAFE_TTL, demotion, follows, idles, leads, next, side_by_side, slow, steady};
use harness::{CAP, eventually};
use taskrunner::election::{
    Builder, Elector, ErrorKind, Leadership, MemoryStore, Reason, Role, WorkResult, once_per,
};

/// The token, beginning and end of each run of the leader work.
type WorkLog = Arc<Mutex<Vec<(u64, Instant, Instant)>>>;

/// Leader work that runs until its term ends, then takes some more time, and records when it began and ended.
fn slow_to_end(log: &WorkLog, takes: Duration) -> impl Fn(Leadership) -> WorkResult + use<> {
    let log = Arc::clone(log);
    move |leadership| {
        let began = Instant::now();
        leadership.lost().recv().expect_err("no message is ever sent");
        thread::sleep(takes);
        log.lock().expect("no panic").push((leadership.token(), began, Instant::now()));
        Ok(())
    }
}

#[test]
fn lead_work_ends_before_the_lease_is_released() {
    let store = MemoryStore::new();
    let log = Arc::default();
    let start = || slow(&store).lead(slow_to_end(&log, 50 * MS)).start().expect("good options");
    let mut leader = start();
    leads(&leader);
    for _ in 0..5 {
        let next = start();
        follows(&next);
        leader.stop().expect("the work returns in its grace period");
        leads(&next);
        leader = next;
    }
    leader.stop().expect("the work returns in its grace period");
    let mut terms = log.lock().expect("no panic").clone();
    terms.sort_by_key(|(token, ..)| *token);
    assert_eq!(terms.len(), 6, "{terms:?}");
    for pair in terms.windows(2) {
        assert!(pair[0].2 <= pair[1].1, "the work of two terms ran at once: {pair:?}");
    }
}

#[test]
fn leader_work_owns_its_state_and_keeps_it_through_a_panic() {
    let (report, reports) = bounded(2);
    // A `Cell` is not `Sync`, and `get_mut` needs an `FnMut`.
    let mut terms = Cell::new(0);
    let _elector = slow(&MemoryStore::new())
        .wait(10 * MS)
        .lead(move |_| {
            *terms.get_mut() += 1;
            report.send(terms.get())?;
            assert!(terms.get() > 1, "as planned");
            Ok(())
        })
        .start()
        .expect("good options");

    assert_eq!(reports.recv_timeout(CAP), Ok(1));
    assert_eq!(reports.recv_timeout(CAP), Ok(2));
}

#[test]
fn leader_work_that_fails_or_panics_steps_down_and_pauses() {
    for panics in [false, true] {
        let store = MemoryStore::new();
        let runs = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&runs);
        let elector = steady(&store)
            .wait(Duration::from_secs(60))
            .lead(move |_| {
                counted.fetch_add(1, Ordering::Relaxed);
                assert!(!panics, "as planned");
                Err("as planned".into())
            })
            .start()
            .expect("good options");
        let demotion = elector.on_demote().recv_timeout(CAP).expect("demoted");
        assert_eq!(demotion.reason, Reason::WorkFailed);
        let other = steady(&store).start().expect("good options");
        leads(&other);
        assert_eq!(runs.load(Ordering::Relaxed), 1, "it does not run again at once");
        let error = elector.on_error().recv_timeout(CAP).expect("it is reported");
        assert_eq!(error.kind(), if panics { ErrorKind::Panicked } else { ErrorKind::Failed });
        assert!(error.to_string().contains("as planned"), "{error}");
        elector.stop().expect("the memory store answers");
    }
}

/// A job for one term, such as a migration, would otherwise run on each instance in turn.
#[test]
fn run_steps_down_when_its_work_returns_and_calls_it_again_in_the_next_term() {
    let elector = steady(&MemoryStore::new()).start().expect("good options");
    let events = elector.events();
    let mut tokens = Vec::new();
    let ended = elector.run(|leadership| {
        tokens.push(leadership.token());
        if tokens.len() == 2 {
            elector.stop()?;
        }
        Ok(())
    });

    ended.expect("a clean stop");
    assert_eq!(next(&events, "of a demotion", demotion), (tokens[0], Reason::SteppedDown));
    assert!(tokens[1] > tokens[0] && elector.on_error().is_empty());
}

#[test]
fn lead_work_that_outlives_its_grace_is_told_and_keeps_its_instance_from_contending() {
    let store = MemoryStore::new();
    let (release, released): (_, Receiver<()>) = bounded(0);
    let elector = steady(&store)
        .ttl(SAFE_TTL)
        .wait(200 * MS)
        .grace_period(50 * MS)
        .lead(move |leadership| {
            released.recv().ok();
            idles(leadership)
        })
        .start()
        .expect("good options");
    let token = leads(&elector).token();
    elector.health().expect("the work may run");
    let error = elector.step_down(Duration::ZERO).expect_err("the work does not return");
    assert!(matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Overrun), "{error}");
    let reported = elector.on_error().recv_timeout(CAP).expect("the overrun is reported");
    assert_eq!(reported.kind(), ErrorKind::Overrun);
    assert_eq!(elector.status().overrun.map(|(token, _)| token), Some(token));
    assert_eq!(elector.status().role, Role::Releasing);
    assert_eq!(elector.health().expect_err("it cannot lead").kind(), ErrorKind::Overrun);
    let waiting = elector.wait_for_leadership(None).expect_err("it cannot lead");
    assert_eq!(waiting.kind(), ErrorKind::Overrun);
    // The lease is left to expire. Then another instance leads.
    let other = steady(&store).start().expect("good options");
    leads(&other);
    other.stop().expect("the memory store answers");
    assert_eq!(elector.status().counters.attempts, 1, "it does not contend while the work runs");
    drop(release);
    let next = eventually(CAP, || elector.wait_for_leadership(CAP).map_err(|error| error.kind()));
    assert!(next.token() > token);
    elector.stop().expect("the work returns at once now");
}

#[test]
fn run_works_on_the_callers_thread_in_each_term_until_the_elector_stops() {
    let elector = steady(&MemoryStore::new()).start().expect("good options");
    let caller = thread::current().id();
    let mut tokens = Vec::new();
    elector
        .run(|leadership| {
            assert_eq!(thread::current().id(), caller);
            assert!(leadership.is_valid());
            tokens.push(leadership.token());
            // Called from within the work, neither waits, because they would wait for the work itself.
            if tokens.len() < 3 {
                elector.step_down(Duration::ZERO).expect("asked");
            } else {
                elector.stop().expect("asked");
            }
            leadership.lost().recv().expect_err("no message is ever sent");
            Ok(())
        })
        .expect("it stopped");
    assert_eq!(tokens.len(), 3);
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    elector.stop().expect("stopped");
}

#[test]
fn run_goes_on_after_work_that_outlived_its_grace() {
    let elector = steady(&MemoryStore::new()).grace_period(20 * MS).start().expect("good options");
    let mut runs = 0;
    let ending = elector.run(|leadership| {
        runs += 1;
        if runs == 3 {
            return Ok(elector.stop()?);
        }
        leadership.step_down();
        leadership.lost().recv().expect_err("no message is ever sent");
        eventually(CAP, || elector.status().overrun.ok_or("within the grace period"));
        Ok(())
    });
    // On a busy machine, the run that calls stop() outlasts the 20 ms, too.
    if let Err(error) = ending {
        assert!(
            error.to_string().contains("was not released, because its leader work still runs"),
            "{error}"
        );
    }
    assert_eq!(runs, 3);
}

#[test]
fn only_one_lead_work_runs_at_a_time() {
    let elector = steady(&MemoryStore::new())
        .lead(|leadership| Ok(_ = leadership.lost().recv()))
        .start()
        .expect("good options");
    leads(&elector);
    let error = elector.run(|_| unreachable!("the other one runs")).expect_err("refused");
    assert_eq!(error.kind(), ErrorKind::Permanent);
    assert!(error.to_string().contains("beside lead()"), "{error}");
    assert!(elector.is_leader(), "and it changes nothing for the one that runs");
}

/// Seen in other libraries: the work failed, its lease was renewed for ever, and later elections in the process were
/// broken.
#[test]
fn after_work_that_panics_another_instance_leads_and_then_this_one_again() {
    let store = MemoryStore::new();
    let elector = steady(&store).start().expect("good options");
    let events = elector.events();
    let outcome = catch_unwind(AssertUnwindSafe(|| elector.run(|_| panic_any("as planned"))));
    assert_eq!(outcome.expect_err("it goes through").downcast_ref(), Some(&"as planned"));
    assert_eq!(next(&events, "of the demotion", demotion).1, Reason::WorkFailed);
    elector.set_candidate(false).expect("the memory store answers");
    let other = steady(&store).start().expect("good options");
    let first = leads(&other);
    elector.set_candidate(true).expect("it runs");
    other.stop().expect("the memory store answers");
    let mut token = 0;
    elector
        .run(|leadership| {
            token = leadership.token();
            Ok(elector.stop()?)
        })
        .expect("stopped");
    assert!(token > first.token());
}

/// Seen in other libraries: the lease was kept, and nobody noticed that the work had died long ago.
#[test]
fn a_follower_takes_over_from_an_instance_whose_work_has_died() {
    let store = MemoryStore::new();
    let start = |builder: Builder| builder.ttl(CAP * 4).wait(CAP * 4).start().expect("good options");
    let (sender, receiver) = bounded::<()>(0);
    let dying = start(Elector::builder(store.clone(), "dying").lead(move |_| {
        receiver.recv().expect("the sender exists");
        Ok(())
    }));
    leads(&dying);
    let other = start(Elector::builder(store, "dying"));
    follows(&other);
    // Without a sender the work panics.
    drop(sender);
    leads(&other);
    assert_eq!(
        dying.on_demote().recv_timeout(CAP).expect("a demotion is reported").reason,
        Reason::WorkFailed
    );
    assert!(
        dying.on_error().recv_timeout(CAP).expect("an error is reported").to_string().contains("panicked")
    );
}

#[test]
fn leader_work_begins_when_the_callback_for_promotions_has_returned() {
    let (log, logged) = bounded(8);
    let of_work = log.clone();
    let elector = steady(&MemoryStore::new())
        .on_promote(move |leadership| {
            thread::sleep(20 * MS);
            log.send(("callback", leadership.token())).expect("the test reads it");
        })
        .lead(move |leadership| {
            of_work.send(("work", leadership.token()))?;
            idles(leadership)
        })
        .start()
        .expect("good options");
    for _ in 0..4 {
        let events: Vec<_> = (0..2).map(|_| logged.recv_timeout(CAP).expect("both run")).collect();
        assert_eq!((events[0].0, events[1].0), ("callback", "work"));
        assert_eq!(events[0].1, events[1].1, "in one term");
        elector.step_down(Duration::ZERO).expect("the memory store answers");
    }
    elector.stop().expect("the memory store answers");
}

#[test]
fn periodic_work_that_fails_or_loses_its_leadership_is_done_by_the_next_that_asks() {
    const PERIOD: Duration = Duration::from_secs(3600);
    let store = MemoryStore::new();
    let failed = once_per(&store, "report", PERIOD, |_| Err("as planned".into())).expect_err("it fails");
    assert_eq!(failed.kind(), ErrorKind::Failed, "{failed}");

    let lost = once_per(&store, "report", PERIOD, |leadership| {
        leadership.step_down();
        Ok(leadership.sleep(CAP)?)
    });
    let lost = lost.expect_err("its term has ended");
    assert_eq!(lost.kind(), ErrorKind::NotLeading, "{lost}");

    let done_by = || once_per(&store, "report", PERIOD, |_| Ok(())).expect("the memory store answers");
    assert_eq!(done_by(), None, "this call does it");
    assert!(done_by().is_some(), "and this one skips it");
}

#[test]
fn work_that_sleeps_or_waits_for_a_callback_does_not_hang() {
    const HEARTBEAT: Duration = Duration::from_secs(2);
    /// Each case lasts at least this long.
    const LONGER: Duration = Duration::from_millis(2100);
    side_by_side(["callback", "sleep"], |case| {
        let time = move |of: &str| if case == of { LONGER } else { Duration::ZERO };
        let (done, finished) = bounded(1);
        let elector = steady(&MemoryStore::new())
            .heartbeat(HEARTBEAT)
            .on_promote(move |leadership| _ = leadership.sleep(time("callback")))
            .lead(move |leadership| {
                leadership.sleep(time("sleep"))?;
                done.send(())?;
                Ok(leadership.sleep(CAP)?)
            })
            .start()
            .expect("good options");
        finished.recv_timeout(CAP).expect("the work has slept");
        // By this answer the elector has seen the time.
        elector.current_leader().expect("the memory store answers");
        let counters = elector.status().counters;
        assert_eq!((counters.promotions, counters.demotions), (1, 0), "{case}");
    });
}

#[test]
fn work_that_gives_no_sign_of_life_loses_its_lease() {
    let store = MemoryStore::new();
    let elector = slow(&store).heartbeat(50 * MS).start().expect("good options");
    let events = elector.events();
    thread::scope(|scope| {
        scope.spawn(|| elector.run(|leadership| Ok(_ = leadership.lost().recv())));
        assert_eq!(next(&events, "of the demotion", demotion).1, Reason::Silent);
        // The work has returned, so the lease is free at once.
        leads(&slow(&store).start().expect("good options"));
        elector.stop().expect("the memory store answers");
    });
}

#[test]
fn work_that_hangs_after_a_slow_callback_is_noticed_before_the_next_renewal() {
    let elector = Elector::builder(MemoryStore::new(), "group")
        .ttl(10 * CAP)
        .heartbeat(50 * MS)
        .on_promote(|_| thread::sleep(200 * MS))
        .lead(|leadership| Ok(_ = leadership.lost().recv()))
        .start()
        .expect("good options");
    eventually(CAP, || (elector.status().counters.demotions > 0).then_some(()).ok_or("it still leads"));
}

#[test]
fn the_end_of_its_own_term_is_no_failure_however_the_work_wraps_it() {
    use anyhow::Context;
    type Work = fn(&Leadership) -> anyhow::Result<()>;
    let cases: [(Work, u64); 5] = [
        (|term| Ok(term.check()?), 0),
        (|term| term.check().context("page 3").context("the report"), 0),
        (|term| Ok(term.check().map_err(std::io::Error::other)?), 0),
        (|_| anyhow::bail!("the disk is full"), 1),
        (
            |_| {
                let other = Leadership::for_test(1);
                other.step_down();
                Ok(other.check()?)
            },
            1,
        ),
    ];
    for (case, (work, errors)) in cases.into_iter().enumerate() {
        let builder = slow(&MemoryStore::new()).lead(move |leadership| {
            leadership.lost().recv().expect_err("no message is ever sent");
            Ok(work(&leadership)?)
        });
        let elector = builder.start().expect("good options");
        leads(&elector);
        elector.stop().expect("released");
        assert_eq!(elector.status().counters.errors, errors, "case {case}");
    }
}

#[test]
fn a_leadership_for_tests_lasts_until_it_steps_down_and_then_wakes_its_work() {
    let leadership = Leadership::for_test(7);
    assert_eq!(leadership.token(), 7);
    leadership.sleep(MS).expect("it lasts");
    thread::scope(|scope| {
        let work = scope.spawn(|| leadership.sleep(CAP));
        leadership.step_down();
        assert!(!leadership.is_valid());
        assert!(leadership.lost().try_recv().is_err_and(|error| error.is_disconnected()));
        assert_eq!(work.join().expect("no panic").expect_err("ended").kind(), ErrorKind::NotLeading);
    });
}
