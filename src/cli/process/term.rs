//! A term of this instance, for as long as its lease protects the command.

use std::time::Duration;

use crossbeam_channel::Sender;

use crate::base::Instant;
use crate::cli::output::report;
use crate::election::{Elector, Error, Leadership, Operation, Reason, ReleaseGuard};

/// A demotion is published right after the term ends, but a busy machine may run other threads in between.
const DEMOTION_LIMIT: Duration = Duration::from_secs(1);

/// Counts as running leader work: the lease is not released until this is dropped.
pub(crate) struct Term<'a> {
    pub(crate) leadership: Leadership,
    pub(crate) holder: Holder<'a>,
}

pub(crate) enum Holder<'a> {
    /// Dropping the sender lets the leader work return once the term has ended.
    Elector(&'a Elector, Sender<()>),
    /// A job of a crontab. Its term also ends when it should move to another machine, which a run need not fear.
    Shard { _guard: ReleaseGuard },
}

impl Term<'_> {
    /// How long no other instance can lead. This outlasts a demotion, since renewals go on during the grace period.
    pub(crate) fn lease_remaining(&self) -> Duration {
        self.leadership.lease_remaining()
    }

    /// When [`lease_remaining`](Self::lease_remaining) runs out. The clock is read first, so this is never too late.
    pub(crate) fn lease_deadline(&self) -> Instant {
        Instant::now() + self.lease_remaining()
    }

    /// Why the term has ended. Call it once.
    pub(crate) fn demotion_reason(&self) -> Reason {
        let Holder::Elector(elector, _) = &self.holder else { return Reason::Lost };
        elector.on_demote().recv_timeout(DEMOTION_LIMIT).map_or(Reason::Lost, |demotion| demotion.reason)
    }

    /// Releases an elector's lease because of this failure, and stays out of the election for `pause`.
    pub(crate) fn hand_over(self, failure: &str, pause: Duration) {
        let Holder::Elector(elector, work) = self.holder else { return };
        drop(work);
        if let Err(error) = elector.step_down_after(Some(failure), pause) {
            report_unless_logged(&error);
        }
    }
}

/// The elector itself logs a failed release.
pub(crate) fn report_unless_logged(error: &Error) {
    let shows_warnings = log::log_enabled!(target: "taskrunner::election::runtime", log::Level::Warn);
    if !shows_warnings || error.operation() != Some(Operation::Release) {
        report(&error.to_string());
    }
}
