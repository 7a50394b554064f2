//! A standby's place in the line of succession.

use std::cmp::Reverse;
use std::fmt;

/// Orders standbys: fewer recent failures come first, and then the higher priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    failures: Reverse<u16>,
    pub(crate) priority: i64,
}

impl Rank {
    pub(crate) const DEFAULT: Self = Self::new(0, 0);

    pub(crate) const fn new(failures: u16, priority: i64) -> Self {
        Self { failures: Reverse(failures), priority }
    }

    pub(crate) fn has_failed(self) -> bool {
        self.failures.0 > 0
    }

    /// Reads the 25 digits that `Display` writes: 5 that fall with each failure, and 20 for the priority's distance from
    /// `i64::MIN`. In that form, a script can compare ranks as text.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (health, priority_above_min) = text.split_at_checked(5)?;
        let failures = u16::MAX - health.parse::<u16>().ok()?;
        let priority = i64::MIN.wrapping_add_unsigned(priority_above_min.parse().ok()?);
        Some(Self::new(failures, priority))
    }
}

/// 25 digits that sort as the ranks do, because Lua's numbers cannot hold every priority.
impl fmt::Display for Rank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Both numbers are unsigned, and larger for a better rank.
        let health = u16::MAX - self.failures.0;
        let priority_above_min = self.priority.abs_diff(i64::MIN);
        write!(f, "{health:05}{priority_above_min:020}")
    }
}
