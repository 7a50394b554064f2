//! What goes into the machine, and what comes out of it.

use std::time::Duration;

use crate::base::Instant;
use crate::election::model::{Action, Answer, Hold, InstanceId, Leader, Operation, Reason, Strictness};
use crate::redis::CallError;

/// What happens to an election.
#[derive(Clone, Debug)]
pub(crate) enum Input {
    /// The time that [`wake_at`](super::Machine::wake_at) named has come, or the [`UserCodeState`] has changed.
    Tick,
    /// The store has answered an operation, or the operation has failed.
    Answer { op: u64, result: Result<Answer, CallError> },
    /// A release notification: the term with this token has released the lease.
    ReleaseNotified { token: u64 },
    /// The lease is free after the term with this token, and this instance should have it.
    NamedSuccessor { token: u64 },
    /// The connection for release notifications was lost. Something may have happened to the store.
    NotificationsLost,
    /// Release notifications arrive from now on. Earlier ones were missed.
    NotificationsRestored,
    /// Another connection of this instance has just come out of an outage. A shard sends nothing by which it could tell.
    OutageEnded,
    /// The lease seems to be gone, and an early renewal should find out.
    RenewNow,
    /// The job of this term has failed. It may still have to clean up.
    JobFailed { token: u64 },
    /// The leader work of this term has returned without an error, and no other job of it runs.
    WorkReturned { token: u64 },
    /// The clean-up of the last term will never finish. The term counts as failed, however it has ended.
    CleanUpFailed,
    /// The driver has carried out [`Effect::Renewed`] too late: the deadline before it had passed.
    RenewedTooLate,
    /// A fence has seen this token, which is above that of one of this instance's terms, and at most `HIGHEST_FLOOR`.
    FenceAhead { highest: u64 },
    /// The user gives up leadership and does not contend for `pause`.
    StepDown { pause: Duration },
    /// The same because the job has failed. The pause may be shorter than `wait`.
    StepDownFailed { pause: Duration },
    /// Switches contention on or off. Switching it off ends the present term.
    SetCandidate(bool),
    /// The callbacks' thread is stuck, or no longer is. Meanwhile this instance does not contend, but keeps a term that it has.
    SetBlocked(bool),
    /// The user ends the election.
    Stop,
}

/// What the driver must do after an input, in this order.
#[derive(Clone, Debug)]
pub(crate) enum Effect {
    /// Send this to the store. It is answered, or has failed, by `until`.
    Send { op: u64, action: Action, until: Instant },
    /// End the operation in flight by `until` at the latest.
    Shorten { op: u64, until: Instant },
    /// A term has begun. This instance leads until `deadline`, counted from `sent_at`.
    Promoted { token: u64, sent_at: Instant, deadline: Instant },
    /// The term was renewed. This instance leads until `deadline`, counted from `sent_at`. The lease had `left` to go.
    Renewed { sent_at: Instant, deadline: Instant, left: Duration },
    /// After its term, the lease was renewed. It protects the clean-up until `deadline`.
    LeaseKept { sent_at: Instant, deadline: Instant },
    /// The term has ended.
    Demoted { token: u64, reason: Reason },
    /// The term is about to end, because its jobs have returned. This instance then does not contend for `pause`.
    JobsReturned { lasted: Duration, pause: Duration },
    /// Another instance is known to hold the lease, or this one, or nobody.
    LeaderChanged(Option<Leader>),
    /// An operation failed.
    Failed { operation: Operation, error: CallError },
    /// The store had lost the lease, and this leader has put it back.
    LeaseRestored,
    /// The store may have lost a lease that is still valid, so nobody can win for this long. Unless this instance
    /// `has_seen_term`, the group may just be new.
    LeaseParked { remaining: Duration, has_seen_term: bool },
    /// The lease has no expiry, so it never ends. No instance of ours writes such a lease.
    LeaseWithoutExpiry { operation: Operation, holder: InstanceId },
    /// The leader's strict settings are not safe beside this instance's.
    StrictMismatch { operation: Operation, holder: InstanceId, strict: Option<Strictness> },
    /// A token is this far ahead of the store's time.
    TokenFarAhead { token: u64, by: Duration },
    /// Another instance leads with a token below that of an earlier term, and will be asked to resign.
    LeaderBelowFloor { token: u64, floor: u64 },
    /// The job still runs at the end of its grace period, or a further `wait` later.
    WorkOverran { token: u64, ended_at: Instant },
    /// A lease changed hands without a release notification. The connection for them may be dead: open a new one.
    Resubscribe,
    /// After a term, this instance has released the lease, or has given that up.
    ReleaseFinished { unreleased: Option<UnreleasedLease> },
    /// The election has ended. No effect follows.
    Stopped,
}

/// The time of an input, and a random number for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) at: Instant,
    /// Uniform in 0..1. One is enough, since each input draws at most one random time.
    pub(crate) dice: f64,
}

/// What the user's code is doing at the time of an input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UserCodeState {
    /// The job's last sign of life, or the present time if the job is not watched.
    pub(crate) alive_at: Instant,
    /// The last sign of life, once the term's spawned jobs have returned. Silence since then is no hang.
    pub(crate) idle_since: Option<Instant>,
    /// What holds the release back, if anything does.
    pub(crate) hold: Option<Hold>,
    /// Set while a service is starting. That postpones the grace period of a step-down, at most until this time.
    pub(crate) starting_until: Option<Instant>,
    /// Whether the job has left a checkpoint or a completed period, which the store could lose.
    pub(crate) knows_progress: bool,
}

/// How an instance takes part in an election.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Participant {
    Elector {
        is_candidate: bool,
        priority: i64,
    },
    /// A shard gets no release notifications, and sends nothing until it is made a candidate. `uptime` is its instance's.
    Shard {
        uptime: Duration,
    },
}

/// A lease that this instance may still hold and has given up releasing. It expires.
#[derive(Clone, Debug)]
pub(crate) struct UnreleasedLease {
    /// `None` if an acquire was not answered, so that this instance may hold a lease or not.
    pub(crate) token: Option<u64>,
    /// The latest expiry, counted from when the last request was sent.
    pub(crate) expires_at: Instant,
    /// Whether the user's code still runs, so that no release was sent.
    pub(crate) work_runs: bool,
    /// Why the last release failed, if one was answered.
    pub(crate) error: Option<CallError>,
}

/// What an instance is doing about a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ElectionActivity {
    /// It is not a candidate, and holds nothing.
    #[default]
    Idle,
    /// It is a candidate, or one of its attempts may have won.
    Contending,
    /// It leads, or its term has ended and the lease is not released yet.
    Holding,
    /// The lease is gone, but the job still runs.
    Overrunning,
    /// It may not contend for now, after an error or a step-down.
    Paused,
    /// It may not contend for now, because its leader work has failed or hung.
    Failed,
}

impl Participant {
    /// Whether the election contends from its start. A shard waits until the balancer assigns it to this instance.
    pub(super) fn starts_as_candidate(self) -> bool {
        matches!(self, Self::Elector { is_candidate: true, .. })
    }

    /// The priority in the choice of the next leader. Shards are assigned by the balancer, so they all have the default.
    pub(super) fn priority(self) -> i64 {
        match self {
            Self::Elector { priority, .. } => priority,
            Self::Shard { .. } => 0,
        }
    }

    /// The number from which a new election counts its attempts.
    ///
    /// The store refuses attempt numbers that do not grow, and an instance may have had an earlier election for the same
    /// shard. So a shard counts from the instance's uptime in microseconds.
    pub(super) fn last_attempt(self) -> u64 {
        match self {
            Self::Elector { .. } => 0,
            Self::Shard { uptime } => u64::try_from(uptime.as_micros()).unwrap_or(0),
        }
    }
}
