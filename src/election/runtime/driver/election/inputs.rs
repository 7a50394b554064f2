//! Before the machine decides: commands become inputs, and inputs update the status and the metrics.
//!
//! A function that returns an `Input` only prepares the change: the machine makes it when it gets that input. `None`
//! means that the machine has nothing to do. `Input::Tick` makes it look at the job again, and send a release that no
//! longer has to wait.
//!
//! A command can arrive after its term has ended, so it names the term by its `token`. `election/runtime.rs` defines job,
//! clean-up, guard and overrun.

use std::time::Duration;

use crossbeam_channel::Sender;

use super::{AnnouncedTerm, Election};
use crate::base::Instant;
use crate::election::leadership::{Event, IfEnded};
use crate::election::model::{Answer, Error, ErrorKind, Hold, Operation, RenewErrorPolicy};
use crate::election::rules::machine::Input;
use crate::election::runtime::commands::Command;
use crate::election::runtime::warnings::Topic;
use crate::election::store::CallError;

impl Election {
    /// Accepts a command from another thread. Returns an input if the command concerns the machine.
    pub(crate) fn accept(&mut self, command: Command) -> Option<Input> {
        match command {
            Command::Stop => Some(Input::Stop),
            Command::OutageEnded => Some(Input::OutageEnded),
            Command::WorkReturned { token } => Some(Input::WorkReturned { token }),
            Command::RenewNow => Some(Input::RenewNow),
            Command::FenceAhead { highest } => Some(Input::FenceAhead { highest }),
            Command::StepDown { pause, failure, done } => Some(self.step_down(pause, failure, done)),
            Command::SetCandidate { is_candidate, done } => Some(self.set_candidate(is_candidate, done)),
            Command::Rebalance { longest_start } => Some(self.rebalance(longest_start)),
            Command::DoneWithTerm { token } => Some(self.done_with_term(token)),
            Command::Fail { token, error, if_ended } => self.fail_term(token, error, if_ended),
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
            Command::Ask { .. } => None,
        }
    }

    /// Has the machine end the present term, and not contend for `pause`. `done` is answered after the release. With a
    /// `failure`, the term is recorded as failed, unless it has already ended. The caller has reported the failure
    /// itself.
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

    /// Has the machine switch contention on or off. Switching it off ends the present term, so `done` is then answered
    /// only after the release. `done` is `None` if no caller waits.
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

    /// Gives a shard up, so that another instance can take it. A service cannot be stopped while it is starting, so its
    /// grace period is postponed until the start returns, or the term is `longest_start` old.
    fn rebalance(&mut self, longest_start: Duration) -> Input {
        if let Some(leadership) = self.shared.leadership() {
            self.starting_until = Some(leadership.since() + longest_start);
        }
        Input::SetCandidate(false)
    }

    /// Handles user code that no longer needs this term: steps down if the term still lasts, and otherwise checks
    /// whether its release can go ahead.
    fn done_with_term(&self, token: u64) -> Input {
        if self.term.is_promoted_with(token) {
            // `wait` is the longest time between a follower's attempts, so this pause lets another instance take over.
            Input::StepDown { pause: self.timing.wait }
        } else {
            // The release may have been waiting for the term's last guard to be dropped, or for its service's start to
            // return.
            Input::Tick
        }
    }

    /// Reports that the job of this term has failed, and has the machine end the term. If the term has already ended,
    /// `if_ended` says whether to report the failure anyway or to ignore it.
    fn fail_term(&mut self, token: u64, error: Error, if_ended: IfEnded) -> Option<Input> {
        let has_ended = !self.term.is_promoted_with(token);
        if has_ended && if_ended == IfEnded::Ignore {
            return None;
        }
        self.report_failed_job(token, error);
        Some(Input::JobFailed { token })
    }

    /// Gives up a term whose job still waits in the callbacks' queue, so that another instance can run the job. The
    /// driver calls this when it finds a callback stuck, and again when that callback has returned.
    ///
    /// A job that has started keeps its lease, because the stuck callback blocks the `on_demote` that may stop it.
    pub(crate) fn yield_unstarted_term(&mut self) -> Option<Input> {
        if !self.job_waits_for_callbacks() {
            return None;
        }
        let message = "the job could not start, because an earlier callback has not returned";
        self.term.set_failure(Error::new(ErrorKind::Failed, message));
        // No pause is needed: `Input::SetBlocked` keeps the instance from contending while the callback is stuck.
        Some(Input::StepDownFailed { pause: Duration::ZERO })
    }

    /// Whether the present promotion is still in the callbacks' queue, and no leader work has gone ahead without it.
    fn job_waits_for_callbacks(&self) -> bool {
        let (Some(calls), Some(term)) = (&self.calls, &self.promotion) else { return false };
        // Leader work waits only if there is an `on_promote`.
        let has_work_begun = !calls.rules.has_on_promote && self.shared.has_guard(Hold::LeaderWork);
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
            // The machine is about to stop waiting for a clean-up that has panicked, so the shared state must stop too.
            Input::CleanUpFailed => self.shared.clear_failed_clean_up(),
            _ => {}
        }
    }

    /// Counts the releases of other instances for the status. An instance that is named as the successor gets both
    /// `NamedSuccessor` and `ReleaseNotified` for one release, and must count only one of them. Both carry the token
    /// of the released term.
    fn count_notification(&mut self, input: &Input) {
        let is_new = match *input {
            Input::NamedSuccessor { token } => {
                let was_counted_as_successor = self.successor_of == Some(token);
                self.successor_of = Some(token);
                !was_counted_as_successor
            }
            Input::ReleaseNotified { token } => {
                // An outdated notification is for this instance's own release, or for an earlier one.
                let is_outdated = self.machine.is_outdated(token);
                let was_counted_as_successor = self.successor_of == Some(token);
                !is_outdated && !was_counted_as_successor
            }
            _ => false,
        };
        if is_new {
            self.shared.update_status(|status| status.counters.notifications += 1);
        }
    }

    /// Remembers whose lease this instance waits for, so that a promotion can log that the lease had to expire.
    fn track_awaited_lease(&mut self, input: &Input) {
        match input {
            // A parked lease is withheld after a possible loss or reserved for a standby, so it has no holder to name.
            Input::Answer { result: Ok(Answer::Held(lease)), .. } if !lease.is_parked() => {
                self.awaited_lease = match lease.remaining {
                    Some(remaining) if lease.holder != self.id => {
                        Some((lease.holder.clone(), self.sent_at + remaining))
                    }
                    // The lease never expires, or is this instance's own.
                    _ => None,
                };
            }
            // After a release, or a time without contending, the expiry no longer explains when this instance is
            // promoted.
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
            // The machine moves the deadline, with `Effect::Renewed` or `Effect::LeaseKept`.
            Answer::Renewed { .. } => {}
            // The machine restores the lease, or ends the term as lost.
            _ if let AnnouncedTerm::Promoted { token, .. } = self.term
                && answer.lacks_term_of(&self.id, token) => {}
            // Raising the floor leaves the lease alone.
            Answer::Recorded => {}
            // Any other answer, even a newly acquired lease, means that the latest term's lease is gone.
            _ => self.note_vanished_lease(),
        }

        self.shared.measure(|measurements| measurements.answered(round_trip));
        let mut failing_since = None;
        self.shared.update_status(|status| {
            status.has_answered = true;
            failing_since = status.failing_since.take();
        });
        // The coordinator logs it once for all shards.
        if let Some(since) = failing_since.filter(|_| !self.group().is_shard()) {
            self.handle.warnings.log_recovery(self.group().name(), since);
        }
    }

    /// Counts a failed operation, and shows in the status that the store is failing. A failed renewal that will be
    /// retried is also logged, because the machine does not report it.
    fn note_failed_operation(&self, error: &CallError) {
        let now = Instant::now();
        self.shared.measure(|measurements| measurements.failed(error.class()));
        self.shared.set_last_failed_operation(Error::store_failing(self.group().name(), error.clone()));

        let renewal_error = self.retried_renewal_error(error);
        if let Some(error) = &renewal_error {
            self.handle.warnings.log(error);
        }

        self.shared.update_status(|status| {
            status.failing_since.get_or_insert(self.sent_at);
            if let Some(error) = renewal_error {
                status.last_error = Some((error, now));
            }
        });
    }

    /// The error for the log and the status, if the failed operation is a renewal that the machine will retry. The machine
    /// does not report such a failure, but the term is at risk all the same.
    fn retried_renewal_error(&self, error: &CallError) -> Option<Error> {
        // During a term, the machine only renews and restores.
        let is_retried_renewal =
            self.term.is_promoted() && self.timing.renew_error == RenewErrorPolicy::Retry;
        is_retried_renewal.then(|| Error::store(Operation::Renew, self.group().name(), error.clone()))
    }
}
