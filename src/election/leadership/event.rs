//! The events of an elector. They live here because a promotion carries its proof.

use super::Leadership;
use crate::election::model::{Demotion, Error, Leader};

/// One change, as a subscription receives it.
///
/// As emitted, `Promoted` and `Demoted` alternate strictly, beginning with `Promoted`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Event {
    /// This instance has become the leader.
    Promoted(Leadership),
    /// This instance no longer leads. [`is_leader`](crate::election::Elector::is_leader) has been false since [`Demotion::at`].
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
