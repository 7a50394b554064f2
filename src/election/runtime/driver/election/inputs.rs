//! Before the machine decides: commands become inputs, and inputs update the status and the metrics.

use std::time::Duration;

use crossbeam_channel::Sender;

use super::Election;
use crate::base::Instant;
use crate::election::leadership::{Event, IfEnded};
use crate::election::model::{Answer, Error, ErrorKind, Operation, RenewErrorPolicy};
use crate::election::rules::machine::Input;
use crate::election::runtime::commands::Command;
use crate::election::runtime::warnings::Topic;
use crate::election::runtime::work::clean_up::LeaseEnd;
use crate::election::store::CallError;

impl Election {
    /// Accepts a command from another thread. Returns an input if the command concerns the machine.
    pub(crate) fn accept(&mut self, command: Command) -> Option<Input> {
        match command {
            Command::Stop => Some(Input::Stop),
            Command::RenewNow => Some(Input::RenewNow),
            Command::StepDown { pause, failure, done } => Some(self.step_down(pause, failure, done)),
            Command::SetCandidate { is_candidate, done } => Some(self.set_candidate(is_candidate, done)),
            Command::Rebalance { longest_start } => Some(self.rebalance(longest_start)),
            Command::EndTerm { token } => Some(self.end_term(token)),
            Command::Fail { token, error, if_ended } => self.fail_term(token, error, if_ended),
            Command::StartWork { token, reply } => self.permit_work(token, &reply),
            Command::WorkReturned { token, failure, noted } => {
                Some(self.work_returned(token, failure, noted))
            }
            Command::CallbacksReturned { token } => self.callbacks_returned(token),
            Command::Subscribe(subscriber) => {
                if let Some(sender) = subscriber.into_sender() {
                    self.events.subscribe(sender);
                }
                None
            }
            Command::ReportDelay(error) => {
                self.report_delay(Topic::WorkHeldUp, error);
                None
            }
            Command::SendErrorEvent(error) => {
                self.events.send(&Event::Error(error));
                None
            }
            // The driver's loop sends this straight to the store.
            Command::Look { .. } => None,
        }
    }

    /// Answers `done` after the release. With a `failure`, the present term is recorded as failed.
    fn step_down(
        &mut self,
        pause: Duration,
        failure: Option<Error>,
        done: Sender<Result<(), Error>>,
    ) -> Input {
        self.release_waiters.push(done);
        match failure {
            Some(error) if self.term.is_promoted() => {
                self.term.set_failure(error);
                Input::StepDownFailed { pause }
            }
            _ => Input::StepDown { pause },
        }
    }

    /// Answers `done` at once if this instance becomes a candidate, and otherwise after the release.
    fn set_candidate(&mut self, is_candidate: bool, done: Option<Sender<Result<(), Error>>>) -> Input {
        if let Some(done) = done {
            if is_candidate {
                // The caller may have timed out.
                done.try_send(Ok(())).ok();
            } else {
                self.release_waiters.push(done);
            }
        }
        Input::SetCandidate(is_candidate)
    }

    /// Gives a shard up. A service that is still starting keeps the lease until the term is `longest_start` old.
    fn rebalance(&mut self, longest_start: Duration) -> Input {
        if let Some(leadership) = self.shared.leadership() {
            self.starting_until = Some(leadership.since() + longest_start);
        }
        Input::SetCandidate(false)
    }

    /// Steps down from this term. If it has already ended, lets the machine check whether the release can go ahead.
    fn end_term(&self, token: u64) -> Input {
        if self.term.is_promoted_with(token) {
            Input::StepDown { pause: self.timing.wait }
        } else {
            // Its last guard may be gone, or its service's start may have returned.
            Input::Tick
        }
    }

    /// Reports that the job of this term has failed, and has the machine end the term.
    fn fail_term(&mut self, token: u64, error: Error, if_ended: IfEnded) -> Option<Input> {
        let has_ended = !self.term.is_promoted_with(token);
        if has_ended && if_ended == IfEnded::Ignore {
            return None;
        }
        self.report_failed_job(token, error);
        Some(Input::JobFailed { token })
    }

    /// Tells a caller of `Elector::run` whether it may run its work in this term.
    fn permit_work(&mut self, token: u64, reply: &Sender<Result<(), Error>>) -> Option<Input> {
        if let Err(refusal) = self.check_work_may_start(token) {
            reply.try_send(Err(refusal)).ok();
            return None;
        }
        if reply.try_send(Ok(())).is_err() {
            // The caller no longer waits, so it runs nothing.
            return None;
        }

        self.is_work_running = true;
        Some(Input::WorkStarted { token })
    }

    fn check_work_may_start(&self, token: u64) -> Result<(), Error> {
        if !self.term.is_promoted_with(token) || !self.shared.is_leader() {
            return Err(Error::not_leading(token));
        }
        if self.is_work_running {
            return Err(Error::work_runs_already(token));
        }
        Ok(())
    }

    /// Notes the end of the leader work, and reports its failure, if any.
    fn work_returned(&mut self, token: u64, failure: Option<Error>, noted: Option<Sender<()>>) -> Input {
        self.is_work_running = false;
        self.finish_clean_up_if_done(self.shared.is_guarded());
        // Wakes a caller of `Elector::run`, which must no longer find an overrun.
        drop(noted);

        let has_failed = failure.is_some();
        if let Some(error) = failure {
            self.report_failed_job(token, error);
        }
        Input::WorkReturned { token, has_failed }
    }

    /// Stops waiting for the callbacks of this term. The tick lets its release go ahead.
    fn callbacks_returned(&mut self, token: u64) -> Option<Input> {
        let pending = self.pending_callbacks.as_ref()?;
        if pending.leadership.token() != token {
            return None;
        }
        self.pending_callbacks = None;
        Some(Input::Tick)
    }

    /// Gives up a term whose job cannot start because a callback is stuck. A job that has started keeps its lease, since
    /// nothing could stop it.
    pub(crate) fn yield_unstarted_term(&mut self) -> Option<Input> {
        if !self.job_waits_for_callbacks() || !self.term.is_promoted() {
            return None;
        }
        let message = "the job could not start, because an earlier callback has not returned";
        self.term.set_failure(Error::new(ErrorKind::Failed, message));
        Some(Input::StepDownFailed { pause: Duration::ZERO })
    }

    /// Whether the latest promotion is still in the callbacks' queue, and no leader work has gone ahead without it.
    fn job_waits_for_callbacks(&self) -> bool {
        let (Some(calls), Some(term)) = (&self.calls, &self.pending_callbacks) else { return false };
        // Leader work waits only if there is an `on_promote`.
        let has_work_begun = self.is_work_running && !calls.rules.has_on_promote;
        calls.is_promotion_queued(term) && !has_work_begun
    }
}

impl Election {
    /// Updates the status, the metrics and our notes for the log, before the machine gets this input.
    pub(super) fn note_input(&mut self, input: &Input) {
        self.count_notification(input);
        self.track_awaited_lease(input);
        match input {
            Input::Answer { result: Ok(answer), .. } => self.note_answer(answer),
            Input::Answer { result: Err(error), .. } => self.note_failed_operation(error),
            Input::CleanUpFailed => self.shared.clear_failed_clean_up(),
            _ => {}
        }
    }

    /// Counts each release of another instance once, though its successor gets two notifications.
    fn count_notification(&mut self, input: &Input) {
        let is_new = match *input {
            Input::NamedSuccessor { token } => {
                let previous = self.successor_of.replace(token);
                previous != Some(token)
            }
            Input::ReleaseNotified { token } => {
                self.successor_of != Some(token) && !self.machine.is_outdated(token)
            }
            _ => false,
        };
        if is_new {
            self.shared.update_status(|status| status.counters.count_notification());
        }
    }

    /// Remembers whose lease this instance waits for, so that a promotion can log that the lease had to expire.
    fn track_awaited_lease(&mut self, input: &Input) {
        match input {
            Input::Answer { result: Ok(Answer::Held(lease)), .. } if !lease.is_parked() => {
                self.awaited_lease = match lease.remaining {
                    Some(remaining) if lease.holder != self.id => {
                        Some((lease.holder.clone(), self.sent_at + remaining))
                    }
                    _ => None,
                };
            }
            Input::ReleaseNotified { .. } | Input::NamedSuccessor { .. } | Input::SetCandidate(_) => {
                self.awaited_lease = None;
            }
            _ => {}
        }
    }

    /// Notes that the store has answered, and whether the lease still protects the latest term.
    fn note_answer(&self, answer: &Answer) {
        let round_trip = self.sent_at.elapsed();
        match answer {
            // The machine extends a running term, with `Effect::Renewed`.
            Answer::Renewed { .. } if self.term.is_promoted() => {}
            // The term has ended, and the lease was renewed for its clean-up.
            Answer::Renewed { .. } => {
                let protected_until = self.sent_at + (self.timing.ttl - self.timing.safety_margin);
                self.shared.update_status(|status| status.renewed_at = Some(self.sent_at));
                self.shared.set_lease_until(Some(protected_until));
            }
            // After any other answer, the latest term has no lease. A release was noted when it was sent.
            _ => self.note_lease_end(LeaseEnd::Vanished),
        }

        self.shared.measure(|measurements| measurements.answered(round_trip));
        self.shared.update_status(|status| status.failing_since = None);
    }

    /// Counts a failed operation, and shows in the status that the store is failing.
    fn note_failed_operation(&self, error: &CallError) {
        let now = Instant::now();
        self.shared.measure(|measurements| measurements.failed(error.class()));

        // The machine does not report a renewal that it retries. The log and the status do, since the term is at risk.
        let mut renewal_error = None;
        if self.term.is_promoted() && self.timing.renew_error == RenewErrorPolicy::Retry {
            let error = Error::store(Operation::Renew, self.group().name(), error.clone());
            self.handle.warnings.log(&error);
            renewal_error = Some(error);
        }

        self.shared.update_status(|status| {
            status.failing_since.get_or_insert(self.sent_at);
            if let Some(error) = renewal_error {
                status.last_error = Some((error, now));
            }
        });
    }
}
