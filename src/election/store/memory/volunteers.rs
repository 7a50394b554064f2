//! What `seek_volunteer.lua` and `volunteer.lua` do outside a cluster. Times are Unix times.
//!
//! Only the simulation needs this, since no job is ever locked out of the embedded store.

use std::time::Duration;

use super::GroupKeys;
use crate::election::model::{Answer, InstanceId, JobAnswer, PARKED_PREFIX};
use crate::lua::constants::{OLDEST_VOLUNTEER_MS, YOUNGEST_VOLUNTEER_MS};

const YOUNGEST: Duration = Duration::from_millis(YOUNGEST_VOLUNTEER_MS);
const OLDEST: Duration = Duration::from_millis(OLDEST_VOLUNTEER_MS);

/// The fields `locked_out` and `volunteer`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StoredLockout {
    asked_at: Option<Duration>,
    answer: Option<(Duration, InstanceId)>,
}

impl GroupKeys {
    /// Names the volunteer as the successor if its answer is old enough. Leaves a request if this lockout has no answer.
    pub(crate) fn seek_volunteer(&mut self, token: u64, lasted: Duration, now: Duration) -> Answer {
        let standbys = &mut self.standbys;
        let recent = now - lasted.min(OLDEST)..=now;
        let answer = standbys.lockout.answer.clone().filter(|(at, _)| recent.contains(at));
        let Some((answered_at, volunteer)) = answer else {
            standbys.lockout.asked_at = Some(now);
            return Answer::Recorded;
        };
        if now - answered_at < YOUNGEST {
            return Answer::Recorded;
        }

        if self.term.as_ref().is_some_and(|term| term.token == token) && standbys.requested.is_none() {
            standbys.name_successor(Some(volunteer));
        }
        Answer::Job(JobAnswer::Volunteered)
    }

    /// Whether the reply to this instance's attempt passes a request on.
    pub(crate) fn asks_to_volunteer(&self, id: &InstanceId, now: Duration) -> bool {
        let (Some(asked_at), Some(lease)) = (self.standbys.lockout.asked_at, &self.lease) else {
            return false;
        };
        let is_own = lease.holder.as_str().trim_start_matches(PARKED_PREFIX) == id.as_str();
        !is_own && now.abs_diff(asked_at) <= OLDEST
    }

    /// Answers the request.
    pub(crate) fn volunteer(&mut self, id: &InstanceId, now: Duration) {
        self.standbys.lockout = StoredLockout { asked_at: None, answer: Some((now, id.clone())) };
    }
}
