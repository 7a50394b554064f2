//! One election without threads. The test plays the driver and the store, so it decides the order of a race.

use std::pin::Pin;
use std::task::{Context, Waker};

use crossbeam_channel::{Receiver, bounded, unbounded};

use super::*;
use crate::base::log::logged_by;
use crate::election::leadership::{IfEnded, Leadership};
use crate::election::model::{JobScript, LeaseScript};
use crate::election::runtime::commands::Command;
use crate::election::runtime::fixture::{ElectionFixture, HOUR, SECOND, leader, timing};

const TOKEN: u64 = 7;

struct DrivenElection {
    election: Election,
    fixture: ElectionFixture,
    events: Receiver<Event>,
    requests: Vec<IoRequest>,
    /// How far the machine's time is ahead of the clock.
    skipped: Duration,
}

impl DrivenElection {
    /// An election whose first attempt is in flight.
    fn contending(fixture: ElectionFixture, calls: Option<Arc<CallQueue>>) -> Self {
        let (sender, events) = unbounded();
        let setup = ElectionSetup {
            group: fixture.handle.group.clone(),
            shard: "".into(),
            participant: Participant::Elector { is_candidate: true, priority: 0 },
            events: EventSenders::forwarding(move |event| _ = sender.send(event.clone())),
            on_activity: None,
        };
        let timing = Timing { jitter: Duration::ZERO, grace_period: SECOND, ..timing() };
        let election = Election::new(setup, Arc::clone(&fixture.handle), "me".into(), timing, calls);
        let mut driven = Self { election, fixture, events, requests: Vec::new(), skipped: Duration::ZERO };
        driven.give(Input::Tick);
        driven
    }

    fn leading() -> Self {
        let mut driven = Self::contending(ElectionFixture::elector(), None);
        driven.win();
        driven
    }

    fn win(&mut self) {
        let Some(IoRequest::Send(QueuedOperation { purpose: Purpose::Machine { op }, .. })) =
            self.requests.pop()
        else {
            panic!("no attempt is in flight")
        };
        self.give(Input::Answer { op, result: Ok(Answer::Won { token: TOKEN, ahead: Duration::ZERO }) });
    }

    fn give(&mut self, input: Input) {
        let now = Moment { at: Instant::now() + self.skipped, dice: 0.0 };
        self.election.handle(now, input, &mut self.requests);
    }

    fn command(&mut self, command: Command) {
        if let Some(input) = self.election.accept(command) {
            self.give(input);
        }
    }

    fn skip(&mut self, time: Duration) {
        self.skipped += time;
        self.give(Input::Tick);
    }

    fn step_down(&mut self) {
        self.command(Command::DoneWithTerm { token: TOKEN });
    }

    fn leadership(&self) -> Leadership {
        self.election.shared.leadership().expect("it leads")
    }

    fn has_sent(&self, is_wanted: fn(&LeaseScript) -> bool) -> bool {
        self.requests.iter().any(|request| match request {
            IoRequest::Send(queued) => is_wanted(&queued.operation.script),
            _ => false,
        })
    }
}

fn failure(if_ended: IfEnded) -> Command {
    Command::Fail { token: TOKEN, error: Error::new(ErrorKind::Failed, "as planned"), if_ended }
}

#[test]
fn no_work_starts_after_its_term_even_if_the_driver_has_not_noticed_the_end() {
    let mut demoted = DrivenElection::leading();
    let term = demoted.leadership();
    demoted.step_down();
    assert_eq!(term.hold_for_work().expect_err("it has ended").kind(), ErrorKind::NotLeading);

    let expired = DrivenElection::leading();
    let (term, deadline) = (expired.leadership(), Instant::now());
    expired.election.shared.renew_term(deadline, deadline);
    assert_eq!(term.hold_for_work().expect_err("it has ended").kind(), ErrorKind::NotLeading);
}

#[test]
fn a_failure_after_the_term_is_reported_only_if_its_sender_asks_for_that() {
    for (if_ended, reports) in [(IfEnded::Report, 1), (IfEnded::Ignore, 0)] {
        let mut driven = DrivenElection::leading();
        driven.step_down();
        driven.command(failure(if_ended));
        assert_eq!(driven.fixture.reported().errors.len(), reports);
    }
}

#[test]
fn a_term_that_expires_before_its_failure_arrives_is_not_recorded_as_failed() {
    for (skipped, is_recorded) in [(Duration::ZERO, true), (HOUR, false)] {
        let mut driven = DrivenElection::leading();
        driven.skipped = skipped;
        driven.command(failure(IfEnded::Report));
        let is_record =
            |script: &LeaseScript| matches!(script, LeaseScript::Job(JobScript::RecordFailure { .. }));
        assert_eq!(driven.has_sent(is_record), is_recorded);
    }
}

#[test]
fn a_leader_that_is_made_a_candidate_answers_without_a_release() {
    let mut driven = DrivenElection::leading();
    let (done, answer) = bounded(1);
    driven.command(Command::SetCandidate { is_candidate: true, done: Some(done) });
    assert!(matches!(answer.try_recv(), Ok(Ok(()))));
}

#[test]
fn a_win_after_a_stop_has_returned_is_neither_a_promotion_nor_a_demotion() {
    let mut driven = DrivenElection::contending(ElectionFixture::elector(), None);
    driven.election.shared.end_elector(Ok(()));
    driven.win();
    driven.command(Command::Stop);
    assert!(!driven.events.try_iter().any(|event| matches!(event, Event::Promoted(_) | Event::Demoted(_))));
}

#[test]
fn on_new_leader_is_called_once_for_a_term_that_was_out_of_sight_for_a_while() {
    let mut driven = DrivenElection::contending(ElectionFixture::elector(), None);
    let effects = [Some(leader(1)), None, Some(leader(1)), Some(leader(2))].map(Effect::LeaderChanged).into();
    let decision = MachineDecision { decided_at: Instant::now(), hold: None, effects };
    driven.election.apply(decision, &mut Vec::new());
    assert_eq!(driven.fixture.reported().leaders, [leader(1), leader(2)]);
}

/// A caller that waits for the release counts its timeout from there.
#[test]
fn other_threads_see_when_the_clean_up_has_ended() {
    let mut driven = DrivenElection::leading();
    let work = driven.leadership().hold_for_work().expect("it leads");
    driven.step_down();
    assert!(matches!(driven.election.shared.lease_use(), LeaseUse::InUse));

    let returned_at = Instant::now();
    drop(work);
    driven.give(Input::Tick);
    assert!(matches!(driven.election.shared.lease_use(), LeaseUse::CleanedUpAt(at) if at >= returned_at));
}

#[test]
fn the_grace_period_of_a_rebalanced_service_begins_when_its_start_returns() {
    let mut driven = DrivenElection::leading();
    let _work = driven.leadership().hold_for_work().expect("it leads");
    driven.leadership().start_service(|_| {
        driven.command(Command::Rebalance { longest_start: HOUR });
        driven.skip(10 * SECOND);
        driven.election.shared.check_health().expect("the service is still starting");
    });

    // The driver would sleep until the start's limit otherwise.
    let wake_up = driven.fixture.commands.try_recv().expect("the start's return wakes the driver");
    driven.command(wake_up);
    driven.election.shared.check_health().expect("the grace period has just begun");
    driven.skip(SECOND);
    assert_eq!(driven.election.shared.check_health().map_err(|error| error.kind()), Err(ErrorKind::Overrun));
}

#[test]
fn a_reader_may_make_fenced_writes_until_the_release() {
    let mut driven = DrivenElection::leading();
    let term = driven.leadership();
    driven.election.shared.expect_reader();
    driven.step_down();
    assert!(term.is_handing_over());

    driven.skip(SECOND);
    assert!(!term.is_handing_over());
}

#[test]
fn late_work_is_logged_unless_it_is_harmless() {
    for (ignores_late_work, warnings) in [(false, 1), (true, 0)] {
        let mut fixture = ElectionFixture::elector();
        Arc::get_mut(&mut fixture.handle).expect("it is not shared yet").ignores_late_work =
            ignores_late_work;
        let mut driven = DrivenElection::contending(fixture, None);

        // The clean-up began at the clock's origin and has no lease, so it is late.
        let timing = Timing { safety_margin: Duration::ZERO, ..timing() };
        let clean_up = Arc::new(CleanUp::begin(TOKEN, Reason::Expired, Instant::from_millis(0), timing));
        driven.election.term = AnnouncedTerm::Demoted { clean_up, is_open: true };
        assert_eq!(logged_by(|| driven.give(Input::Tick)).len(), warnings);
    }
}

#[test]
fn a_crash_is_logged_but_a_stop_is_not() {
    let crashed = DrivenElection::leading();
    let logged = logged_by(|| drop(crashed.election));
    assert!(matches!(&logged[..], [line] if line.contains("never leads again")), "{logged:?}");

    let mut stopped = DrivenElection::contending(ElectionFixture::elector(), None);
    stopped.command(Command::Stop);
    stopped.skip(HOUR);
    assert_eq!(logged_by(|| drop(stopped.election)), [""; 0]);
}

#[test]
fn the_log_says_so_if_a_blocked_waker_keeps_a_terms_futures_waiting() {
    let mut driven = DrivenElection::leading();
    let mut ended = driven.leadership().ended();
    assert!(Pin::new(&mut ended).poll(&mut Context::from_waker(Waker::noop())).is_pending());

    // The first call blocks the wakers' thread, and the others fill its queue.
    let (_unblock, blocked) = bounded::<()>(0);
    let wakers = Arc::clone(&driven.fixture.common.wakers);
    wakers.push(0, move || _ = blocked.recv());
    while wakers.push(1 << 20, || {}) {}

    let logged = logged_by(|| driven.step_down());
    assert!(matches!(&logged[..], [line] if line.contains("could not wake")), "{logged:?}");
}

#[test]
fn a_job_leaves_the_connection_to_the_renewals_in_an_outage() {
    let driven = DrivenElection::leading();
    driven.election.shared.update_status(|status| status.failing_since = Some(Instant::now()));
    assert_eq!(driven.leadership().relay("return 1", Vec::new()), None);
    assert!(driven.fixture.commands.is_empty());
}
