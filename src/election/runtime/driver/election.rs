//! One election, on the driver's thread. [`Election::handle`] gives the machine an input, and carries out its effects.
//!
//! `election/inputs.rs` has what comes before the machine's decision, and `election/effects.rs` what comes after it.
//!
//! `election/runtime.rs` defines job, clean-up, guard, overrun and awaited callbacks.

mod effects;
mod inputs;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;

use super::send_queue::{Purpose, QueuedOperation};
use crate::base::{Instant, log, random};
use crate::election::leadership::{Event, LeaseState, LeaseUse, SharedState};
use crate::election::model::{
    Answer, Demotion, Error, ErrorKind, Group, Hold, InstanceId, Leader, LeaseOperation, Operation, Reason,
    Timing,
};
use crate::election::rules::machine::{
    Effect, ElectionActivity, Input, Machine, Moment, Participant, UserCodeState,
};
use crate::election::runtime::callbacks::events::EventSenders;
use crate::election::runtime::callbacks::queue::{CallQueue, TermCall};
use crate::election::runtime::commands::ElectionId;
use crate::election::runtime::handle::ElectionHandle;
use crate::election::runtime::warnings::Topic;
use crate::election::runtime::work::WorkKind;
use crate::election::runtime::work::clean_up::CleanUp;
use crate::election::store::CallError;

/// What differs between the elections of one runtime.
pub(crate) struct ElectionSetup {
    pub(crate) group: Group,
    /// Empty for an elector.
    pub(crate) shard: Arc<str>,
    pub(crate) participant: Participant,
    pub(crate) events: EventSenders,
    /// `None` for an elector.
    pub(crate) on_activity: Option<Box<OnActivity>>,
}

/// Called when a shard's activity changes. It runs on the driver's thread, so it must not block.
type OnActivity = dyn Fn(ElectionActivity) + Send;

/// One election of one instance.
pub(crate) struct Election {
    handle: Arc<ElectionHandle>,
    shared: Arc<SharedState>,
    id: InstanceId,
    timing: Timing,
    machine: Machine,
    stage: ElectionStage,

    // The user's job.
    term: AnnouncedTerm,
    /// Set while a rebalanced shard's service is still starting. Its grace period is postponed until then at most.
    starting_until: Option<Instant>,

    // The store.
    /// When the machine's last operation was sent.
    sent_at: Instant,
    /// The token of the last release that named this instance as the successor.
    successor_of: Option<u64>,
    /// The other instance that holds the lease, and when that lease expires. Its release clears this.
    awaited_lease: Option<(InstanceId, Instant)>,
    /// How the last release ended.
    release_outcome: Result<(), Error>,

    // Those who listen.
    events: EventSenders,
    /// `None` without `on_promote` and `on_demote`.
    calls: Option<Arc<CallQueue>>,
    /// The present term's promotion, which its demotion must follow.
    promotion: Option<TermCall>,
    /// The last leader that `on_new_leader` was given.
    reported_leader: Option<Leader>,
    /// The callers of `step_down()` and `set_candidate(false)` that wait for the release.
    release_waiters: Vec<Sender<Result<(), Error>>>,
    on_activity: Option<Box<OnActivity>>,
    /// The last activity that `on_activity` was given.
    reported_activity: ElectionActivity,
}

/// Where an election is in its life. `Drop` uses this to tell a crash from a stop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ElectionStage {
    /// It is on its way to the driver.
    New,
    Running,
    Stopped,
}

/// The latest term that the user has heard of. It pairs each promotion with one demotion, even after a crash or a stop.
///
/// It does not say whether this instance leads. Only [`SharedState`] does.
enum AnnouncedTerm {
    None,
    Promoted {
        token: u64,
        /// The error that is about to end the term.
        failure: Option<Error>,
    },
    Demoted {
        clean_up: Arc<CleanUp>,
        /// Whether the clean-up has yet to be finished.
        is_open: bool,
    },
}

/// What the machine has decided after one input.
struct MachineDecision {
    decided_at: Instant,
    /// What held the lease at that moment.
    hold: Option<Hold>,
    effects: Vec<Effect>,
}

/// What an election asks of the threads that talk to the store.
#[allow(clippy::large_enum_variant, reason = "nearly every request is the large one")]
pub(super) enum IoRequest {
    /// Send this operation with the next batch.
    Send(QueuedOperation),
    /// End this operation by `until` at the latest.
    Shorten { op: u64, until: Instant },
    /// Open a new connection for release notifications, unless the missing one is only late.
    Resubscribe,
}

impl Election {
    pub(crate) fn new(
        setup: ElectionSetup,
        handle: Arc<ElectionHandle>,
        id: InstanceId,
        timing: Timing,
        calls: Option<Arc<CallQueue>>,
    ) -> Self {
        // This is the user's thread, where `present_moment` could panic.
        let now = Moment { at: Instant::now(), dice: random() };
        let machine = Machine::new(id.clone(), timing, setup.participant, now);
        Self {
            shared: Arc::clone(&handle.shared),
            handle,
            id,
            timing,
            machine,
            stage: ElectionStage::New,
            term: AnnouncedTerm::None,
            starting_until: None,
            sent_at: now.at,
            successor_of: None,
            awaited_lease: None,
            release_outcome: Ok(()),
            events: setup.events,
            calls,
            promotion: None,
            reported_leader: None,
            release_waiters: Vec::new(),
            on_activity: setup.on_activity,
            reported_activity: ElectionActivity::Idle,
        }
    }

    /// Gives the machine an input, and carries out its effects. Those that need I/O are appended to `requests`.
    pub(super) fn handle(&mut self, now: Moment, input: Input, requests: &mut Vec<IoRequest>) {
        if self.stage == ElectionStage::New {
            self.stage = ElectionStage::Running;
        }
        let is_answer = matches!(input, Input::Answer { .. });
        self.note_input(&input);

        let decision = self.decide(now, input);
        self.finish_clean_up_if_done(decision.hold);
        if is_answer {
            self.clear_obstacle_if_fixed();
        }

        // An effect can lead to another input. A promotion starts the leader work, for example.
        for next_input in self.apply(decision, requests) {
            let next_moment = Moment { at: Instant::now(), dice: now.dice };
            self.handle(next_moment, next_input, requests);
        }

        // With nothing to release, no `ReleaseFinished` will come to answer a `step_down()`.
        if self.machine.holds_no_lease() {
            self.answer_release_waiters(&Ok(()));
        }
        self.report_activity(now.at);
        self.events.check_reader(now.at);
    }

    /// Lets `wait_for_leadership` wait again, unless the machine still knows of an *obstacle*: an error that a person
    /// must fix, such as a wrong password.
    fn clear_obstacle_if_fixed(&self) {
        if !self.machine.needs_intervention() {
            self.shared.set_obstacle(None);
        }
    }

    /// Runs the machine on an input and on the present state of the user's job. The caller must apply the effects.
    ///
    /// Also tells other threads whether the lease is *in use*, which it is from a promotion to the end of the clean-up.
    fn decide(&mut self, now: Moment, input: Input) -> MachineDecision {
        let alive_at = self.check_heartbeat(now.at);
        self.begin_grace_period_if_started();
        let was_in_use = self.machine.is_in_use();
        let idle_since =
            self.timing.max_silence.and_then(|_| self.shared.idle_since()).map(|at| at.min(now.at));
        let knows_progress = self.shared.knows_progress();

        // The machine must never release a lease that a guard relies on. So it runs under the lock that a new guard needs.
        let mut effects = Vec::new();
        let is_unread = self.events.has_unread_demotion();
        let refine = |hold: Hold| if hold == Hold::Reader && is_unread { Hold::UnreadDemotion } else { hold };
        let hold = self.shared.decide(|hold| {
            let job = UserCodeState {
                alive_at,
                idle_since,
                hold: hold.map(refine),
                starting_until: self.starting_until,
                knows_progress,
            };
            self.machine.handle(now, job, input, &mut effects);
            match (self.machine.is_leading(), self.machine.relies_on_lease()) {
                (true, _) => LeaseState::Leading,
                (false, true) => LeaseState::Kept,
                (false, false) => LeaseState::NotKept,
            }
        });

        self.publish_lease_use(was_in_use, now.at);
        MachineDecision { decided_at: now.at, hold: hold.map(refine), effects }
    }

    /// Tells other threads if the machine has just begun a term or ended its clean-up. A caller that waits for a release
    /// counts its timeout from that end.
    fn publish_lease_use(&self, was_in_use: bool, now: Instant) {
        let is_in_use = self.machine.is_in_use();
        if is_in_use != was_in_use {
            self.shared.set_lease_use(if is_in_use { LeaseUse::InUse } else { LeaseUse::CleanedUpAt(now) });
        }
    }

    /// Returns when the job last gave a sign of life, so that the machine can end the term of a job that hangs. Without
    /// the `heartbeat` option, that is always `now`. Also warns if the job seems to misuse its heartbeat.
    fn check_heartbeat(&self, now: Instant) -> Instant {
        let Some(max_silence) = self.timing.max_silence else { return now };
        // `alive_at()` is `None` if no sign of life is expected, and in the future while the job sleeps or has yet to
        // start. Both count as alive now, so that the machine checks again later.
        // Within the grace period, silence matters only if it has ended the term.
        let may_overrun = self.term.clean_up().is_some_and(|clean_up| clean_up.reason != Reason::Silent);
        let last_sign = self.shared.alive_at(may_overrun);
        let alive_at = last_sign.unwrap_or(now).min(now);

        // Unlike other leader work, chores alone give the heartbeat nothing to watch.
        let has_only_chores = self.has_chores() && last_sign.is_none();
        let has_leader_work = self.handle.leader_work.is_used() && !has_only_chores;
        if let Some(warning) = self.shared.take_heartbeat_warning(max_silence, has_leader_work) {
            let hint = if has_only_chores { "; the task runner's own chores need no heartbeat" } else { "" };
            log::warn!("group {:?}: {}{hint}", self.group().name(), warning.message(max_silence));
        }
        alive_at
    }

    /// Whether the leader work is a task runner's chores.
    fn has_chores(&self) -> bool {
        self.handle.leader_work.kind() == Some(WorkKind::Chores)
    }

    /// Lets a postponed grace period begin, once the service has started or its leader work has returned.
    ///
    /// A service cannot be stopped while it is starting. So if its shard is rebalanced in that time, `starting_until`
    /// postpones the grace period.
    fn begin_grace_period_if_started(&mut self) {
        let is_still_starting =
            || self.shared.has_guard(Hold::LeaderWork) && !self.shared.has_service_started();
        if self.starting_until.is_some() && !is_still_starting() {
            self.starting_until = None;
        }
    }

    /// Closes the clean-up of an ended term, once the machine has stopped waiting for it. Warns if it has outlasted the
    /// lease, since the next leader may have run the job beside it.
    fn finish_clean_up_if_done(&mut self, hold: Option<Hold>) {
        let AnnouncedTerm::Demoted { clean_up, is_open } = &mut self.term else { return };
        // A stop gives up on a clean-up that still runs.
        let is_done = !self.machine.is_in_use() && hold.is_none_or(Hold::is_reader);
        if !(*is_open && is_done) {
            return;
        }
        *is_open = false;

        if hold == Some(Hold::Reader) {
            let message = "the lease is released although the Demotion from on_demote() has not been dropped within the \
                           grace period; drop it once the job has stopped, or raise grace_period if that takes longer";
            self.handle.log_counted(Topic::KeptDemotion, &message);
        } else if !self.handle.ignores_late_work
            && let Some(warning) = clean_up.warning_if_late(&self.shared)
        {
            self.handle.log_counted(Topic::LateWork, &warning);
        }
    }

    /// Clears the lease's expiry time, because the store no longer has the lease. If that time is still ahead, the term's
    /// clean-up keeps it, since no other instance can lead until then.
    fn note_vanished_lease(&self) {
        if let Some(clean_up) = self.term.clean_up() {
            let time_left = self.shared.lease_remaining(clean_up.token);
            if !time_left.is_zero() {
                clean_up.lease_vanished(Instant::now() + time_left);
            }
        }
        self.shared.set_lease_until(None);
    }

    /// Lets the blocked calls of `step_down()` and `set_candidate(false)` return.
    fn answer_release_waiters(&mut self, outcome: &Result<(), Error>) {
        for waiter in self.release_waiters.drain(..) {
            // The caller may have timed out.
            waiter.try_send(outcome.clone()).ok();
        }
    }

    /// Tells the shards' coordinator what this election is doing, if that has changed.
    fn report_activity(&mut self, now: Instant) {
        let Some(on_activity) = &self.on_activity else { return };
        let activity = self.machine.activity(now);
        if activity != self.reported_activity {
            self.reported_activity = activity;
            on_activity(activity);
        }
    }
}

/// What the driver's loop asks.
impl Election {
    pub(super) fn number(&self) -> ElectionId {
        self.handle.number
    }

    pub(super) fn group(&self) -> &Group {
        &self.handle.group
    }

    /// How long this instance waits after a permanent error before it tries again.
    pub(super) fn retry_after(&self) -> Duration {
        self.timing.wait
    }

    /// Adds a deadline to an operation that another thread has asked for. The answer goes to `done`.
    pub(super) fn question(
        &self,
        operation: LeaseOperation,
        done: Sender<Result<Answer, CallError>>,
    ) -> QueuedOperation {
        QueuedOperation {
            election: self.number(),
            purpose: Purpose::Question { done },
            operation,
            until: Instant::now() + self.timing.look_limit(),
        }
    }

    /// When this election needs its next tick.
    pub(super) fn wake_at(&self) -> Instant {
        self.machine.wake_at().min(self.events.check_at())
    }

    /// Whether the user's code relies on the lease: this instance leads, or is cleaning up.
    pub(super) fn relies_on_lease(&self) -> bool {
        self.machine.relies_on_lease()
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.stage == ElectionStage::Stopped
    }

    /// Whether a receiver of `events()` has fallen behind, and still needs the present state.
    pub(super) fn has_lagging_subscriber(&self) -> bool {
        self.events.is_lagging()
    }

    /// Sends the present state to the lagging receivers of `events()` that have room again.
    pub(super) fn catch_up_subscribers(&mut self) {
        self.events.catch_up();
    }
}

/// Errors. Each is logged, and then published.
impl Election {
    /// Reports that the store has refused to send release notifications.
    pub(super) fn report_refused_subscription(&mut self, error: CallError) {
        self.report_store_error(Error::store(Operation::Subscribe, self.group().name(), error));
    }

    /// Reports an error of the store. An error that a person must fix is also kept as the election's obstacle, which
    /// `wait_for_leadership(None)` returns instead of waiting for ever.
    fn report_store_error(&mut self, error: Error) {
        if self.machine.needs_intervention() && error.kind() == ErrorKind::Permanent {
            self.shared.set_obstacle(Some(error.clone()));
        }
        self.handle.warnings.log(&error);
        self.publish_error(error);
    }

    /// Reports that the job of a term has failed. The caller must then end that term.
    fn report_failed_job(&mut self, token: u64, error: Error) {
        // A late error from an earlier term must not be recorded as the failure of the present one.
        if self.term.is_promoted_with(token) {
            self.term.set_failure(error.clone());
        }
        self.handle.warnings.log_failed_job(self.group().name(), &error);
        self.publish_error(error);
    }

    /// Reports that the user's code is late with its start or its clean-up.
    fn report_delay(&mut self, topic: Topic, error: Error) {
        self.handle.log_counted(topic, &error);
        self.publish_error(error);
    }

    /// Passes an error to the status, the `on_error` callback and the channels.
    fn publish_error(&mut self, error: Error) {
        self.handle.record_error(&error);
        self.events.send(&Event::Error(error));
    }
}

impl Drop for Election {
    /// Wakes all callers that wait for this election. The outcome that they see depends on its stage:
    ///
    /// - `New`: success. The election reached the driver after a stop, and never ran.
    /// - `Running`: a crash. Only a panic of one of our threads drops a running election.
    /// - `Stopped`: the outcome that the stop has already stored.
    fn drop(&mut self) {
        if self.stage == ElectionStage::New {
            self.shared.end_elector(Ok(()));
            return;
        }

        // This comes first, since the user's code may exit when it learns of the crash.
        if self.stage == ElectionStage::Running {
            log::error!(
                "group {:?}: a thread of the elector has panicked, so this instance never leads again",
                self.group().name()
            );
        }
        // This changes nothing for a stopped election, because `end_elector` keeps the first outcome.
        self.shared.end_elector(Err(Error::crashed()));
        // A crash during a term still owes the user an `on_demote`, which may be what stops the job.
        if let AnnouncedTerm::Promoted { token, .. } = self.term {
            let at = Instant::now();
            let clean_up = Arc::new(CleanUp::begin(token, Reason::Lost, at, self.timing));
            self.queue_on_demote(Demotion::new(token, Reason::Lost, at, at), clean_up);
        }
    }
}

impl AnnouncedTerm {
    fn is_promoted(&self) -> bool {
        matches!(self, Self::Promoted { .. })
    }

    fn is_promoted_with(&self, wanted: u64) -> bool {
        matches!(self, Self::Promoted { token, .. } if *token == wanted)
    }

    /// Keeps the error that is about to end the term, so that the demotion can record it in the store.
    fn set_failure(&mut self, error: Error) {
        if let Self::Promoted { failure, .. } = self {
            *failure = Some(error);
        }
    }

    fn take_failure(&mut self) -> Option<Error> {
        match self {
            Self::Promoted { failure, .. } => failure.take(),
            Self::None | Self::Demoted { .. } => None,
        }
    }

    /// The term's clean-up, from its demotion until the next promotion.
    fn clean_up(&self) -> Option<&CleanUp> {
        match self {
            Self::Demoted { clean_up, .. } => Some(clean_up),
            Self::None | Self::Promoted { .. } => None,
        }
    }
}

/// The present time and a random number, since the machine reads neither by itself. Only for the driver's
/// thread.
pub(super) fn present_moment() -> Moment {
    Moment { at: Instant::now(), dice: rand::random() }
}
