//! The callbacks' queues without threads. The test plays the driver, and then makes the calls itself.

use std::time::Duration;

use crossbeam_channel::unbounded;

use super::late::LateCallbacks;
use super::queue::{BACKLOG, DemoteOutcome};
use super::*;
use crate::base::log::logged_by;
use crate::election::model::Reason;
use crate::election::runtime::fixture::{ElectionFixture, HOUR, SECOND, leader, timing};

impl CallbackRules {
    /// For a program with an `on_promote`, and a grace period of one second.
    pub(crate) fn for_test(wait: CallbackWait) -> Self {
        Self { wait, has_on_promote: true, timing: Timing { grace_period: SECOND, ..timing() } }
    }
}

fn queue(wait: CallbackWait) -> CallQueue {
    CallQueue::new(CallbackRules::for_test(wait))
}

fn promote(queue: &CallQueue, election: &ElectionFixture, token: u64) -> TermCall {
    queue.promote(&election.handle, &election.begin_term(token), None)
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
        let queue = queue(CallbackWait::SafetyMargin);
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
            wait: CallbackWait::SafetyMargin,
        };
        callbacks.run(&queue);
        assert_eq!(Vec::from_iter(calls), expected);
    }
}

#[test]
fn without_on_demote_a_release_has_nothing_to_wait_for_once_on_promote_has_returned() {
    let election = ElectionFixture::elector();
    let queue = queue(CallbackWait::GracePeriod);
    promote(&queue, &election, 1);
    queue.close();

    Callbacks { on_promote: Some(Box::new(|_, _| {})), ..Callbacks::default() }.run(&queue);
    assert!(matches!(election.commands.try_recv(), Ok(Command::CallbacksReturned { token: 1 })));
}

#[test]
fn a_term_that_begins_and_ends_during_one_call_is_skipped_if_that_call_is_of_its_own_election() {
    let shards = [0, 1].map(ElectionFixture::shard);
    for (later, is_skipped) in [(&shards[0], true), (&shards[1], false)] {
        let queue = queue(CallbackWait::SafetyMargin);
        let first = promote(&queue, &shards[0], 1);
        begin_call(&queue);
        demote(&queue, &shards[0], &first);

        let outcome = demote(&queue, later, &promote(&queue, later, 2));
        assert_eq!(matches!(outcome, DemoteOutcome::TermSkipped), is_skipped);
    }
}

#[test]
fn leaders_do_not_pile_up_behind_a_callback_and_the_last_one_gets_through() {
    let election = ElectionFixture::elector();
    let queue = queue(CallbackWait::SafetyMargin);
    for token in 1..=1000 {
        queue.new_leader(&election.handle, leader(token));
    }
    queue.close();

    let calls = Vec::from_iter(std::iter::from_fn(|| queue.pop()));
    assert!(calls.len() <= BACKLOG + 1, "{} calls have waited", calls.len());
    assert!(matches!(calls.last(), Some(Call::NewLeader(_, last)) if *last == leader(1000)));
}

#[test]
fn a_stuck_callback_is_reported_once_and_the_log_keeps_saying_that_the_instance_yields() {
    let election = ElectionFixture::elector();
    let queue = queue(CallbackWait::SafetyMargin);
    let term = promote(&queue, &election, 1);
    begin_call(&queue);
    demote(&queue, &election, &term);

    queue.backdate(2 * SECOND);
    let checks = [(); 2].map(|()| queue.check_progress());
    assert_eq!(checks.each_ref().map(|check| check.is_stuck), [true, true]);
    assert_eq!(checks.each_ref().map(|check| check.report.is_some()), [true, false]);

    // The first reminder is due after 10 s.
    queue.backdate(10 * SECOND);
    let logged = logged_by(|| _ = queue.check_progress());
    assert!(matches!(&logged[..], [line] if line.contains("leaves the job to others")), "{logged:?}");
}

#[test]
fn an_elector_asks_for_a_standby_only_when_one_would_take_its_held_up_work_over() {
    for (election, grace_period, asks) in [
        (ElectionFixture::elector(), SECOND, true),
        (ElectionFixture::elector(), HOUR, false),
        // A shard learns of standbys from its group's record.
        (ElectionFixture::shard(0), SECOND, false),
    ] {
        let rules = CallbackRules::for_test(CallbackWait::Never);
        let queue =
            CallQueue::new(CallbackRules { timing: Timing { grace_period, ..rules.timing }, ..rules });
        let first = promote(&queue, &election, 1);
        begin_call(&queue);
        demote(&queue, &election, &first);
        queue.note_held_up_work(&promote(&queue, &election, 2));

        // Work counts as held up after 5 s.
        queue.backdate(6 * SECOND);
        assert_eq!(queue.check_progress().question.is_some(), asks, "{grace_period:?}");
    }
}

#[test]
fn a_stop_warns_of_shards_without_their_on_demote_unless_the_callbacks_only_notify() {
    for (wait, warnings) in [(CallbackWait::SafetyMargin, 1), (CallbackWait::Never, 0)] {
        let shard = ElectionFixture::shard(0);
        let queue = queue(wait);
        let term = promote(&queue, &shard, 1);
        begin_call(&queue);
        demote(&queue, &shard, &term);

        let logged = logged_by(|| queue.log_unfinished());
        assert_eq!(logged.iter().filter(|line| line.contains("for 1 of the shards")).count(), warnings);
    }
}

/// The errors that `on_error` gets for clean-ups that took this many seconds, and all outlasted their lease.
fn reports_of_late_callbacks(rules: CallbackRules, seconds: &[u32]) -> Vec<String> {
    let election = ElectionFixture::elector();
    let timing = Timing { safety_margin: Duration::ZERO, ..rules.timing };
    let mut late = LateCallbacks::default();
    for &seconds in seconds {
        let took = seconds * SECOND;
        let clean_up = CleanUp::begin(1, Reason::Expired, Instant::now().saturating_sub(took), timing);
        late.note(&election.handle, &clean_up, took, &rules);
    }
    late.flush();
    election.reported().errors
}

#[test]
fn late_callbacks_that_end_together_get_one_report_with_the_longest_time() {
    let errors = reports_of_late_callbacks(CallbackRules::for_test(CallbackWait::SafetyMargin), &[1, 20, 2]);
    let [error] = &errors[..] else { panic!("{errors:?}") };
    let seconds = error.split("took ").nth(1).and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
    assert!(seconds >= Some(20), "{error}");
}

/// The driver reports those that outlast the grace period.
#[test]
fn awaited_callbacks_that_are_late_reach_on_error_only_within_the_grace_period() {
    for (grace_period, reports) in [(HOUR, 1), (SECOND, 0)] {
        let timing = Timing { grace_period, ..timing() };
        let rules = CallbackRules { timing, ..CallbackRules::for_test(CallbackWait::GracePeriod) };
        assert_eq!(reports_of_late_callbacks(rules, &[2]).len(), reports, "{grace_period:?}");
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
