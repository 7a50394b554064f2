//! A task's limits and keys, in the form in which they are sent and stored.

/// The lanes that a task must pass, in order. A *lane* is one key under one limit.
///
/// Each is a line: `<count> <period in µs, or 0> <burst> <task><tab><position><key as JSON>`. From `<task>` on, that is the
/// lane's name, and without the key, the limit's name. For a task that coalesces, the line
/// `coalesce <quiet time in ms>,<its maximum>` comes first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LaneList(pub(super) String);

/// Follows the task's name in the lane of a unique lock. No name has a control character, so that is no limit of any task.
pub(super) const LOCK_MARK: char = '\u{1f}';

impl LaneList {
    /// The lanes in an entry's permit, except that of a unique lock.
    pub(crate) fn in_permit(permit: &[u8]) -> Self {
        let lines = str::from_utf8(permit).unwrap_or_default().split_inclusive('\n').skip(1);
        Self(lines.filter(|line| !line.contains(LOCK_MARK)).collect())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether any lane has a concurrency limit, whose period is 0.
    pub(crate) fn has_concurrency(&self) -> bool {
        self.lines().lines().any(|line| line.split(' ').nth(1) == Some("0"))
    }

    pub(crate) fn is_coalescing(&self) -> bool {
        self.0.starts_with("coalesce ")
    }

    /// The lines of the lanes alone.
    pub(crate) fn lines(&self) -> &str {
        self.0.split_once('\n').filter(|_| self.is_coalescing()).map_or(&self.0, |(_, lines)| lines)
    }

    /// The lane within which tasks replace each other.
    pub(crate) fn coalescing_lane(&self) -> Option<String> {
        self.ordered_lane().filter(|_| self.is_coalescing())
    }

    /// The lane within which tasks keep their order: the first one, if it runs one at a time.
    pub(crate) fn ordered_lane(&self) -> Option<String> {
        Some(self.lines().lines().next()?.strip_prefix("1 0 1 ")?.to_owned())
    }

    /// The key in a lane's name.
    pub(crate) fn key_of(lane: &str) -> Option<String> {
        serde_json::from_str(lane.split_once('\t')?.1.get(1..)?).ok()
    }
}
