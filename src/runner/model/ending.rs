//! How a task has ended.

/// The final outcome of a task, however many attempts it took.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Succeeded,
    /// It became a dead letter, or the callback for failed tasks took it.
    Dead,
    /// It was cancelled or purged.
    Cancelled,
    /// For its batch and its result, this and the next are cancellations.
    Expired,
    Replaced,
}

impl Ending {
    /// Its name in scripts.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Dead => "dead",
            Self::Cancelled => "cancelled",
            Self::Expired => "expired",
            Self::Replaced => "replaced",
        }
    }
}
