//! What follows when a job fails or hangs. `tests/server/election/failing_jobs.rs` has every way to start one and to fail.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::unbounded;
use harness::electors::{MS, demotion, leads, next, slow, steady};
use harness::warnings::warnings;
use harness::{CAP, in_own_process, wait_until};
use taskrunner::election::{Elector, Leadership, MemoryStore, Reason, Shards, TermEnd, history, inspect};

/// Waits until the elector has handled all earlier calls.
fn settle(elector: &Elector) {
    elector.current_leader().expect("the memory store answers");
}

#[test]
fn a_failure_ends_the_term_once_and_the_release_waits_for_the_clean_up() {
    let store = MemoryStore::new();
    let elector = steady(&store).start().expect("good options");
    let first = leads(&elector);
    let guard = first.hold_release().expect("it leads");
    first.fail(std::io::Error::other("first"));
    first.fail(anyhow::anyhow!("second"));
    settle(&elector);
    assert!(!first.is_valid());
    assert!(inspect(&store, elector.group()).expect("it answers").leader.is_some());
    drop(guard);

    let second = leads(&elector);
    first.fail("late");
    settle(&elector);
    assert!(second.is_valid());
    let errors = Vec::from_iter(elector.on_error().try_iter());
    assert_eq!(errors.len(), 1, "{errors:?}");
    assert!(std::error::Error::source(&errors[0]).is_some_and(|it| it.is::<std::io::Error>()));
    let history = history(&store, elector.group()).expect("it answers");
    assert_eq!(history.terms[1].end, Some(TermEnd::Released(Reason::WorkFailed)));
    assert_eq!(history.status.last_failure.expect("it is recorded").error, "the leader work failed: first");
}

#[test]
fn a_lone_instance_tries_again_after_each_pause_and_starts_no_work_after_a_panic() {
    let ((promoted, promotions), (worked, works), wait) = (unbounded(), unbounded(), 50 * MS);
    let builder = steady(&MemoryStore::new()).wait(wait).on_promote(move |_| {
        promoted.send(Instant::now()).ok();
        panic!("as planned");
    });
    let elector = builder.lead(move |_| Ok(worked.send(())?)).start().expect("good options");
    let times = [(); 3].map(|()| promotions.recv_timeout(CAP).expect("it tries again"));
    assert!(times.is_sorted_by(|earlier, later| *earlier + wait <= *later), "{times:?}");
    elector.stop().expect("a clean stop");
    assert!(works.is_empty());
}

#[test]
fn an_instance_whose_run_has_panicked_keeps_no_later_lease() {
    let elector = steady(&MemoryStore::new()).start().expect("good options");
    let events = elector.events();
    catch_unwind(AssertUnwindSafe(|| elector.run(|_| panic!("as planned")))).expect_err("it panics");
    for _ in 0..2 {
        assert_eq!(next(&events, "of a demotion", demotion).1, Reason::WorkFailed);
    }
}

#[test]
fn work_that_passes_on_the_end_of_another_term_has_failed() {
    let other = Leadership::for_test(1);
    other.fail("as planned");
    let elector = slow(&MemoryStore::new()).lead(move |_| Ok(other.check()?)).start().expect("good options");
    assert_eq!(elector.on_demote().recv_timeout(CAP).expect("a demotion").reason, Reason::WorkFailed);
}

#[test]
fn a_guard_that_is_taken_during_an_unrelated_panic_fails_nothing() {
    struct CleanUp(Leadership);
    impl Drop for CleanUp {
        fn drop(&mut self) {
            drop(self.0.hold_release());
        }
    }
    let leadership = Leadership::for_test(1);
    let clean_up = CleanUp(leadership.clone());
    let panics = thread::spawn(move || {
        let _clean_up = clean_up;
        panic!("as planned");
    });
    panics.join().expect_err("it panics");
    assert!(leadership.is_valid());
}

#[test]
fn a_heartbeat_without_any_call_of_alive_costs_no_term_and_warns_once() {
    in_own_process(|| {
        let (logged, store) = (warnings(), MemoryStore::new());
        let count = || logged.lock().expect("no panic").iter().filter(|it| it.contains("alive()")).count();
        let elector = steady(&store).heartbeat(10 * MS).start().expect("good options");
        let shards = Shards::builder(store, "feeds", ["a", "b"]).ttl(4 * CAP).heartbeat(10 * MS);
        let shards = shards.start().expect("good options");
        wait_until(|| count() >= 2 && shards.held().len() == 2);
        elector.step_down(Duration::ZERO).expect("released");
        let leadership = leads(&elector);
        leadership.sleep(MS).expect("it leads");
        thread::sleep(50 * MS);
        settle(&elector);
        assert!(leadership.is_valid() && shards.held().len() == 2);
        drop((elector, shards));
        assert_eq!(count(), 2, "once for each instance");
    });
}
