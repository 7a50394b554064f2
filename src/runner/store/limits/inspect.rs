//! Reading limits, and listing the tasks that they hold back.

use std::time::{Duration, UNIX_EPOCH};

use redis::Value;
use serde::Deserialize;

use crate::runner::model::LimitInfo;
use crate::runner::store::reply::{pairs, text};
use crate::runner::store::{Script, script};

pub(crate) const LIST_LIMITED: Script = script!("limits/list");

#[derive(Deserialize)]
struct StoredLimit {
    numbers: String,
    waiting: u64,
    admitted: u64,
    /// In Unix ms.
    declared: u64,
}

impl StoredLimit {
    fn parse(record: &Value) -> Option<Self> {
        serde_json::from_str(text(record)?).ok()
    }
}

/// Takes the name of a limit or of one of its lanes. `None` if the limit was removed.
pub(crate) fn parse_limit(name: &str, record: &Value) -> Option<LimitInfo> {
    let stored = StoredLimit::parse(record)?;
    let declared_at = UNIX_EPOCH.checked_add(Duration::from_millis(stored.declared))?;
    LimitInfo::parse(name, &stored.numbers, stored.waiting, stored.admitted, declared_at)
}

/// Reads the hash of limits. Returns the number of held-back tasks, and the limits that are in force.
pub(crate) fn parse_limits(hash: Value) -> Option<(u64, Vec<LimitInfo>)> {
    let mut records = pairs(hash)?;
    records.sort_by(|(one, _), (other, _)| text(one).cmp(&text(other)));
    let limited =
        records.iter().filter_map(|(_, record)| StoredLimit::parse(record)).map(|limit| limit.waiting).sum();
    Some((limited, records.iter().filter_map(|(name, record)| parse_limit(text(name)?, record)).collect()))
}
