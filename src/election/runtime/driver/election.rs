//! One election within a driver: its machine, and what carries out the machine's effects.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;

use super::send_queue::{Purpose, QueuedOperation};
use crate::base::{Instant, log};
use crate::election::leadership::{Event, IfEnded, Leadership, SharedState};
use crate::election::model::{
    Action, Answer, Demotion, EndReason, Error, ErrorKind, Group, Inspection, InstanceId, Leader,
    LeaseOperation, Operation, Reason, RenewErrorPolicy, Role, Strictness, Timing, look,
};
use crate::election::rules::machine::{Effect, ElectionActivity, Input, Machine, Moment, UnreleasedLease};
use crate::election::runtime::callbacks::events::EventSenders;
use crate::election::runtime::callbacks::queue::{CallQueue, TermCall};
use crate::election::runtime::callbacks::rules::CallbackWait;
use crate::election::runtime::commands::{Command, ElectionId};
use crate::election::runtime::handle::ElectionHandle;
use crate::election::runtime::warnings::Topic;
use crate::election::runtime::work::clean_up::{CleanUp, Cleaner, LeaseEnd};
use crate::election::store::CallError;
use crate::redis::shortened;

/// One election of one instance.
pub(crate) struct Election {
    handle: Arc<ElectionHandle>,
    id: InstanceId,
    timing: Timing,
    machine: Machine,
    shared: Arc<SharedState>,
    events: EventSenders,
    calls: Option<Arc<CallQueue>>,
    /// The latest term, until its callbacks have returned.
    called: Option<TermCall>,
    /// The last leader that `on_new_leader` was given.
    announced: Option<Leader>,
    /// The token of the present term.
    term: Option<u64>,
    /// The error that is about to end that term.
    failure: Option<Error>,
    /// The last term that ended, and why. Its release records the reason.
    ended: Option<(u64, Reason)>,
    /// The clean-up after that term, until the next one begins.
    clean_up: Option<Arc<CleanUp>>,
    /// The last term whose successor this instance was named.
    named_after: Option<u64>,
    /// The last lease of another instance that the store has shown, and when it was to expire. Cleared by its release.
    awaited_lease: Option<(InstanceId, Instant)>,
    /// Callers of `step_down()`, who wait until the lease is released.
    waiting: Vec<Sender<Result<(), Error>>>,
    /// When the last request to the store was sent.
    sent_at: Instant,
    /// Whether leader work runs, of this term or an earlier one.
    work_runs: bool,
    /// See [`Machine::await_start`].
    awaits_start_until: Option<Instant>,
    /// Whether a guard existed at the last input.
    is_guarded: bool,
    /// How the last release ended.
    outcome: Result<(), Error>,
    /// For a shard: its last activity, and the function that reports a new one.
    activity: Option<(ElectionActivity, Box<ActivityReport>)>,
    has_begun: bool,
    has_stopped: bool,
}

type ActivityReport = dyn Fn(ElectionActivity) + Send;

/// What an election asks of the threads that talk to the store.
#[allow(clippy::large_enum_variant, reason = "nearly every order is the large one")]
pub(super) enum StoreOrder {
    /// Send this operation with the next batch.
    Send(QueuedOperation),
    /// End this operation by `until` at the latest.
    Shorten { op: u64, until: Instant },
    /// Open a new connection for release notifications, unless the missing one is only late.
    Resubscribe,
}

impl Election {
    pub(crate) fn new(
        handle: Arc<ElectionHandle>,
        id: InstanceId,
        timing: Timing,
        events: EventSenders,
        calls: Option<Arc<CallQueue>>,
    ) -> Self {
        let now = Moment { at: Instant::now(), dice: rand::random() };
        let machine = Machine::new(id.clone(), timing, now);
        Self {
            shared: Arc::clone(&handle.shared),
            handle,
            id,
            timing,
            machine,
            events,
            calls,
            called: None,
            announced: None,
            term: None,
            failure: None,
            ended: None,
            clean_up: None,
            named_after: None,
            awaited_lease: None,
            waiting: Vec::new(),
            sent_at: now.at,
            work_runs: false,
            awaits_start_until: None,
            is_guarded: false,
            outcome: Ok(()),
            activity: None,
            has_begun: false,
            has_stopped: false,
        }
    }

    pub(crate) fn candidate(mut self, is_candidate: bool) -> Self {
        self.machine.start_as_candidate(is_candidate);
        self
    }

    pub(crate) fn priority(mut self, priority: i64) -> Self {
        self.machine.set_priority(priority);
        self
    }

    /// Makes this the election of a shard. `report` is called on the driver's thread, so it must not wait.
    pub(crate) fn shard(mut self, uptime: Duration, report: Box<ActivityReport>) -> Self {
        self.machine.start_as_shard(uptime);
        self.activity = Some((ElectionActivity::Idle, report));
        self
    }

    pub(super) fn number(&self) -> ElectionId {
        self.handle.number
    }

    pub(super) fn group(&self) -> &Group {
        &self.handle.group
    }

    /// How long this instance waits after a permanent error before it tries again.
    pub(super) fn wait(&self) -> Duration {
        self.timing.wait
    }

    /// The operation that reads who leads.
    pub(super) fn look(&self, done: Sender<Result<Inspection, Error>>) -> QueuedOperation {
        let until = Instant::now() + self.timing.look_limit();
        self.queued(Purpose::Look { done }, look(&self.handle.group), until)
    }

    pub(super) fn subscribe_failed(&mut self, error: CallError) {
        self.report(Error::store(Operation::Subscribe, self.handle.group.name(), error));
    }

    pub(super) fn wake_at(&self) -> Instant {
        self.machine.wake_at()
    }

    /// Whether the user's code relies on the lease: this instance leads, or is cleaning up.
    pub(super) fn relies_on_lease(&self) -> bool {
        self.machine.relies_on_lease()
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.has_stopped
    }

    pub(super) fn is_lagging(&self) -> bool {
        self.events.is_lagging()
    }

    /// Sends subscriptions that are behind what they missed. Returns whether one still is behind.
    pub(super) fn catch_up(&mut self) -> bool {
        self.events.catch_up();
        self.events.is_lagging()
    }

    /// Takes a command. Returns the input for the machine that follows from it, if one does.
    pub(super) fn command(&mut self, command: Command) -> Option<Input> {
        match command {
            Command::Subscribe(subscriber) => {
                if let Some(sender) = subscriber.take() {
                    self.events.subscribe(sender);
                }
                None
            }
            Command::StepDown { pause, failure, done } => {
                self.waiting.push(done);
                self.failure = failure.filter(|_| self.term.is_some());
                Some(if self.failure.is_some() {
                    Input::StepDownFailed { pause }
                } else {
                    Input::StepDown { pause }
                })
            }
            Command::SetCandidate { is_candidate, done } => {
                match done {
                    // The caller may have timed out.
                    Some(done) if is_candidate => _ = done.try_send(Ok(())),
                    done => self.waiting.extend(done),
                }
                Some(Input::SetCandidate(is_candidate))
            }
            Command::Rebalance { longest_start } => {
                if let Some(term) = self.shared.leadership() {
                    self.awaits_start_until = Some(term.since() + longest_start);
                }
                Some(Input::SetCandidate(false))
            }
            Command::EndTerm { token } if self.term == Some(token) => {
                Some(Input::StepDown { pause: self.timing.wait })
            }
            // Its last guard may be gone, or its service's start may have returned.
            Command::EndTerm { .. } => Some(Input::Tick),
            Command::Fail { token, if_ended: IfEnded::Ignore, .. } if self.term != Some(token) => None,
            Command::Fail { token, error, .. } => {
                self.job_failed(token, error);
                Some(Input::JobFailed { token })
            }
            Command::StartWork { token, reply } => self.start_work(token, &reply),
            Command::WorkReturned { token, failure, noted } => {
                self.work_runs = false;
                self.work_ended();
                drop(noted);
                let has_failed = failure.is_some();
                if let Some(error) = failure {
                    self.job_failed(token, error);
                }
                Some(Input::WorkReturned { token, has_failed })
            }
            Command::CallbacksReturned { token } => {
                self.called.take_if(|term| term.leadership.token() == token).map(|_| Input::Tick)
            }
            Command::Report(error) => {
                self.warn(Topic::WorkHeldUp, error);
                None
            }
            Command::Announce(error) => {
                self.events.send(&Event::Error(error));
                None
            }
            Command::RenewNow => Some(Input::RenewNow),
            Command::Stop => Some(Input::Stop),
            // The driver takes it.
            Command::Look { .. } => None,
        }
    }

    /// Gives up a term whose job cannot start because a callback is stuck. A job that has started keeps its lease, since
    /// nothing could stop it.
    pub(super) fn yield_unstarted_term(&mut self) -> Option<Input> {
        let (calls, term) = self.calls.as_ref().zip(self.called.as_ref())?;
        let has_started = !calls.is_waiting(term) || self.work_runs && !calls.rules.has_on_promote;
        self.term.filter(|_| !has_started)?;
        self.failure = Some(Error::new(
            ErrorKind::Failed,
            "the job could not start, because an earlier callback has not returned",
        ));
        Some(Input::StepDownFailed { pause: Duration::ZERO })
    }

    /// Reports the failure of a job, however it was started. The end of its term must follow.
    fn job_failed(&mut self, token: u64, error: Error) {
        if self.term == Some(token) {
            self.failure = Some(error.clone());
        }
        self.handle.warnings.log_failed_job(self.handle.group.name(), &error);
        self.send_error(error);
    }

    /// Tells the machine when the job last gave a sign of life.
    fn watch_job(&mut self, now: Instant, max_silence: Duration) {
        // A job that sleeps or is not watched counts as alive now, so that the machine checks again.
        self.machine.work_was_alive(self.shared.alive_at().map_or(now, |at| at.min(now)));
        if let Some(warning) =
            self.shared.take_heartbeat_warning(max_silence, self.handle.leader_work.is_used())
        {
            log::warn!("group {:?}: {}", self.handle.group.name(), warning.message(max_silence));
        }
    }

    /// The leader work has returned, or the guards have changed. Once neither is left, their clean-up is over.
    fn work_ended(&self) {
        if self.work_runs || self.is_guarded {
            return;
        }
        self.shared.update_status(|status| status.overrun = None);

        if !self.handle.ignores_late_work
            && let Some(clean_up) = &self.clean_up
            && let Some(took) = clean_up.late_after(&self.shared)
            && clean_up.take_turn_to_log()
        {
            let error = self.shared.with_advice_for_run(clean_up.error(Cleaner::Work, took));
            self.handle.log_counted(Topic::LateWork, &error);
        }
    }

    /// Notes that the lease no longer protects anything. `end` gets the time until which it was to last.
    fn lease_ended(&self, end: impl FnOnce(Instant) -> LeaseEnd) {
        if let Some(clean_up) = &self.clean_up {
            let remaining = self.shared.lease_remaining(clean_up.token);
            if !remaining.is_zero() {
                clean_up.lease_ended(end(Instant::now() + remaining));
            }
        }
        self.shared.set_lease_until(None);
    }

    /// Permits leader work on a caller's thread, if this instance leads in that term and no other work runs.
    fn start_work(&mut self, token: u64, reply: &Sender<Result<(), Error>>) -> Option<Input> {
        let permission = match self.term == Some(token) && self.shared.is_leader() {
            true if self.work_runs => Err(Error::work_runs_already(token)),
            true => Ok(()),
            false => Err(Error::not_leading(token)),
        };
        let is_permitted = permission.is_ok();
        // A caller that no longer waits for the reply runs nothing.
        let starts = reply.try_send(permission).is_ok() && is_permitted;
        self.work_runs |= starts;
        starts.then_some(Input::WorkStarted { token })
    }

    /// Gives the machine an input and carries out what follows, except for the returned orders.
    pub(super) fn handle(&mut self, now: Moment, input: Input) -> Vec<StoreOrder> {
        self.has_begun = true;
        let (mut effects, mut orders) = (Vec::new(), Vec::new());
        if self.is_new_notification(&input) {
            self.shared.update_status(|status| status.counters.count_notification());
        }
        self.track_awaited_lease(&input);
        let is_answer = matches!(input, Input::Answer { .. });
        if let Input::Answer { result, .. } = &input {
            self.note_answer(result);
        }
        if let Some(max_silence) = self.timing.max_silence {
            self.watch_job(now.at, max_silence);
        }
        if matches!(input, Input::CleanUpFailed) {
            self.shared.clear_failed_clean_up();
        }
        let wait = self.calls.as_ref().map(|calls| calls.rules.wait);
        self.machine.set_has_callbacks(self.called.is_some() && wait == Some(CallbackWait::SafetyMargin));
        self.awaits_start_until.take_if(|_| !self.work_runs || self.shared.has_service_started());
        self.machine.await_start(self.awaits_start_until);
        let was_in_use = self.machine.is_in_use();
        let is_guarded = self.shared.decide(|is_guarded| {
            self.machine.set_guarded(is_guarded);
            self.machine.handle(now, input, &mut effects);
            self.machine.is_leading()
        });
        if self.machine.is_in_use() != was_in_use {
            self.shared.set_cleaned_up_at(if was_in_use { now.at } else { Instant::NEVER });
        }
        if std::mem::replace(&mut self.is_guarded, is_guarded) != is_guarded {
            self.work_ended();
        }
        if is_answer && !self.machine.needs_intervention() {
            self.shared.set_obstacle(None);
        }
        let inputs: Vec<_> =
            effects.into_iter().filter_map(|effect| self.apply(now.at, effect, &mut orders)).collect();
        for input in inputs {
            orders.extend(self.handle(Moment { at: Instant::now(), ..now }, input));
        }
        if self.machine.holds_no_lease() {
            self.answer_waiting(&Ok(()));
        }
        if let Some((last, report)) = &mut self.activity {
            let activity = self.machine.activity(now.at);
            if std::mem::replace(last, activity) != activity {
                report(activity);
            }
        }
        orders
    }

    /// Whether the input tells of a release for the first time. A successor hears of each one twice.
    fn is_new_notification(&mut self, input: &Input) -> bool {
        match *input {
            Input::NamedSuccessor { token } => self.named_after.replace(token) != Some(token),
            Input::ReleaseNotified { token } => {
                self.named_after != Some(token) && !self.machine.is_outdated(token)
            }
            _ => false,
        }
    }

    fn track_awaited_lease(&mut self, input: &Input) {
        match input {
            Input::Answer { result: Ok(Answer::Held(held)), .. } if !held.is_parked() => {
                let expiry =
                    held.remaining.filter(|_| held.holder != self.id).map(|left| self.sent_at + left);
                self.awaited_lease = expiry.map(|expiry| (held.holder.clone(), expiry));
            }
            Input::ReleaseNotified { .. } | Input::NamedSuccessor { .. } | Input::SetCandidate(_) => {
                self.awaited_lease = None;
            }
            _ => {}
        }
    }

    /// Says why the group was without a leader, if this instance had to wait out a lease.
    fn log_promotion(&mut self, token: u64, sent_at: Instant) {
        let group = self.handle.group.name();
        match self.awaited_lease.take().filter(|(_, expiry)| sent_at >= *expiry) {
            Some((holder, _)) => log::info!(
                "group {group:?}: promoted, token {token}, after the lease of {} had expired; no release was announced",
                shortened(holder.as_str())
            ),
            None => log::info!("group {group:?}: promoted, token {token}"),
        }
    }

    /// Notes how a request to the store has ended, for the status, the metrics and the log.
    fn note_answer(&mut self, result: &Result<Answer, CallError>) {
        let (now, sent_at) = (Instant::now(), self.sent_at);
        let error = match result {
            Ok(answer) => {
                match answer {
                    // The lease is still renewed during the grace period.
                    Answer::Renewed { .. } if self.term.is_none() => {
                        self.shared.update_status(|status| status.renewed_at = Some(sent_at));
                        self.shared
                            .set_lease_until(Some(sent_at + (self.timing.ttl - self.timing.safety_margin)));
                    }
                    Answer::Renewed { .. } => {}
                    _ => self.lease_ended(|until| LeaseEnd::Vanished { until }),
                }
                self.shared.measure(|it| it.answered(now.saturating_duration_since(sent_at)));
                return self.shared.update_status(|status| status.failing_since = None);
            }
            Err(error) => error,
        };
        self.shared.measure(|it| it.failed(error.class()));
        // The term goes on, so no event says this. But it ends if nobody repairs what is wrong.
        let goes_on = self.term.is_some() && self.timing.renew_error == RenewErrorPolicy::Retry;
        let retried =
            goes_on.then(|| Error::store(Operation::Renew, self.handle.group.name(), error.clone()));
        if let Some(error) = &retried {
            self.handle.warnings.log(error);
        }
        self.shared.update_status(|status| {
            status.failing_since.get_or_insert(sent_at);
            status.last_error = retried.map(|error| (error, now)).or_else(|| status.last_error.take());
        });
    }

    /// Carries out one effect. Returns the input that follows from it, if one does.
    fn apply(&mut self, decided_at: Instant, effect: Effect, orders: &mut Vec<StoreOrder>) -> Option<Input> {
        let group = self.handle.group.name();
        match effect {
            Effect::Send { op, action, until } => {
                self.sent_at = Instant::now();
                let limit = until.saturating_duration_since(self.sent_at);
                log::trace!("group {group:?}: {action:?} within {limit:?}");
                match action {
                    Action::Acquire { .. } => {
                        self.shared.update_status(|status| status.counters.attempts += 1);
                    }
                    Action::Release { .. } => self.lease_ended(|_| LeaseEnd::Released),
                    _ => {}
                }
                let ended = self.ended.filter(|(token, _)| action == Action::Release { token: *token });
                let reason =
                    ended.map(|(_, reason)| EndReason { name: reason.as_str(), error: String::new() });
                let operation = self.operation(action, reason);
                orders.push(StoreOrder::Send(self.queued(Purpose::Machine { op }, operation, until)));
            }
            Effect::Shorten { op, until } => orders.push(StoreOrder::Shorten { op, until }),
            Effect::Promoted { token, sent_at, deadline } => {
                // If `stop()` has returned without this driver, the term does not begin, and no event is sent.
                let leadership = self.shared.begin_term(token, sent_at, deadline)?;
                self.term = Some(token);
                self.clean_up = None;
                self.events.send(&Event::Promoted(leadership.clone()));
                self.log_promotion(token, sent_at);
                let previous = self.ended.map(|(_, reason)| reason);
                self.called =
                    self.calls.as_ref().map(|calls| calls.promote(&self.handle, &leadership, previous));
                // A step down was requested during this attempt, and its pause is over.
                self.answer_waiting(&Ok(()));
                return self.start_leader_work(token, leadership);
            }
            Effect::Renewed { sent_at, deadline, left } => {
                // The deadline may have passed since the machine compared it with the clock, and a reader may have seen that.
                let is_in_time = self.shared.renew_term(sent_at, deadline);
                self.shared.measure(|it| it.renewed(left, self.timing.ttl));
                log::trace!("group {group:?}: renewed");
                if !is_in_time {
                    return Some(Input::RenewedTooLate);
                }
            }
            Effect::Demoted { token, reason } => {
                orders.extend(self.record_failure(token, reason));
                let demotion = self.demoted(token, reason)?;
                let clean_up = Arc::new(CleanUp::begin(token, reason, decided_at, self.timing));
                if reason == Reason::Lost {
                    clean_up.lease_ended(LeaseEnd::Vanished { until: demotion.deadline });
                }
                self.clean_up = Some(Arc::clone(&clean_up));
                // The release need not wait for callbacks that skip the term.
                return self.call_on_demote(demotion, clean_up).then_some(Input::Tick);
            }
            Effect::LeaderChanged(leader) => {
                self.shared.update_status(|status| status.leader.clone_from(&leader));
                let event = Event::LeaderChanged(leader.clone());
                self.events.send(&event);
                log::debug!("group {group:?}: {event:?}");
                self.call_on_new_leader(leader?);
            }
            Effect::Failed { operation, error } => self.report(Error::store(operation, group, error)),
            Effect::LeaseWithoutExpiry { operation, holder } => {
                let message = format!(
                    "the lease of group {group:?} is held by {holder} without an expiry, so it never ends; \
                     delete the key {} if nobody needs it",
                    self.handle.group.lease(),
                );
                self.report(Error::misconfigured(operation, message));
            }
            Effect::StrictMismatch { operation, holder, strict } => {
                let shown = |strict: Option<Strictness>| match strict {
                    Some(Strictness { replicas, longest }) => {
                        format!("strict with {replicas} replicas and a longest ttl of {longest:?}")
                    }
                    None => "not strict".to_owned(),
                };
                let message = format!(
                    "{holder}, which leads group {group:?}, is {}, and this instance is {}; \
                     all instances of a group must be alike, except that replica counts above 0 may differ by one, \
                     and longest ttls may differ if no instance's ttl exceeds any of them",
                    shown(strict),
                    shown(self.timing.strict),
                );
                self.report(Error::misconfigured(operation, message));
            }
            Effect::TokenFarAhead { token, by } => {
                let message =
                    format!("token {token} is {by:?} ahead of the store's time; a clock was wrong once");
                self.handle.log_counted(Topic::TokenFarAhead, &message);
            }
            Effect::Resubscribe => orders.push(StoreOrder::Resubscribe),
            Effect::WorkOverran { token, .. } if self.shared.has_failed_clean_up() => {
                self.warn(Topic::UnfinishedCleanUp, Error::clean_up_unfinished(token));
                return Some(Input::CleanUpFailed);
            }
            Effect::WorkOverran { token, ended_at } => {
                self.shared.update_status(|status| status.overrun = Some((token, ended_at)));
                let overrun = Error::overrun(token, ended_at.elapsed(), self.is_guarded);
                self.warn(Topic::Overrun, self.shared.with_advice_for_run(overrun));
            }
            Effect::ReleaseFinished { unreleased } => self.release_finished(unreleased),
            Effect::Stopped => {
                self.has_stopped = true;
                self.events.send_stopped();
                // A guard can outlive a lease that is already gone. `stop()` finds leader work by its thread.
                let overrun = if self.is_guarded { self.shared.check_health() } else { Ok(()) };
                self.shared.end_elector(self.outcome.clone().and(overrun));
            }
        }
        None
    }

    fn operation(&self, action: Action, reason: Option<EndReason>) -> LeaseOperation {
        let Timing { ttl, strict, .. } = self.timing;
        LeaseOperation { id: self.id.clone(), ttl, action, strict, reason, ..look(&self.handle.group) }
    }

    fn queued(&self, purpose: Purpose, operation: LeaseOperation, until: Instant) -> QueuedOperation {
        QueuedOperation { election: self.number(), purpose, operation, until }
    }

    /// If the job has ended this term, counts that and returns the order that records it. The release cannot do so,
    /// because none is sent while a job hangs.
    fn record_failure(&mut self, token: u64, reason: Reason) -> Option<StoreOrder> {
        if let (Reason::Silent, Some(max_silence)) = (reason, self.timing.max_silence) {
            self.job_failed(token, Error::silent(max_silence));
        }
        let error = self.failure.take().filter(|_| reason.is_failure())?;
        self.shared.measure(|it| it.term_failed(reason == Reason::Silent));
        let reason = EndReason { name: reason.as_str(), error: shortened(&error.to_string()).into_owned() };
        let operation = self.operation(Action::RecordFailure { token }, Some(reason));
        let until = Instant::now() + self.timing.look_limit();
        Some(StoreOrder::Send(self.queued(Purpose::Record, operation, until)))
    }

    /// Starts the leader work of a new term. If that fails, the term ends.
    fn start_leader_work(&mut self, token: u64, leadership: Leadership) -> Option<Input> {
        match self.handle.leader_work.start(&self.handle.shard, leadership) {
            Ok(has_started) => {
                self.work_runs |= has_started;
                has_started.then_some(Input::WorkStarted { token })
            }
            Err(error) => {
                self.job_failed(token, error);
                Some(Input::JobFailed { token })
            }
        }
    }

    /// Ends the term: first `is_leader()` turns false, then `lost()` disconnects, then the event is sent.
    fn demoted(&mut self, token: u64, reason: Reason) -> Option<Demotion> {
        self.term.take().filter(|term| *term == token)?;
        self.ended = Some((token, reason));
        let deadline = self.shared.deadline();
        self.shared.note_demotion(reason);
        let at = self.shared.end_term();
        let demotion = Demotion { token, reason, at, deadline: deadline.unwrap_or(at) };
        self.events.send(&Event::Demoted(demotion.clone()));
        self.log_demotion(token, reason);
        Some(demotion)
    }

    fn log_demotion(&self, token: u64, reason: Reason) {
        let group = self.handle.group.name();
        let message = format!("demoted, token {token}: {reason}");
        match reason {
            Reason::SteppedDown | Reason::Resigned | Reason::Stopped => {
                log::info!("group {group:?}: {message}");
            }
            // An outage demotes all shards at once.
            _ if self.handle.group.is_shard() => {
                let by_job = reason.is_failure();
                self.handle.log_counted(Topic::DemotionOfShard { by_job }, &message);
            }
            _ => {
                log::warn!("group {group:?}: {message}");
                // An elector logs the cause of each such demotion.
                self.handle.warnings.reset();
            }
        }
    }

    /// Returns whether the callbacks skip the term instead.
    fn call_on_demote(&mut self, demotion: Demotion, clean_up: Arc<CleanUp>) -> bool {
        let Some(calls) = &self.calls else { return false };
        self.called.take_if(|term| !calls.demote(term, demotion, clean_up)).is_some()
    }

    fn call_on_new_leader(&mut self, leader: Leader) {
        if self.handle.reports.wants_leaders && self.announced.replace(leader.clone()) != self.announced {
            match &self.calls {
                Some(calls) => calls.new_leader(&self.handle, leader),
                None => self.handle.reports.new_leader(Arc::clone(&self.handle), leader),
            }
        }
    }

    fn release_finished(&mut self, unreleased: Option<UnreleasedLease>) {
        self.shared.update_status(|status| status.role = Role::Follower);
        let outcome = unreleased.map_or(Ok(()), |lease| {
            let UnreleasedLease { token, expires_at, work_runs, error } = lease;
            let expires_in = expires_at.time_left();
            Err(Error::unreleased(
                self.handle.group.name(),
                token,
                expires_in,
                work_runs,
                self.is_guarded,
                error,
            ))
        });
        if let Err(error) = &outcome {
            self.report(error.clone());
        }
        self.answer_waiting(&outcome);
        self.outcome = outcome;
    }

    fn answer_waiting(&mut self, outcome: &Result<(), Error>) {
        for done in self.waiting.drain(..) {
            // A caller that no longer waits needs no answer.
            done.try_send(outcome.clone()).ok();
        }
    }

    /// Reports an error of the store.
    fn report(&mut self, error: Error) {
        if self.machine.needs_intervention() && error.kind() == ErrorKind::Permanent {
            self.shared.set_obstacle(Some(error.clone()));
        }
        self.handle.warnings.log(&error);
        self.send_error(error);
    }

    /// Reports an error of the user's code.
    fn warn(&mut self, topic: Topic, error: Error) {
        self.handle.log_counted(topic, &error);
        self.send_error(error);
    }

    fn send_error(&mut self, error: Error) {
        self.handle.record(&error);
        self.events.send(&Event::Error(error));
    }
}

impl Drop for Election {
    /// An election that is dropped before it has stopped has lost a thread, unless it reached the driver after a stop.
    fn drop(&mut self) {
        if !self.has_begun {
            return self.shared.end_elector(Ok(()));
        }
        self.shared.end_elector(Err(Error::crashed()));
        if let Some(token) = self.term {
            let at = Instant::now();
            let clean_up = Arc::new(CleanUp::begin(token, Reason::Lost, at, self.timing));
            self.call_on_demote(Demotion { token, reason: Reason::Lost, at, deadline: at }, clean_up);
        }
        if !self.has_stopped {
            log::error!(
                "group {:?}: a thread of the elector has panicked, so this instance never leads again",
                self.handle.group.name()
            );
        }
    }
}
