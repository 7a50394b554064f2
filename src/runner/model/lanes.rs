//! A task's limits and keys, in the form in which they are sent and stored.

/// The lanes that a task must pass, in order. A *lane* is one key under one limit.
///
/// Each is a line: `<count> <period in µs, or 0> <burst> <task><tab><position><key as JSON>`. From `<task>` on, that is the
/// lane's name, and without the key, the limit's name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LaneList(pub(super) String);

impl LaneList {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The lane within which tasks keep their order: the first one, if it runs one at a time.
    pub(crate) fn ordered_lane(&self) -> Option<String> {
        Some(self.0.lines().next()?.strip_prefix("1 0 1 ")?.to_owned())
    }

    /// The key in a lane's name.
    pub(crate) fn key_of(lane: &str) -> Option<String> {
        serde_json::from_str(lane.split_once('\t')?.1.get(1..)?).ok()
    }
}
