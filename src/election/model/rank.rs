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

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (health, priority) = text.split_at_checked(5)?;
        Some(Self::new(!health.parse::<u16>().ok()?, i64::MIN.wrapping_add_unsigned(priority.parse().ok()?)))
    }
}

/// 25 digits that sort as the ranks do, because Lua's numbers cannot hold every priority.
impl fmt::Display for Rank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:05}{:020}", !self.failures.0, self.priority.abs_diff(i64::MIN))
    }
}
