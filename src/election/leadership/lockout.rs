//! When a leader makes way because its job cannot connect to Redis.
//!
//! A job has other connections than its election. So an instance that can open no new one, as after a change of password that
//! has missed it, may renew its lease for ever without doing the job. It is *locked out*.
//!
//! The error does not tell whether the other instances would get it too, so the leader asks them:
//!
//! 1. It leaves a request in the term key, over the election's connection (`seek_volunteer.lua`).
//! 2. A standby sees that with its next attempt, and answers over a new connection (`store/redis/session/volunteer.rs`). If
//!    that works, it is the *volunteer*. A crontab's machines make no such attempts. They answer when they poll its
//!    record, over the connection that their jobs use.
//! 3. If the job still fails 10 s later, the fault is the leader's own, and it makes way for the volunteer.

use std::error::Error;
use std::iter;
use std::time::Duration;

use super::Leadership;
use crate::base::{Instant, random};
use crate::election::model::{Answer, JobAnswer, JobScript, LeaseOperation, LeaseScript, keys};
use crate::redis::{CallError, ErrorClass, ErrorCode, Outcome};

/// How often a leader that is locked out asks for a volunteer.
const ASK_EVERY: Duration = Duration::from_secs(4);
/// Each thread of a queue's leader has a watch. In lockstep, one of them could always overwrite another's request.
const JITTER: Duration = Duration::from_secs(1);

/// Follows the attempts of a leader's job.
#[derive(Clone, Debug, Default)]
pub(crate) struct LockoutWatch {
    /// `None` unless the last attempt was locked out.
    lockout: Option<Lockout>,
}

#[derive(Clone, Copy, Debug)]
struct Lockout {
    since: Instant,
    ask_at: Instant,
}

impl LockoutWatch {
    /// What to tell the user, before the job's error.
    pub(crate) const MESSAGE: &str = "this instance steps down, because its work cannot connect to Redis or lacks a permission, and a standby can take over";

    /// Notes an attempt, and returns whether the leader should make way. `cause` is the attempt's error if it was locked out.
    ///
    /// Asking for a volunteer blocks for at most `ASK_LIMIT`.
    pub(crate) fn should_make_way<E>(&mut self, leadership: &Leadership, cause: Option<&E>) -> bool
    where
        E: Error + 'static,
    {
        let Some(cause) = cause else {
            self.reset();
            return false;
        };
        self.note_failure(Instant::now(), random(), |lasted| seek_volunteer(leadership, cause, lasted))
    }

    /// Notes that the job is not locked out.
    pub(crate) fn reset(&mut self) {
        self.lockout = None;
    }

    /// Notes an attempt that was locked out, and returns whether the leader should make way.
    ///
    /// If it is time to ask for a volunteer, calls `ask` with the lockout's duration. `dice` is a random number from 0 to 1.
    pub(in crate::election) fn note_failure(
        &mut self,
        now: Instant,
        dice: f64,
        ask: impl FnOnce(Duration) -> Option<Answer>,
    ) -> bool {
        let pause = ASK_EVERY - JITTER + JITTER.mul_f64(2.0 * dice);
        let lockout = self.lockout.get_or_insert(Lockout { since: now, ask_at: now + pause });
        if now < lockout.ask_at {
            return false;
        }
        lockout.ask_at = now + pause;
        ask(now.saturating_duration_since(lockout.since)) == Some(Answer::Job(JobAnswer::Volunteered))
    }
}

/// Asks the store for a volunteer. `None` if the term has ended, or the store does not answer.
fn seek_volunteer(
    leadership: &Leadership,
    cause: &(dyn Error + 'static),
    lasted: Duration,
) -> Option<Answer> {
    let group = leadership.group()?;
    // The only shards with such a job are those of a crontab, whose machines all poll one record.
    let group = if group.is_shard() { &group.crontab_record() } else { group };

    // Every volunteer reaches the node with the group's own keys.
    let unreachable_key = calls_in(cause)
        .find_map(CallError::unreachable_key)
        .filter(|key| keys::hash_tag(key) != group.hash_tag())
        .map(Box::from);
    let script = JobScript::SeekVolunteer { token: leadership.token(), lasted, unreachable_key };
    let request = LeaseOperation::new(group, LeaseScript::Job(script));
    if leadership.is_valid() { leadership.ask_store(request) } else { None }
}

/// Whether a call has failed to connect or to log in.
pub(crate) fn is_connect_error(error: &(dyn Error + 'static)) -> bool {
    let Some(call) = calls_in(error).next() else { return false };
    let is_unsent = call.outcome() == Outcome::NotSent;
    match call.code() {
        None => is_unsent,
        Some(ErrorCode::NoAuth | ErrorCode::WrongPass) => true,
        // Proxies refuse a login with codes of their own. A transient refusal, as by a full server, is nobody's own fault.
        Some(_) => is_unsent && calls_in(error).any(|call| call.class() == ErrorClass::Permanent),
    }
}

/// Whether a call about the group's record has failed to connect, or lacks a permission. A volunteer uses the same
/// commands, so it has neither fault.
pub(crate) fn is_record_inaccessible(error: &(dyn Error + 'static)) -> bool {
    let is_denied = matches!(
        CallError::code_in(error),
        Some(ErrorCode::NoPermission | ErrorCode::NoKeyPermission | ErrorCode::DeniedInScript)
    );
    is_denied || is_connect_error(error)
}

/// The failed calls among an error and its sources, the outermost first.
fn calls_in<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a CallError> {
    iter::successors(Some(error), |&error| error.source()).filter_map(|cause| cause.downcast_ref())
}

#[cfg(test)]
mod tests;
