//! A run that has been told that its term has ended is unfinished, whatever it returns. One that never asked succeeds.

use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Waker};

use taskrunner::election::Fence;

use super::*;

/// A connection that answers every command with `OK`.
struct Accepting;

impl redis::ConnectionLike for Accepting {
    fn req_packed_command(&mut self, _: &[u8]) -> redis::RedisResult<redis::Value> {
        Ok(redis::Value::Okay)
    }

    fn req_packed_commands(
        &mut self,
        _: &[u8],
        _: usize,
        count: usize,
    ) -> redis::RedisResult<Vec<redis::Value>> {
        Ok(vec![redis::Value::Okay; count])
    }

    fn get_db(&self) -> i64 {
        0
    }

    fn check_connection(&mut self) -> bool {
        true
    }

    fn is_open(&self) -> bool {
        true
    }
}

/// Something that a run does with its term, or with its elector.
type Step = fn(&Leadership, &Elector);

const NOTHING: Step = |_, _| {};

/// Deploys during a run that makes one step before its term ends and one after, and then returns `Ok`.
#[track_caller]
fn expect_after_deploy(before: Step, after: Step, outcomes: &[RunOutcome]) -> MemoryStore {
    let (store, gate) = (MemoryStore::new(), Gate::new());
    let (own, passing) = (Arc::<OnceLock<Weak<Elector>>>::default(), gate.clone());
    let of_job = Arc::clone(&own);
    let (old, _) = start(builder(&store), DECADE, move |leadership| {
        let elector = of_job.wait().upgrade().expect("the test has it");
        before(&leadership, &elector);
        passing.pass()?;
        after(&leadership, &elector);
        Ok(())
    });
    let old = Arc::new(old);
    own.set(Arc::downgrade(&old)).expect("set once");

    thread::scope(|scope| {
        gate.hold(|| {
            scope.spawn(|| old.stop().expect("a clean stop"));
            // Another thread's question tells the run nothing.
            wait_until(|| !old.is_leader());
        });
    });
    let (new, _) = start(builder(&store), DECADE, succeeds);
    leads(&new);
    expect_history(&store, outcomes);
    store
}

#[test]
fn a_run_that_was_told_of_the_end_of_its_term_is_repeated() {
    let cases: [(Step, Step); 11] = [
        (NOTHING, |term, _| assert!(!term.is_valid())),
        (NOTHING, |term, _| assert!(term.check().is_err())),
        (NOTHING, |term, _| assert!(term.sleep(LONG).is_err())),
        (NOTHING, |term, _| assert!(term.remaining().is_zero())),
        (NOTHING, |term, _| assert!(term.hold_release().is_err())),
        (NOTHING, |term, _| assert!(term.check_token(term.token() + 1).is_err())),
        (NOTHING, |term, _| assert!(term.interruptible(|| Ok::<(), ()>(()), || {}).is_err())),
        (NOTHING, |term, _| {
            assert!(pin!(term.ended()).poll(&mut Context::from_waker(Waker::noop())).is_ready());
        }),
        (NOTHING, |_, elector| assert!(!elector.is_leader())),
        (|term, _| _ = term.lost(), NOTHING),
        (|term, _| term.spawn(|term| Ok(_ = term.sleep(LONG))), NOTHING),
    ];
    side_by_side(cases, |(before, after)| _ = expect_after_deploy(before, after, &[Interrupted, Succeeded]));
}

#[test]
fn a_run_can_be_told_through_the_handle_of_an_earlier_run() {
    let (store, period, first) = (MemoryStore::new(), 50 * MS, OnceLock::new());
    let (old, runs) = start(builder(&store), period, move |leadership| {
        if first.set(leadership).is_err() {
            wait_until(|| first.get().is_some_and(|first| !first.is_valid()));
        }
        Ok(())
    });
    for _ in 0..2 {
        runs.recv_timeout(CAP).expect("a run");
    }
    old.stop().expect("a clean stop");
    expect_history(&store, &[Succeeded, Interrupted]);
}

#[test]
fn the_history_says_why_an_ok_was_no_success() {
    let store = expect_after_deploy(NOTHING, |term, _| _ = term.is_valid(), &[Interrupted, Succeeded]);
    let first = history(&store, "report").expect("it answers").runs.remove(1);
    assert!(first.detail.contains("returned Ok after it was asked to end"), "{}", first.detail);
}

#[test]
fn a_run_that_was_not_told_succeeds_during_a_deploy() {
    let cases: [(Step, Step); 7] = [
        (|term, _| term.check().expect("it leads"), NOTHING),
        (|term, _| term.sleep(MS).expect("it leads"), NOTHING),
        (|term, _| assert!(term.interruptible(|| Ok::<(), ()>(()), || {}).is_ok()), NOTHING),
        (NOTHING, |term, _| term.alive()),
        (NOTHING, |term, _| assert!(format!("{term:?}").contains("token"))),
        (NOTHING, |term, _| term.save_checkpoint("done").expect("the lease is held")),
        (NOTHING, |term, _| {
            let write = redis::pipe().set("total", 30).clone();
            Fence::by_lease(term).exec(&mut Accepting, &["total"], &write).expect("the lease is held");
        }),
    ];
    side_by_side(cases, |(before, after)| _ = expect_after_deploy(before, after, &[Succeeded]));
}

#[test]
fn a_run_that_has_the_channel_succeeds_within_its_term() {
    let store = MemoryStore::new();
    let _instance = start(builder(&store), DECADE, |term| Ok(_ = term.lost().try_recv()));
    expect_history(&store, &[Succeeded]);
}

#[test]
fn a_runs_own_step_down_cuts_only_its_other_threads_short() {
    let cases: [(fn(Leadership), RunOutcome); 3] = [
        (|term| term.step_down(), Succeeded),
        (|term| thread::scope(|scope| _ = scope.spawn(|| term.step_down())), Interrupted),
        (
            |term| {
                let lost = term.lost().clone();
                term.spawn(move |_| Ok(_ = lost.recv()));
                term.step_down();
            },
            Interrupted,
        ),
    ];
    side_by_side(cases, |(end, outcome)| {
        let store = MemoryStore::new();
        let _instance = start(builder(&store), DECADE, move |term| {
            term.lost().try_recv().ok();
            end(term);
            Ok(())
        });
        expect_history(&store, &[outcome]);
    });
}
