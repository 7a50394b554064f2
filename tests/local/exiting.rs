//! A callback may end the process, so the log gets the reason first.

use std::time::Duration;
use std::{process, thread};

use crossbeam_channel::{Receiver, unbounded};
use harness::electors::{LONG, follows, leads, steady};
use harness::fleet::{child_arguments, child_command, this_test};
use harness::{CAP, Process, in_own_process, slow_log};
use taskrunner::election::{Builder, Leadership, MemoryStore, Shards, WorkResult};

/// Lets a callback wait for a second, which outlasts the stalls of a busy machine.
const MARGIN: Duration = Duration::from_secs(10);
const ERROR: &str = "the disk is full";

fn builder(store: &MemoryStore) -> Builder {
    steady(store).ttl(LONG).wait(LONG).safety_margin(MARGIN)
}

fn fail(_: Leadership) -> WorkResult {
    Err(ERROR.into())
}

/// A stand-in for an exit, which sends what the log has at that moment.
fn exit() -> (impl Fn() + Clone + Send + Sync, Receiver<String>) {
    let (sender, logs) = unbounded();
    (move || _ = sender.send(slow_log::written()), logs)
}

#[track_caller]
fn assert_logged(logs: &Receiver<String>, reason: &str) {
    let log = logs.recv_timeout(CAP).expect("the callback is called");
    assert!(log.contains(reason), "{reason:?} is not in {log:?}");
}

#[test]
fn a_process_that_exits_in_on_demote_has_logged_the_error_of_its_job() {
    if child_arguments::<()>().is_some() {
        slow_log::install();
        let _elector = builder(&MemoryStore::new()).lead(fail).on_demote(|_| process::exit(3)).start();
        return thread::sleep(CAP);
    }
    let mut child = Process::capture(&mut child_command(&this_test(), ()));
    assert_eq!(child.exit_code(), 3);
    assert!(child.stderr().contains(ERROR), "{}", child.stderr());
}

#[test]
#[ignore = "slow"]
fn on_demote_follows_the_error_of_the_store() {
    in_own_process(|| {
        slow_log::install();
        let ((exit, logs), (store, switch)) = (exit(), MemoryStore::new().with_switch());
        // The first renewal comes after half of this ttl, and the margin is the largest that it allows.
        let builder = builder(&store).ttl(2 * MARGIN).jitter(Duration::ZERO).safety_margin(MARGIN / 2);
        let elector = builder.on_demote(move |_| exit()).start().expect("it starts");
        leads(&elector);
        switch.cut();
        assert_logged(&logs, "could not");
        switch.mend();
    });
}

#[test]
fn on_demote_follows_a_demotion_that_was_asked_for() {
    in_own_process(|| {
        slow_log::install();
        let (exit, logs) = exit();
        let elector = builder(&MemoryStore::new()).on_demote(move |_| exit()).start().expect("it starts");
        leads(&elector).step_down();
        assert_logged(&logs, "demoted, token");
    });
}

#[test]
fn on_demote_follows_the_rejection_by_a_fence() {
    in_own_process(|| {
        slow_log::install();
        let (exit, logs) = exit();
        let elector = builder(&MemoryStore::new()).on_demote(move |_| exit()).start().expect("it starts");
        let leadership = leads(&elector);
        leadership.check_token(leadership.token() + 1).expect_err("a later term has written");
        assert_logged(&logs, "was rejected");
    });
}

#[test]
fn a_rejection_by_a_fence_is_logged_when_it_returns_however_short_the_margin_is() {
    in_own_process(|| {
        slow_log::install();
        let elector = steady(&MemoryStore::new()).grace_period(Duration::ZERO).start().expect("it starts");
        let leadership = leads(&elector);
        leadership.check_token(leadership.token() + 1).expect_err("a later term has written");
        assert!(slow_log::written().contains("was rejected"), "{}", slow_log::written());
    });
}

#[test]
fn on_error_follows_its_error() {
    in_own_process(|| {
        slow_log::install();
        let (exit, logs) = exit();
        let builder = builder(&MemoryStore::new()).lead(fail);
        let _elector = builder.on_error(move |_| exit()).start().expect("it starts");
        assert_logged(&logs, ERROR);
    });
}

#[test]
fn on_promote_follows_the_warnings_before_it() {
    in_own_process(|| {
        slow_log::install();
        let (exit, logs) = exit();
        let store = MemoryStore::new();
        let leader = builder(&store).start().expect("it starts");
        let leadership = leads(&leader);
        let standby = builder(&store).on_promote(move |_| exit()).start().expect("it starts");
        follows(&standby);
        leadership.fail(ERROR);
        assert_logged(&logs, ERROR);
    });
}

#[test]
fn the_stop_of_a_service_follows_the_error_that_has_ended_its_term() {
    in_own_process(|| {
        slow_log::install();
        let ((exit, logs), (started, terms)) = (exit(), unbounded());
        let start = move |leadership: Leadership| started.send(leadership);
        let _elector = builder(&MemoryStore::new()).service(start, move |()| exit()).start();
        terms.recv_timeout(CAP).expect("the service starts").fail(ERROR);
        assert_logged(&logs, ERROR);
    });
}

#[test]
fn the_callbacks_of_shards_follow_the_error_of_their_job() {
    in_own_process(|| {
        slow_log::install();
        let ((demoted, demotion_logs), (failed, error_logs)) = (exit(), exit());
        let builder = Shards::builder(MemoryStore::new(), "feeds", ["only"]).ttl(LONG).safety_margin(MARGIN);
        let builder = builder.lead(|_, leadership| fail(leadership));
        let _shards = builder.on_demote(move |_, _| demoted()).on_error(move |_, _| failed()).start();
        assert_logged(&demotion_logs, ERROR);
        assert_logged(&error_logs, ERROR);
    });
}
