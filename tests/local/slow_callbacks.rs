//! No demotion waits for user code that has nothing to do with it.

use std::time::Duration;
use std::{fmt, thread};

use crossbeam_channel::{Sender, bounded, unbounded};
use harness::electors::{leads, steady};
use harness::warnings::warnings;
use harness::{CAP, Gate, in_own_process, wait_until};
use taskrunner::election::{MemoryStore, Shards};

#[test]
fn a_blocked_on_new_leader_delays_no_demotion_and_learns_the_last_leader() {
    let ((unblock, blocked), (demoted, demotions), (told, leaders)) =
        (bounded::<()>(0), unbounded(), unbounded());
    let elector = steady(&MemoryStore::new())
        .jitter(Duration::ZERO)
        .on_new_leader(move |leader| _ = (blocked.recv(), told.send(leader.token)))
        .on_demote(move |it| _ = demoted.send(it))
        .start()
        .expect("good options");
    for _ in 0..300 {
        leads(&elector);
        elector.step_down(Duration::ZERO).expect("released");
        demotions.recv_timeout(CAP).expect("on_demote is called");
    }
    let last = leads(&elector).token();
    drop(unblock);
    elector.stop().expect("a clean stop");
    assert!(leaders.len() < 300, "the backlog is bounded");
    assert_eq!(leaders.try_iter().last(), Some(Some(last)));
}

#[test]
fn a_blocked_on_error_delays_no_shards_demotion_and_its_losses_are_counted() {
    let ((unblock, blocked), (demoted, demotions), (told, errors)) =
        (bounded::<()>(0), unbounded(), unbounded());
    let shards = Shards::builder(MemoryStore::new(), "feeds", (0..300).map(|it| it.to_string()))
        .ttl(4 * CAP)
        .wait(4 * CAP)
        .wait_for_callbacks(true)
        .on_promote(|_, leadership| leadership.fail("as planned"))
        .on_demote(move |_, it| _ = demoted.send(it))
        .on_error(move |_, error| _ = (blocked.recv(), told.send(error)))
        .start()
        .expect("good options");
    wait_until(|| demotions.len() == 300);
    drop(unblock);
    shards.stop().expect("a clean stop");
    assert!(errors.len() < 300, "the backlog is bounded");
    assert!(shards.metrics().contains(&format!("to=\"on_error\"}} {}\n", 300 - errors.len())));
}

#[test]
fn a_shards_demotion_goes_ahead_of_waiting_promotions() {
    let (gate, (promoted, calls)) = (Gate::new(), unbounded());
    let (mut first, demoted) = (Some(gate.clone()), promoted.clone());
    let shards = Shards::builder(MemoryStore::new(), "feeds", ["a"])
        .ttl(4 * CAP)
        .wait(4 * CAP)
        .on_promote(move |shard, _| {
            _ = (first.take().map(|it| it.pass()), promoted.send(format!("+{shard}")));
        })
        .on_demote(move |shard, _| _ = demoted.send(format!("-{shard}")))
        .start()
        .expect("good options");
    gate.hold(|| {
        shards.add("b").expect("a good name");
        wait_until(|| shards.held().len() == 2);
        shards.held()["a"].step_down();
        // The answer shows that the demotion is queued.
        wait_until(|| shards.health().is_ok());
    });
    assert_eq!([(); 3].map(|()| calls.recv_timeout(CAP).expect("a call")), ["+a", "-a", "+b"]);
}

#[test]
fn an_on_promote_that_never_returns_keeps_its_term_and_is_logged_at_a_stop() {
    in_own_process(|| {
        let (logged, gate) = (warnings(), Gate::new());
        let (builder, passing) = (steady(&MemoryStore::new()).grace_period(Duration::ZERO), gate.clone());
        let elector = builder.on_promote(move |_| _ = passing.pass()).start().expect("good options");
        gate.hold(|| {
            assert!(elector.health().is_ok() && elector.is_leader());
            elector.stop().expect_err("the callback runs");
        });
        assert_eq!(logged.with("on_demote is called only after it").len(), 1);
    });
}

/// An error that reports on which threads its code runs.
#[derive(Debug)]
struct Traced(Sender<String>);

impl Traced {
    fn report(&self) {
        self.0.send(thread::current().name().unwrap_or_default().to_owned()).ok();
    }
}

impl fmt::Display for Traced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report();
        f.write_str("traced")
    }
}

impl std::error::Error for Traced {}

impl Drop for Traced {
    fn drop(&mut self) {
        self.report();
    }
}

#[test]
fn the_driver_neither_formats_nor_drops_a_jobs_error() {
    let (elector, (sender, threads)) =
        (steady(&MemoryStore::new()).start().expect("good options"), unbounded());
    let first = leads(&elector);
    first.fail(Traced(sender));
    drop(elector.on_error().recv_timeout(CAP));
    wait_until(|| !first.is_valid());
    // This replaces the last reference, in the status.
    leads(&elector).fail("another");
    let threads = Vec::from_iter(std::iter::from_fn(|| threads.recv_timeout(CAP).ok()));
    assert!(threads.len() == 2 && !threads.contains(&"tr-driver".to_owned()), "{threads:?}");
}

#[test]
#[ignore = "slow"]
fn shards_whose_callbacks_wait_for_each_other_are_told_to_use_a_service() {
    in_own_process(|| {
        let logged = warnings();
        let start = |on_demote: Box<dyn Fn() + Send>| {
            let (promoted, promotions) = unbounded();
            let shards = Shards::builder(MemoryStore::new(), "feeds", ["a", "b", "c"])
                .grace_period(Duration::from_millis(100))
                .on_promote(move |_, _| promoted.send(()).unwrap_or_default())
                .on_demote(move |_, _| on_demote())
                .start()
                .expect("good options");
            wait_until(|| promotions.len() == 3);
            shards
        };

        let (_unblock, blocked) = bounded::<()>(0);
        let stuck = start(Box::new(move || blocked.recv().unwrap_or_default()));
        stuck.stop().expect_err("a callback still runs");
        let [warning] = &logged.with("for 2 of the shards")[..] else { panic!("one warning at the stop") };
        assert!(warning.contains("use service()"), "{warning}");
    });
}
