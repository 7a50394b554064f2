//! The end of a term, and its reasons.

use std::fmt;
use std::time::Duration;

use super::ReaderHold;
use crate::base::Instant;

/// The end of a term.
///
/// One from the channel of [`Elector::on_demote`](crate::election::Elector::on_demote) can hold the lease until you drop it. A clone never does.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Demotion {
    /// The token of the term that ended.
    pub token: u64,
    /// Why it ended.
    pub reason: Reason,
    /// Since when `is_leader()` has been false. This is the deadline itself if the reason is
    /// [`Expired`](Reason::Expired).
    pub at: Instant,
    /// When the leader work must have ended, because another instance can lead soon after that. If the lease was
    /// [lost](Reason::Lost), one can lead already.
    pub deadline: Instant,
    pub(crate) hold: ReaderHold,
}

impl Demotion {
    /// A demotion for the unit test of an `on_demote` hook. Its term has ended just now, and its `deadline` is 5 s away.
    /// Assign to the fields for other times.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::election::{Demotion, Reason};
    ///
    /// fn needs_alert(demotion: &Demotion) -> bool {
    ///     demotion.reason != Reason::Stopped
    /// }
    ///
    /// assert!(needs_alert(&Demotion::for_test(7, Reason::Expired)));
    /// assert!(!needs_alert(&Demotion::for_test(7, Reason::Stopped)));
    /// ```
    #[must_use]
    pub fn for_test(token: u64, reason: Reason) -> Self {
        let at = Instant::now();
        Self::new(token, reason, at, at + Duration::from_secs(5))
    }

    pub(crate) fn new(token: u64, reason: Reason, at: Instant, deadline: Instant) -> Self {
        Self { token, reason, at, deadline, hold: ReaderHold::default() }
    }
}

impl fmt::Debug for Demotion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Demotion")
            .field("token", &self.token)
            .field("reason", &self.reason)
            .field("at", &self.at)
            .field("deadline", &self.deadline)
            .finish()
    }
}

/// Why a term ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Reason {
    /// No renewal was answered before the deadline.
    Expired,
    /// The store said that this term no longer holds the lease, and the leader could not put it back.
    Lost,
    /// A renewal failed, and the policy is [`RenewErrorPolicy::Demote`](crate::election::RenewErrorPolicy::Demote).
    RenewError,
    /// The program asked for it.
    SteppedDown,
    /// Somebody has asked this group's leader to step down: see [`resign`](crate::election::resign).
    Resigned,
    /// The leader's job has not called [`alive`](crate::election::Leadership::alive) for longer than
    /// [`heartbeat`](crate::election::Builder::heartbeat) permits.
    Silent,
    /// The leader's job failed: leader work returned an error, the job called [`fail`](crate::election::Leadership::fail), or there was a
    /// panic in leader work, in `on_promote`, under a guard, or on a thread that owned the term or the elector. A job that cannot
    /// start because a callback is stuck has failed, too.
    WorkFailed,
    /// The elector was stopped.
    Stopped,
}

impl Reason {
    /// The reason's name in the command line's JSON, which is a stable interface.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::Lost => "lost",
            Self::RenewError => "renew_error",
            Self::SteppedDown => "stepped_down",
            Self::Resigned => "resigned",
            Self::Silent => "silent",
            // The name differs from the variant's, but stored terms and the Lua scripts depend on it.
            Self::WorkFailed => "lead_ended",
            Self::Stopped => "stopped",
        }
    }

    /// Whether the job has ended the term by failing or hanging.
    pub(crate) fn is_failure(self) -> bool {
        matches!(self, Self::WorkFailed | Self::Silent)
    }
}

/// The reason in words.
impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired => "no renewal was answered in time",
            Self::Lost => "the lease is gone",
            Self::RenewError => "a renewal failed",
            Self::SteppedDown => "stepped down",
            Self::Resigned => "asked to resign",
            Self::Silent => "the leader work hangs",
            Self::WorkFailed => "the leader work failed",
            Self::Stopped => "stopped",
        })
    }
}
