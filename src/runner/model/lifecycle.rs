//! The states of a task, and the transitions between them.
//!
//! A task's state is not a field: it is the place where the task is stored.
//!
//! | state | where the task is |
//! |---|---|
//! | delayed | in the sorted set of delayed tasks |
//! | limited | outside the stream, held back by a rate or concurrency limit |
//! | waiting | in the stream, not yet delivered |
//! | held | pending, with heartbeats from the instance that has fetched it or runs it |
//! | idle | pending, without heartbeats |
//! | failing | in the sorted set of retries |
//! | dead | in the stream of dead letters |
//! | ended | acknowledged or removed |
//!
//! When a held task fails, [`RetryLimits::transition`] chooses its [`Transition`] from its [`Counts`]. The other
//! transitions follow directly from their event.
//!
//! | from | event | to |
//! |---|---|---|
//! | | dispatched with a delay | delayed |
//! | | dispatched, or its schedule is due | waiting |
//! | | dispatched, and a limit has no permit left | limited |
//! | limited | it has a permit of each of its limits | waiting |
//! | held | about to start, but a limit has no permit left | limited |
//! | delayed | due | waiting |
//! | delayed | due, but another task holds its unique lock | ended |
//! | delayed | due, but invalid or repeatedly too large to move | dead |
//! | waiting | fetched | held |
//! | held | the leader could not take its unique lock for it | waiting, or ended if another task holds the lock |
//! | held | it succeeds, or [belongs to another group](belongs_to_other_group) | ended |
//! | held | cancelled, and it has not started or has returned | ended |
//! | held | about to start for the first time, but past its deadline | ended, or dead if it may have started |
//! | held | [`Transition::Handled`] | ended |
//! | held | [`Transition::Retry`] | failing, or waiting if it has no delay |
//! | held | [`Transition::DeadLetter`] | dead |
//! | held | [`Transition::HandBack`], it has waited too long for a worker, or it is a suspect and must wait | idle |
//! | held | [`Transition::Abandon`], or the server cannot store its retry or dead letter | idle |
//! | held | its instance stops, dies, is cut off or loses the reply to the fetch | idle |
//! | idle | reclaimed; the previous holder ignores a later failure | held |
//! | idle | still too large to read at its [last delivery](RetryLimits::last_delivery) | dead |
//! | failing | due | waiting |
//! | failing | its payload was unreadable, and an idle instance can read it | held |
//! | dead | requeued | waiting, or delayed if it died there |
//! | dead | deleted, or past the retention limits | ended |
//! | held | its queue is paused before it starts | idle |
//! | delayed, limited, waiting, failing | cancelled | ended |
//! | limited, waiting, failing | replaced by a task with the same coalescing key | ended |
//! | held | it fails while such a task waits | ended |
//! | any but held | purged | ended |

use std::time::Duration;

use super::counts::{Counts, GivenUp};
use super::entry::Entry;
use super::message::Retried;
use super::retry::NextAttempt;
use super::workflow::is_batch_of_other_group;
use crate::base::millis;
use crate::runner::error::Error;

/// What [`Client::cancel`](crate::runner::Client::cancel) has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cancellation {
    /// The task waited in the queue, for its time, or for a retry. It was removed, and never starts again.
    Removed,
    /// An instance has fetched the task, which may run. It is asked to end, and is not tried again.
    Requested,
    /// There is no such task: it has ended, is a dead letter, or never existed.
    NotFound,
}

/// Why a task did not succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind<'a> {
    /// The run failed. The next one may succeed, unless the error says otherwise.
    Failed(NextAttempt),
    /// The run failed after a stop or an outage had asked it to end.
    Interrupted(NextAttempt),
    /// This instance does not know the task. `has_waited` is whether the entry has waited long enough for one that does.
    UnknownTask { name: &'a str, has_waited: bool },
    /// This instance cannot read the payload. A newer or older one may.
    UnreadablePayload,
    /// No instance will run it: its message is invalid, it has crashed too often, or it was given up before.
    Permanent,
}

/// How a held task that did not succeed leaves this instance.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Transition {
    /// The callback for failed tasks has taken care of it.
    Handled,
    /// The task waits with these counts: for this delay, or else for its backoff.
    Retry(Option<Duration>, Counts),
    DeadLetter,
    /// The entry stays pending for another instance, and this delivery does not count.
    HandBack(NextInstance),
    /// The entry stays pending as it is, and is reclaimed after the reclaim delay.
    Abandon,
}

/// Which instance takes an entry over, and when.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum NextInstance {
    /// Any instance, after the reclaim delay.
    AnyAfterDelay,
    /// For a suspect: an instance that has room for one, at once, and any other after this time or the reclaim delay.
    TakesSuspect(Duration),
    /// Any instance, at once.
    AnyAtOnce,
    /// An instance that knows this task, at once, and any other one after the entry has waited for that.
    KnowsTask(String),
}

/// How often a task, and then the callback for failed tasks, is tried.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetryLimits {
    pub(crate) retries: u32,
    pub(crate) callback_tries: u32,
    pub(crate) callback_pause: Duration,
    /// Its crashes may be another task's fault, so it can run beyond its last attempt.
    pub(crate) is_spared: bool,
}

/// How many crashes a task survives at least. There is a limit because the task may be what kills its processes.
pub(crate) const MIN_CRASHES: u32 = 3;
/// How long a task waits for an instance that knows it and can read its payload, before it is given up.
pub(crate) const UNKNOWN_TASK_WAIT: Duration = Duration::from_secs(60 * 60);
/// The range of the pauses before an unreadable payload is offered again. They grow slowly, since a busy instance
/// gets it only by chance.
const SHORTEST_OFFER_MS: u64 = 100;
pub(crate) const LONGEST_OFFER_MS: u64 = 60_000;

impl RetryLimits {
    /// The last attempt that runs the task: its tries, and some more for crashes. The callback's tries are stored as
    /// later attempts, so the formula is part of the stored format.
    pub(crate) fn last_attempt(self) -> u32 {
        self.retries.saturating_add(1).saturating_add(MIN_CRASHES.max(self.callback_tries.saturating_sub(1)))
    }

    /// How far this attempt is beyond the last.
    pub(crate) fn extra_attempts(self, counts: &Counts) -> u32 {
        counts.attempts.saturating_sub(self.last_attempt())
    }

    /// The delivery at which an entry that never arrives is given up.
    pub(crate) fn last_delivery(self) -> u32 {
        self.last_attempt().saturating_add(self.callback_tries.saturating_sub(1))
    }

    /// Whether a failure of this attempt leads to another.
    pub(crate) fn has_retry(self, counts: &Counts, stores_retry: bool) -> bool {
        let failures = counts.attempts.saturating_sub(if stores_retry { counts.crashes } else { 0 });
        failures <= self.retries && (self.is_spared || counts.attempts < self.last_attempt())
    }

    /// Decides what happens to a task that did not succeed. If it is given up, this calls the callback for failed tasks,
    /// which returns whether it succeeded, or `None` if there is none.
    ///
    /// Without `stores_retry` a failed task stays pending, and so its failures cannot be told from crashes.
    pub(crate) fn transition(
        self,
        failure: FailureKind<'_>,
        error: &Error,
        counts: Counts,
        stores_retry: bool,
        call_callback: impl FnOnce() -> Option<bool>,
    ) -> Transition {
        use FailureKind::{Failed, Interrupted, UnknownTask, UnreadablePayload};
        use NextAttempt::{After, ByBackoff, Postponed};
        let has_retry = self.has_retry(&counts, stores_retry);
        match failure {
            Failed(ByBackoff | After(_)) if has_retry && !stores_retry => Transition::Abandon,
            Failed(ByBackoff) if has_retry => Transition::Retry(None, Counts { unreadable_ms: 0, ..counts }),
            Failed(After(delay)) if has_retry => {
                Transition::Retry(Some(delay), Counts { unreadable_ms: 0, ..counts })
            }
            Interrupted(ByBackoff) => Transition::HandBack(NextInstance::AnyAtOnce),
            Failed(Postponed(delay)) | Interrupted(After(delay) | Postponed(delay)) => {
                Transition::Retry(Some(delay), counts.without_attempt())
            }
            UnknownTask { name, has_waited: false } => {
                Transition::HandBack(NextInstance::KnowsTask(name.to_owned()))
            }
            UnreadablePayload if counts.unreadable_ms < millis(UNKNOWN_TASK_WAIT) => {
                let pause = (counts.unreadable_ms / 4).clamp(SHORTEST_OFFER_MS, LONGEST_OFFER_MS);
                let counts =
                    Counts { unreadable_ms: counts.unreadable_ms + pause, ..counts.without_attempt() };
                Transition::Retry(Some(Duration::from_millis(pause)), counts)
            }
            _ => self.give_up(error, counts, call_callback()),
        }
    }

    fn give_up(self, error: &Error, counts: Counts, callback_succeeded: Option<bool>) -> Transition {
        let tries = counts.given_up.as_ref().map_or(1, |given_up| given_up.callback_tries.saturating_add(1));
        match callback_succeeded {
            Some(true) => Transition::Handled,
            Some(false) if tries < self.callback_tries => {
                let given_up =
                    Some(GivenUp::new(tries, self.last_attempt().saturating_add(tries - 1), error));
                Transition::Retry(Some(self.callback_pause), Counts { given_up, ..counts })
            }
            Some(false) | None => Transition::DeadLetter,
        }
    }
}

/// Whether an entry is another group's retry, or the final task of its batch. In a queue that keeps its entries for
/// other groups, each of them gets it.
pub(crate) fn belongs_to_other_group(entry: &Entry, group: &str, delete_on_ack: bool) -> bool {
    let is_of_other = |retried: Retried<'_>| !retried.group.is_empty() && retried.group != group;
    let is_others_final =
        || entry.finished_batch().is_some_and(|batch| is_batch_of_other_group(&batch.id, group));
    !delete_on_ack && (entry.retried().is_some_and(is_of_other) || is_others_final())
}

#[cfg(test)]
mod tests {
    use super::FailureKind::{Failed, Interrupted, Permanent, UnknownTask, UnreadablePayload};
    use super::NextAttempt::{After, ByBackoff, Never, Postponed};
    use super::*;
    use crate::runner::error::ErrorKind;

    const LATER: Duration = Duration::from_secs(7);
    const LIMITS: RetryLimits =
        RetryLimits { retries: 2, callback_tries: 5, callback_pause: LATER, is_spared: false };

    fn counts(attempts: u32, crashes: u32) -> Counts {
        Counts { attempts, crashes, ..Counts::default() }
    }

    fn next(failure: FailureKind<'_>, counts: Counts, callback: Option<bool>) -> Transition {
        LIMITS
            .transition(failure, &Error::new(ErrorKind::Panicked, "its own error"), counts, true, || callback)
    }

    /// The counts at the next delivery, after they were stored.
    fn redelivered(counts: &Counts) -> Counts {
        Counts::parse(counts.to_field().as_ref().map(String::as_bytes), counts.stored_attempts()).delivered(1)
    }

    #[test]
    fn a_task_gets_some_attempts_beyond_its_tries_for_crashes() {
        for (retries, callback_tries, last) in
            [(0, 1, 4), (2, 4, 6), (0, 5, 5), (3, 5, 8), (u32::MAX, 1, u32::MAX), (0, u32::MAX, u32::MAX)]
        {
            assert_eq!(RetryLimits { retries, callback_tries, ..LIMITS }.last_attempt(), last);
        }
    }

    #[test]
    fn only_a_tasks_own_failures_use_its_retries() {
        let unknown = |has_waited| UnknownTask { name: "mail", has_waited };
        for (failure, before, expected) in [
            (Failed(ByBackoff), counts(2, 0), Transition::Retry(None, counts(2, 0))),
            (Failed(After(LATER)), counts(2, 0), Transition::Retry(Some(LATER), counts(2, 0))),
            (Failed(ByBackoff), counts(3, 0), Transition::DeadLetter),
            (Failed(After(LATER)), counts(3, 0), Transition::DeadLetter),
            (Failed(Postponed(LATER)), counts(3, 0), Transition::Retry(Some(LATER), counts(2, 0))),
            (Failed(Never), counts(1, 0), Transition::DeadLetter),
            (Failed(ByBackoff), counts(6, 4), Transition::Retry(None, counts(6, 4))),
            (Failed(ByBackoff), counts(7, 6), Transition::DeadLetter),
            (Interrupted(ByBackoff), counts(3, 0), Transition::HandBack(NextInstance::AnyAtOnce)),
            (Interrupted(After(LATER)), counts(3, 0), Transition::Retry(Some(LATER), counts(2, 0))),
            (Interrupted(Never), counts(1, 0), Transition::DeadLetter),
            (unknown(false), counts(99, 0), Transition::HandBack(NextInstance::KnowsTask("mail".to_owned()))),
            (unknown(true), counts(1, 0), Transition::DeadLetter),
        ] {
            assert_eq!(next(failure, before.clone(), None), expected, "{failure:?} after {before:?}");
        }
    }

    #[test]
    fn an_unreadable_payload_is_offered_for_an_hour_without_using_an_attempt() {
        let (mut counts, mut waited) = (counts(1, 0), Duration::ZERO);
        while let Transition::Retry(Some(pause), stored) = next(UnreadablePayload, counts, None) {
            (counts, waited) = (redelivered(&stored), waited + pause);
            assert!(counts.attempts == 1 && waited.as_secs() <= 61 * 60, "{counts:?}");
        }
        assert!(waited >= UNKNOWN_TASK_WAIT);
    }

    #[test]
    fn a_callback_that_fails_has_its_own_tries_and_the_task_keeps_its_error() {
        let mut counts = counts(3, 0);
        for _ in 1..5 {
            let Transition::Retry(Some(LATER), stored) = next(Permanent, counts, Some(false)) else {
                panic!("no retry")
            };
            assert!(stored.stored_attempts() >= LIMITS.last_attempt(), "it is stored as given up");
            counts = redelivered(&stored);
        }
        let error = counts.given_up.as_ref().expect("it was given up").error();
        assert_eq!(
            (counts.attempts, error.kind(), &*error.to_string()),
            (3, ErrorKind::Panicked, "its own error")
        );
        assert_eq!(next(Permanent, counts.clone(), Some(true)), Transition::Handled);
        assert_eq!(next(Permanent, counts, Some(false)), Transition::DeadLetter);
    }

    #[test]
    fn counts_of_an_earlier_attempt_are_ignored() {
        let field = counts(3, 2).to_field().expect("there are crashes");
        assert_eq!(Counts::parse(Some(field.as_bytes()), 3), counts(3, 2));
        assert_eq!(Counts::parse(Some(field.as_bytes()), 0), counts(0, 0));
    }
}
