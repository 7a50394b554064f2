//! What happens with the due times that have passed without a leader.

/// An occurrence that is this many ms late counts as missed even if there was a leader: the server's clock has jumped, or
/// the machine was suspended.
const CLOCK_JUMP: u64 = 60_000;

/// What happens with the times that a periodic task has missed because its group had no leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Missed {
    /// The task runs once, however many times it has missed.
    #[default]
    Once,
    /// It runs again when it is next due.
    Skip,
    /// It runs once for each of them, the earliest first.
    All,
}

impl Missed {
    pub(crate) const ALL: [Self; 3] = [Self::Once, Self::Skip, Self::All];

    /// The time up to which occurrences count as missed, for a schedule that has been able to run `since`. In Unix ms.
    pub(crate) fn until(since: u64, now: u64) -> u64 {
        since.max(now.saturating_sub(CLOCK_JUMP))
    }

    /// `once`, `skip` or `all`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Once => "once",
            Self::Skip => "skip",
            Self::All => "all",
        }
    }
}
