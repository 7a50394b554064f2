//! The events of an elector.

use std::fmt;

use super::error::Error;
use super::leadership::Leadership;
use super::status::Leader;
use crate::clock::Instant;

/// One change, as a subscription receives it.
///
/// As emitted, `Promoted` and `Demoted` alternate strictly, beginning with `Promoted`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Event {
    /// This instance has become the leader.
    Promoted(Leadership),
    /// This instance no longer leads. [`is_leader`](super::Elector::is_leader) has been false since [`Demotion::at`].
    Demoted(Demotion),
    /// Another instance is known to hold the lease, or this one leads, or nobody is known to.
    LeaderChanged(Option<Leader>),
    /// A store operation failed and will be tried again, a callback panicked or was too slow, or the leader's job failed, hung or
    /// outlived its grace period.
    Error(Error),
    /// This subscription fell behind, and events were dropped here. The present state follows.
    Missed {
        /// How many events were dropped.
        count: u64,
    },
    /// The elector has stopped. Nothing follows.
    Stopped,
}

/// The end of a term.
#[derive(Clone, Debug, PartialEq, Eq)]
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
}

/// Why a term ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Reason {
    /// No renewal was answered before the deadline.
    Expired,
    /// The store said that this term no longer holds the lease.
    Lost,
    /// A renewal failed, and the policy is [`RenewErrorPolicy::Demote`](super::RenewErrorPolicy::Demote).
    RenewError,
    /// The program asked for it.
    SteppedDown,
    /// Somebody has asked this group's leader to step down: see [`resign`](super::resign).
    Resigned,
    /// The leader's job has not called [`alive`](Leadership::alive) for longer than
    /// [`heartbeat`](super::Builder::heartbeat) permits.
    Silent,
    /// The leader's job failed: leader work returned an error, the job called [`fail`](Leadership::fail), or there was a
    /// panic in leader work, in `on_promote`, under a guard or on the thread that owned the elector. A job that cannot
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
            Self::WorkFailed => "lead_ended",
            Self::Stopped => "stopped",
        }
    }

    /// Whether the job has ended the term by failing or hanging.
    pub(super) fn is_failure(self) -> bool {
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
