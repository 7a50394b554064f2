//! After the machine has decided: its effects become operations for the store, changes of the term, events and callbacks.
//!
//! Carrying out an effect can reveal something that the machine must know, such as leader work that failed to start. A
//! function here then returns an `Input`, which the machine gets next. `None` means that there is nothing to tell it.
//!
//! `hold` always says what held the lease when the machine decided.
//! `election/runtime.rs` defines job, clean-up and overrun.

use std::sync::Arc;
use std::time::Duration;

use super::{AnnouncedTerm, Election, ElectionStage, IoRequest, MachineDecision};
use crate::base::{Instant, log, without_secrets};
use crate::election::leadership::Event;
use crate::election::model::{
    Action, Demotion, Error, Hold, InstanceId, JobScript, Leader, LeaseOperation, LeaseScript,
    NO_EXPIRY_ADVICE, Operation, Progress, Reason, Role, Strictness, UNUSED,
};
use crate::election::rules::machine::{Effect, Input, UnreleasedLease};
use crate::election::runtime::callbacks::queue::DemoteOutcome;
use crate::election::runtime::driver::send_queue::{Purpose, QueuedOperation};
use crate::election::runtime::warnings::Topic;
use crate::election::runtime::work::clean_up::CleanUp;
use crate::redis::shortened;

/// Why a term ends.
#[derive(Clone, Copy)]
struct TermEnd {
    token: u64,
    reason: Reason,
    /// Whether the job was waiting in `interruptible`.
    is_in_call: bool,
}

impl Election {
    /// Carries out the machine's effects in order. Returns the inputs that result from them.
    pub(super) fn apply(&mut self, decision: MachineDecision, requests: &mut Vec<IoRequest>) -> Vec<Input> {
        let MachineDecision { decided_at, hold, effects } = decision;
        let mut inputs = Vec::new();
        let mut ended_term = None;
        for effect in effects {
            match effect {
                // The store.
                Effect::Send { op, action, until } => requests.push(self.begin_operation(op, action, until)),
                Effect::Shorten { op, until } => requests.push(IoRequest::Shorten { op, until }),
                Effect::Resubscribe => requests.push(IoRequest::Resubscribe),

                // The term.
                Effect::Promoted { token, sent_at, deadline } => {
                    inputs.extend(self.promote(token, sent_at, deadline));
                }
                Effect::Renewed { sent_at, deadline, left } => {
                    inputs.extend(self.extend_term(sent_at, deadline, left));
                }
                Effect::LeaseKept { sent_at, deadline } => {
                    self.shared.update_status(|status| status.renewed_at = Some(sent_at));
                    self.shared.set_lease_until(Some(deadline));
                }
                Effect::JobsReturned { lasted, pause } => self.log_returned_jobs(lasted, pause),
                Effect::Demoted { token, reason } => {
                    // Read first, since the demotion interrupts the call.
                    let is_in_call = self.shared.call_stage(token).is_some();
                    let end = TermEnd { token, reason, is_in_call };
                    requests.extend(self.record_failure(end));
                    inputs.extend(self.demote(end, decided_at, hold));
                    ended_term = Some(token);
                }
                Effect::ReleaseFinished { unreleased } => self.finish_release(unreleased, hold),
                Effect::LeaderChanged(leader) => self.change_leader(leader),
                Effect::Stopped => self.finish_stop(hold),

                // Problems.
                Effect::Failed { operation, error } => {
                    self.report_store_error(Error::store(operation, self.group().name(), error));
                }
                Effect::WorkOverran { token, ended_at } => {
                    inputs.extend(self.report_overrun(token, ended_at, hold, requests));
                }
                Effect::LeaseWithoutExpiry { operation, holder } => {
                    self.report_lease_without_expiry(operation, &holder);
                }
                Effect::StrictMismatch { operation, holder, strict } => {
                    self.report_strict_mismatch(operation, &holder, strict);
                }
                Effect::LeaseRestored => {
                    self.shared.note_restore();
                    self.log_restored_lease();
                }
                Effect::LeaseParked { remaining, has_seen_term } => {
                    self.shared.note_parking();
                    self.log_parked_lease(remaining, has_seen_term);
                }
                Effect::LeaderBelowFloor { token, floor } => self.log_leader_below_floor(token, floor),
                Effect::TokenFarAhead { token, by } => self.log_token_far_ahead(token, by),
            }
        }

        // This comes last, since the store's error that has caused a demotion follows that demotion.
        if let Some(token) = ended_term {
            log::mark_as_reason();
            self.shared.set_end_logged(token);
        }
        inputs
    }
}

/// Operations for the store.
impl Election {
    /// Notes that an acquire, renew, release or look begins, and returns the request that sends it.
    ///
    /// `op` is the number by which the machine recognizes the answer, and `until` is the deadline.
    fn begin_operation(&mut self, op: u64, action: Action, until: Instant) -> IoRequest {
        self.sent_at = Instant::now();
        let limit = until.saturating_duration_since(self.sent_at);
        log::trace!("group {:?}: {action:?} within {limit:?}", self.group().name());

        let mut script = LeaseScript::from(action);
        match &mut script {
            LeaseScript::Acquire { .. } => self.shared.update_status(|status| status.counters.attempts += 1),
            LeaseScript::Release { token, reason } => {
                // Another instance may win the lease before the answer arrives, so it counts as gone from now on.
                self.shared.set_lease_until(None);
                // The release also records in the store why the term has ended.
                *reason = self.end_reason(*token);
            }
            // The other actions neither count as an attempt nor give up the lease.
            _ => {}
        }
        let progress = match (action, self.machine.latest_term()) {
            (Action::Renew { token }, _) => {
                Progress { checkpoint: self.shared.checkpoint_of(token), ..Progress::default() }
            }
            (Action::Restore { token, .. }, _) | (_, Some(token)) => self.shared.progress(token),
            (_, None) => Progress::default(),
        };
        IoRequest::Send(QueuedOperation {
            election: self.number(),
            purpose: Purpose::Machine { op },
            operation: LeaseOperation { progress, ..self.lease_operation(script) },
            until,
        })
    }

    /// Why the term with this token has ended, for the release to record in the store. [`UNUSED`] for a lease that was
    /// won but never used.
    fn end_reason(&self, token: u64) -> &'static str {
        let clean_up = self.term.clean_up().filter(|clean_up| clean_up.token == token);
        clean_up.map_or(UNUSED, |clean_up| clean_up.reason.as_str())
    }

    /// Counts a term whose job has failed or hangs, and returns the request that records the failure in the store. A
    /// hang is also reported to the user here. Returns `None` if the term ends for another reason.
    ///
    /// The release cannot carry this record, because no release is sent while a job hangs.
    fn record_failure(&mut self, end: TermEnd) -> Option<IoRequest> {
        let TermEnd { token, reason, is_in_call } = end;
        // `report_failed_job` also stores the error in `self.term`, where `take_failure` finds it. A failed job's error
        // is there already, but a job that hangs has reported none.
        let hangs = reason == Reason::Silent;
        if hangs && let Some(max_silence) = self.timing.max_silence {
            let error =
                if is_in_call { Error::silent_in_call(max_silence) } else { Error::silent(max_silence) };
            self.report_failed_job(token, error);
        }

        let error = self.term.take_failure()?;
        // If the term ended for another reason first, such as its deadline, the job's error is dropped with the term.
        if !reason.is_failure() {
            return None;
        }
        self.shared.measure(|measurements| measurements.term_failed(hangs));
        let error = shortened(&without_secrets(&error.to_string(), &[])).into_owned();
        Some(self.record(JobScript::RecordFailure { token, reason: reason.as_str(), error }))
    }

    /// The request that stores news of the job. It gets the same short timeout as a look at who leads, because a
    /// renewal may have to wait for the same connection.
    fn record(&self, script: JobScript) -> IoRequest {
        let operation = self.lease_operation(LeaseScript::Job(script));
        let until = Instant::now() + self.timing.look_limit();
        IoRequest::Send(QueuedOperation {
            election: self.number(),
            purpose: Purpose::Record,
            operation,
            until,
        })
    }

    /// Adds this election's group, id and settings to a script.
    fn lease_operation(&self, script: LeaseScript) -> LeaseOperation {
        LeaseOperation {
            id: self.id.clone(),
            ttl: self.timing.ttl,
            strict: self.timing.strict,
            ..LeaseOperation::new(self.group(), script)
        }
    }
}

/// A term, from its promotion to its release.
impl Election {
    /// Begins a term: `is_leader()` turns true, the event is sent, `on_promote` is queued, and the leader work starts.
    ///
    /// `sent_at` is when the winning attempt was sent. Returns `JobFailed` if the leader work cannot start.
    fn promote(&mut self, token: u64, sent_at: Instant, deadline: Instant) -> Option<Input> {
        // No term begins if `stop()` has given up waiting for the driver, and has returned.
        let leadership = self.shared.begin_term(token, sent_at, deadline)?;
        self.term = AnnouncedTerm::Promoted { token, failure: None };

        self.events.send(&Event::Promoted(leadership.clone()));
        self.log_promotion(token, sent_at);
        if let Some(calls) = &self.calls {
            self.promotion = Some(calls.promote(&self.handle, &leadership));
        }

        // A caller of `step_down(pause)` may be waiting for this win to be released. Its `pause` ran out while the
        // attempt was in flight, so the machine has kept the win, and no release will follow.
        self.answer_release_waiters(&Ok(()));
        let error = self.handle.leader_work.start(&self.handle.shard, leadership).err()?;
        self.report_failed_job(token, error);
        Some(Input::JobFailed { token })
    }

    /// Logs a promotion, and forgets the previous holder's lease. If that lease had expired unreleased by `sent_at`,
    /// when the winning attempt was sent, the message names its holder.
    fn log_promotion(&mut self, token: u64, sent_at: Instant) {
        let group = self.handle.group.name();
        match self.awaited_lease.take() {
            Some((holder, expiry)) if sent_at >= expiry => log::info!(
                "group {group:?}: promoted, token {token}, after the lease of {} had expired; no release was announced",
                shortened(holder.as_str())
            ),
            _ => log::info!("group {group:?}: promoted, token {token}"),
        }
    }

    /// Moves the term's deadline after a renewal. Returns `RenewedTooLate` if the term can no longer be extended.
    ///
    /// `sent_at` is when the renewal was sent. `left` is how close the lease came to expiring, for the metrics.
    fn extend_term(&self, sent_at: Instant, deadline: Instant, left: Duration) -> Option<Input> {
        let is_in_time = self.shared.renew_term(sent_at, deadline);
        self.shared.measure(|measurements| measurements.renewed(left, self.timing.ttl));
        log::trace!("group {:?}: renewed", self.group().name());

        // The old deadline may have passed since the machine checked it. `is_leader()` was then false, so the term must end.
        if is_in_time { None } else { Some(Input::RenewedTooLate) }
    }

    /// Ends a term: `is_leader()` turns false, `lost()` disconnects, the event is sent, and `on_demote` is queued.
    ///
    /// The job's clean-up counts from `decided_at`. Returns `Input::Tick` if the callbacks or a reader may have missed this
    /// term, so that the machine stops waiting for them.
    fn demote(&mut self, end: TermEnd, decided_at: Instant, hold: Option<Hold>) -> Option<Input> {
        let TermEnd { token, reason, .. } = end;
        // The user never heard of a term that was won after `stop()` had returned, so it gets no demotion either.
        if !self.term.is_promoted_with(token) {
            return None;
        }
        let clean_up = Arc::new(CleanUp::begin(token, reason, decided_at, self.timing));
        self.term = AnnouncedTerm::Demoted { clean_up: Arc::clone(&clean_up), is_open: hold.is_some() };

        if reason == Reason::Lost {
            self.shared.set_lease_until(None);
        }
        let demotion = self.end_shared_term(token, reason);
        self.events.send(&Event::Demoted(demotion.clone()));
        self.log_demotion(end);

        if reason == Reason::Lost {
            clean_up.lease_vanished(demotion.deadline);
        }
        let is_skipped = self.queue_on_demote(demotion, clean_up) == DemoteOutcome::TermSkipped;
        (is_skipped || hold == Some(Hold::Reader)).then_some(Input::Tick)
    }

    /// Ends the term for the user's threads, and returns the demotion to announce.
    fn end_shared_term(&self, token: u64, reason: Reason) -> Demotion {
        // Read the deadline first, because `end_term` forgets it.
        let deadline = self.shared.deadline();
        // If the periodic job of `every` is in a run, mark that run as interrupted. This must come first too:
        // `end_term` wakes the job, which may then finish the run.
        self.shared.note_demotion(reason);

        let ended_at = self.shared.end_term();
        Demotion::new(token, reason, ended_at, deadline.unwrap_or(ended_at))
    }

    fn log_returned_jobs(&self, lasted: Duration, pause: Duration) {
        let (cause, advice) = if self.handle.leader_work.is_users() {
            ("the leader work has returned", "if it is due only once in each term, move it to on_promote")
        } else {
            (
                "the spawned jobs have returned, and nothing has called alive() since",
                "under a heartbeat, a job must keep running",
            )
        };
        let message = format!(
            "stepping down after {lasted:.1?}, because {cause}; this instance contends again in {pause:?}; {advice}"
        );
        self.handle.log_counted(Topic::JobsReturned, &message);
    }

    /// Logs a demotion, as a warning if nobody asked for it.
    fn log_demotion(&self, end: TermEnd) {
        let TermEnd { token, reason, is_in_call } = end;
        let group = self.handle.group.name();
        let or_idle =
            if reason == Reason::Silent && is_in_call { " or is idle in interruptible()" } else { "" };
        let message = format!("demoted, token {token}: {reason}{or_idle}");
        match reason {
            Reason::SteppedDown | Reason::Resigned | Reason::Stopped => {
                log::info!("group {group:?}: {message}");
            }
            // An outage demotes all shards at once, so repeated warnings are only counted.
            _ if self.handle.group.is_shard() => {
                // Failed jobs are counted separately from other causes.
                let by_job = reason.is_failure();
                self.handle.log_counted(Topic::DemotionOfShard { by_job }, &message);
            }
            _ => {
                log::warn!("group {group:?}: {message}");
                // The store's error that caused the demotion, if any, is logged next. It must not be muted as a repeat.
                self.handle.warnings.reset();
            }
        }
    }

    /// Queues `on_demote`, if there are callbacks. Those that are far behind skip the whole term instead.
    pub(super) fn queue_on_demote(&mut self, demotion: Demotion, clean_up: Arc<CleanUp>) -> DemoteOutcome {
        match (&self.calls, self.promotion.take()) {
            (Some(calls), Some(promotion)) => calls.demote(&promotion, demotion, clean_up),
            _ => DemoteOutcome::Queued,
        }
    }

    /// Makes this instance a follower again, and answers the callers that wait for the release. If the lease could not
    /// be released, they get an error, which is also reported.
    fn finish_release(&mut self, unreleased: Option<UnreleasedLease>, hold: Option<Hold>) {
        self.shared.update_status(|status| status.role = Role::Follower);

        let outcome = match unreleased {
            None => Ok(()),
            Some(UnreleasedLease { token, expires_at, work_runs, error }) => {
                let group = self.group().name();
                let held_back_by = hold.filter(|_| work_runs);
                let call = held_back_by.and(token).and_then(|token| self.shared.call_stage(token));
                Err(Error::unreleased(group, token, expires_at.time_left(), held_back_by, error)
                    .with_call_stage(call))
            }
        };
        if let Err(error) = &outcome {
            self.report_store_error(error.clone());
        }
        self.answer_release_waiters(&outcome);
        // If this was the last release, `stop()` returns its outcome.
        self.release_outcome = outcome;
    }

    /// Tells the status, the channels and `on_new_leader` who leads now.
    fn change_leader(&mut self, leader: Option<Leader>) {
        self.shared.update_status(|status| status.leader.clone_from(&leader));
        let event = Event::LeaderChanged(leader.clone());
        self.events.send(&event);
        log::debug!("group {:?}: {event:?}", self.group().name());

        if let Some(leader) = leader {
            self.queue_on_new_leader(leader);
        }
    }

    /// Queues `on_new_leader`, unless its last call was for the same leader and term.
    fn queue_on_new_leader(&mut self, leader: Leader) {
        if !self.handle.reports.has_on_new_leader || self.reported_leader.as_ref() == Some(&leader) {
            return;
        }
        self.reported_leader = Some(leader.clone());

        match &self.calls {
            // It must come after the `on_promote` or `on_demote` that led to it, so it passes through their queue.
            Some(calls) => calls.new_leader(&self.handle, leader),
            None => self.handle.reports.new_leader(Arc::clone(&self.handle), leader),
        }
    }

    /// Sends the last event, and stores the outcome that `stop()` returns.
    fn finish_stop(&mut self, hold: Option<Hold>) {
        self.stage = ElectionStage::Stopped;
        self.events.send_stopped();

        // `stop()` must fail if the job may still run. `check_health` returns the error for one that has outlasted the
        // grace period.
        let guard_outcome = if hold.is_some() { self.shared.check_health() } else { Ok(()) };
        self.shared.end_elector(self.release_outcome.clone().and(guard_outcome));
    }
}

/// Problems that the machine has found.
impl Election {
    /// Reports a clean-up that has outlasted its grace period, and makes `health()` fail until it finishes. Returns
    /// `CleanUpFailed` instead if it never will. `ended_at` is when the term ended.
    fn report_overrun(
        &mut self,
        token: u64,
        ended_at: Instant,
        hold: Option<Hold>,
        requests: &mut Vec<IoRequest>,
    ) -> Option<Input> {
        // A clean-up that has panicked will never finish, so the machine must stop waiting for it.
        if self.shared.has_failed_clean_up() {
            self.report_delay(Topic::UnfinishedCleanUp, Error::clean_up_unfinished(token));
            return Some(Input::CleanUpFailed);
        }

        self.shared.update_status(|status| status.overrun = Some((token, ended_at)));
        let keeps_lease = self.machine.relies_on_lease();
        if keeps_lease {
            // Nobody else can take over, so a monitor must be able to name this instance.
            requests.push(self.record(JobScript::RecordOverrun { token }));
        }
        let call = self.shared.call_stage(token);
        self.report_delay(
            Topic::Overrun,
            Error::overrun(token, ended_at.elapsed(), hold?, keeps_lease, call),
        );
        None
    }

    /// Reports a lease whose key never expires. It blocks every takeover until somebody deletes it.
    fn report_lease_without_expiry(&mut self, operation: Operation, holder: &InstanceId) {
        let group = self.group().name();
        let lease = self.group().lease();
        let message = if self.group().has_custom_key() {
            // The value may be the user's data, so it stays out of the log.
            format!(
                "no instance can lead group {group:?}, because another program has set the key {lease:?} without an expiry; \
                 {NO_EXPIRY_ADVICE}"
            )
        } else {
            format!(
                "the lease of group {group:?} is held by {holder} without an expiry, so it never ends; \
                 delete the key {lease} if nobody needs it"
            )
        };
        self.report_store_error(Error::misconfigured(operation, message));
    }

    /// Reports that the leader's `strict` settings are not safe beside this instance's.
    fn report_strict_mismatch(
        &mut self,
        operation: Operation,
        holder: &InstanceId,
        holder_strictness: Option<Strictness>,
    ) {
        let message = format!(
            "{holder}, which leads group {:?}, is {}, and this instance is {}; \
             all instances of a group must be alike, except that replica counts above 0 may differ by one, \
             and longest ttls may differ if no instance's ttl exceeds any of them",
            self.group().name(),
            describe_strictness(holder_strictness),
            describe_strictness(self.timing.strict),
        );
        self.report_store_error(Error::misconfigured(operation, message));
    }

    fn log_restored_lease(&self) {
        let lost = if self.shared.has_checkpoint() { "the lease or the checkpoint" } else { "the lease" };
        let message = format!(
            "Redis had lost {lost}, so this leader has put it back and keeps its term; a restart, a failover, \
             a flush or an eviction can cause that, and can lose other data too, such as tasks"
        );
        self.handle.log_counted(Topic::LeaseRestored, &message);
    }

    fn log_parked_lease(&self, remaining: Duration, has_seen_term: bool) {
        let message = if has_seen_term {
            format!(
                "Redis was away or has lost the lease, and its holder may still be working, so no other instance can take \
                 over for {remaining:.1?}; a restart, a failover, a flush or an eviction can lose other data too, such as tasks"
            )
        } else {
            format!(
                "no leader for {remaining:.1?}, since this server is new or may have lost a lease that is still valid"
            )
        };
        self.handle.log_counted(Topic::LeaseParked, &message);
    }

    fn log_leader_below_floor(&self, token: u64, floor: u64) {
        let message = format!(
            "the leader's token {token} is below an earlier term's {floor}, so a fence may reject its writes; a failover or a \
             loss of data can cause that; the leader is asked to resign, and the next term gets a larger token"
        );
        self.handle.log_counted(Topic::LeaderBelowFloor, &message);
    }

    fn log_token_far_ahead(&self, token: u64, by: Duration) {
        let message = format!(
            "token {token} is {by:?} ahead of the store's time; a clock was wrong once, or a fence had such a token"
        );
        self.handle.log_counted(Topic::TokenFarAhead, &message);
    }
}

fn describe_strictness(strict: Option<Strictness>) -> String {
    match strict {
        Some(Strictness { replicas, longest }) => {
            format!("strict with {replicas} replicas and a longest ttl of {longest:?}")
        }
        None => "not strict".to_owned(),
    }
}
