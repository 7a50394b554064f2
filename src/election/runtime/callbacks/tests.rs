//! The callbacks' queues without threads. The test plays the driver, and then makes the calls itself.

use crossbeam_channel::unbounded;

use super::queue::{BACKLOG, DemoteOutcome};
use super::*;
use crate::base::Instant;
use crate::base::log::logged_by;
use crate::election::runtime::fixture::{ElectionFixture, SECOND, leader, timing};

impl CallbackRules {
    /// For a program with an `on_promote`, and a grace period of one second.
    pub(crate) fn for_test(is_awaited: bool) -> Self {
        Self { is_awaited, has_on_promote: true, timing: Timing { grace_period: SECOND, ..timing() } }
    }
}

fn queue() -> CallQueue {
    CallQueue::new(CallbackRules::for_test(true))
}

fn promote(queue: &CallQueue, election: &ElectionFixture, token: u64) -> TermCall {
    queue.promote(&election.handle, &election.begin_term(token))
}

fn demote(queue: &CallQueue, election: &ElectionFixture, term: &TermCall) -> DemoteOutcome {
    let (demotion, clean_up) = election.end_term(term.leadership.token());
    queue.demote(term, demotion, clean_up)
}

/// Begins the next call, which never returns.
fn begin_call(queue: &CallQueue) {
    queue.pop().expect("a call is queued");
}

#[test]
fn a_term_whose_lease_is_gone_gets_neither_callback() {
    for (has_lease, expected) in [(true, &["on_promote", "on_demote"][..]), (false, &[])] {
        let election = ElectionFixture::elector();
        let queue = queue();
        demote(&queue, &election, &promote(&queue, &election, 1));
        if !has_lease {
            election.handle.shared.set_lease_until(None);
        }
        queue.close();

        let (promoted, calls) = unbounded();
        let demoted = promoted.clone();
        let callbacks = Callbacks {
            on_promote: Some(Box::new(move |_, _| _ = promoted.send("on_promote"))),
            on_demote: Some(Box::new(move |_, _| _ = demoted.send("on_demote"))),
            only_notify: false,
        };
        callbacks.run(&queue);
        assert_eq!(Vec::from_iter(calls), expected);
    }
}

#[test]
fn without_on_demote_a_release_has_nothing_to_wait_for_once_on_promote_has_returned() {
    let election = ElectionFixture::elector();
    let queue = queue();
    promote(&queue, &election, 1);
    queue.close();

    Callbacks { on_promote: Some(Box::new(|_, _| {})), ..Callbacks::default() }.run(&queue);
    assert!(!election.handle.shared.has_guard(Hold::Callbacks));
}

#[test]
fn leaders_do_not_pile_up_behind_a_callback_and_the_last_one_gets_through() {
    let election = ElectionFixture::elector();
    let queue = queue();
    for token in 1..=1000 {
        queue.new_leader(&election.handle, leader(token));
    }
    queue.close();

    let calls = Vec::from_iter(std::iter::from_fn(|| queue.pop()));
    assert!(calls.len() <= BACKLOG + 1, "{} calls have waited", calls.len());
    assert!(matches!(calls.last(), Some(Call::NewLeader(_, last)) if *last == leader(1000)));
}

#[test]
fn the_queue_is_stuck_while_its_running_call_overruns() {
    let (shard, queue) = (ElectionFixture::shard(0), queue());
    let term = promote(&queue, &shard, 1);
    let _running = queue.pop();
    demote(&queue, &shard, &term);
    assert!(!queue.check_progress().is_stuck);

    shard.handle.shared.update_status(|status| status.overrun = Some((1, Instant::now())));
    assert!(queue.check_progress().is_stuck);
    queue.check_health().expect_err("the call overruns");

    queue.call_returned();
    assert!(!queue.check_progress().is_stuck);
}

#[test]
fn a_call_that_holds_up_another_shards_start_is_reported_once_a_minute() {
    let (shards, queue) = ([0, 1].map(ElectionFixture::shard), queue());
    promote(&queue, &shards[0], 1);
    begin_call(&queue);
    promote(&queue, &shards[1], 1);

    let is_reported = [1, 5, 5, 60].map(|seconds| {
        queue.backdate(seconds * SECOND);
        queue.check_progress().report.is_some()
    });
    assert_eq!(is_reported, [false, true, false, true]);
}

#[test]
fn a_slow_call_that_nothing_else_reports_is_logged_once() {
    for is_awaited in [true, false] {
        let (election, queue) =
            (ElectionFixture::elector(), CallQueue::new(CallbackRules::for_test(is_awaited)));
        promote(&queue, &election, 1);
        begin_call(&queue);

        let warnings = [1, 5, 60].map(|seconds| {
            queue.backdate(seconds * SECOND);
            logged_by(|| _ = queue.check_progress()).len()
        });
        assert_eq!(warnings, [0, 1, 0]);
    }
}

#[test]
fn awaited_callbacks_get_a_moment_even_without_a_grace_period() {
    let timing = Timing { grace_period: Duration::ZERO, ..timing() };
    for only_notify in [true, false] {
        let callbacks = Callbacks { on_demote: Some(Box::new(|_, _| {})), only_notify, on_promote: None };
        assert_eq!(callbacks.allow_for(timing).grace_period.is_zero(), only_notify);
    }
}

#[test]
fn without_on_promote_a_call_holds_up_no_start() {
    let rules = CallbackRules { has_on_promote: false, ..CallbackRules::for_test(true) };
    let (shards, queue) = ([0, 1].map(ElectionFixture::shard), CallQueue::new(rules));
    promote(&queue, &shards[0], 1);
    begin_call(&queue);
    promote(&queue, &shards[1], 1);

    queue.backdate(6 * SECOND);
    assert!(queue.check_progress().report.is_none());
}

#[test]
fn a_stop_warns_of_shards_without_their_on_demote_unless_the_callbacks_only_notify() {
    for (is_awaited, warnings) in [(true, 1), (false, 0)] {
        let shard = ElectionFixture::shard(0);
        let queue = CallQueue::new(CallbackRules::for_test(is_awaited));
        let term = promote(&queue, &shard, 1);
        begin_call(&queue);
        demote(&queue, &shard, &term);

        let logged = logged_by(|| queue.log_unfinished());
        assert_eq!(logged.iter().filter(|line| line.contains("for 1 of the shards")).count(), warnings);
    }
}

#[test]
fn nothing_is_reported_after_a_stop_has_closed_the_queue() {
    let election = ElectionFixture::elector();
    let reports = &election.handle.reports;
    reports.new_leader(Arc::clone(&election.handle), leader(1));
    reports.close();
    reports.new_leader(Arc::clone(&election.handle), leader(2));
    assert_eq!(election.reported().leaders, [leader(1)]);
}
