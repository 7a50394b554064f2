//! Reading limits, and listing the tasks that they hold back.

use redis::Value;
use serde::Deserialize;

use super::LimitStore;
use crate::base::from_unix_ms;
use crate::runner::error::Error;
use crate::runner::model::{Holder, LimitInfo, Line, due_time};
use crate::runner::store::reply::{pairs, parse_id, text};
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

pub(crate) const LIST_LIMITED: Script = script!("limits/list");
const LINES: Script = script!("limits/lines");

/// How many running tasks one call looks up.
const MAX_RUNNING: usize = 500;

impl LimitStore<'_> {
    /// Reads a sample of the lines, which includes those that wait for these tasks.
    pub(in crate::runner::store) fn read_lines(&mut self, running: &[&str]) -> Result<Vec<Line>, Error> {
        type HolderReply = (String, String, Option<f64>);
        type LineReply = (String, Value, String, usize, Vec<HolderReply>, u64);
        let (keys, limit_keys) = (self.session.keys, self.session.keys.limit_keys());
        let index = keys.retries_index();
        let all = Vec::from_iter([&index].into_iter().chain(&limit_keys).map(String::as_str));
        let eval = LINES.eval_with(&all, &running[..running.len().min(MAX_RUNNING)]);
        let rows: Vec<LineReply> = self.session.query(&index, &eval).map_err(|error| {
            Error::call(format!("read the limits of queue {:?}", self.session.store.name), error)
        })?;
        let added_at = |entry: &str| from_unix_ms(parse_id(entry)?.0);
        let line = |(lane, limit, first_entry, admitted, holders, held_until): LineReply| {
            let holders = holders.into_iter().map(|(id, entry, retry)| {
                let backoff = || Some(added_at(&entry)?..due_time(retry? / 1000.0)?);
                Holder { backoff: backoff(), id }
            });
            Some(Line {
                limit: parse_limit(&lane, &limit)?,
                since: added_at(&first_entry)?,
                admitted,
                holders: holders.collect(),
                held_until: from_unix_ms(held_until / 1000).filter(|_| held_until > 0),
            })
        };
        Ok(rows.into_iter().filter_map(line).collect())
    }
}

#[derive(Deserialize)]
struct StoredLimit {
    numbers: String,
    waiting: u64,
    admitted: u64,
    /// In Unix ms.
    declared: u64,
    coalescing: Option<String>,
}

impl StoredLimit {
    fn parse(record: &Value) -> Option<Self> {
        serde_json::from_str(text(record)?).ok()
    }
}

/// Takes the name of a limit or of one of its lanes. `None` if the limit was removed.
pub(crate) fn parse_limit(name: &str, record: &Value) -> Option<LimitInfo> {
    let stored = StoredLimit::parse(record)?;
    let declared_at = from_unix_ms(stored.declared)?;
    let limit = LimitInfo::parse(name, &stored.numbers, stored.waiting, stored.admitted, declared_at)?;
    Some(limit.with_coalescing(stored.coalescing.as_deref()))
}

/// Reads the hash of limits. Returns the number of held-back tasks, and the limits that are in force.
pub(crate) fn parse_limits(hash: Value) -> Option<(u64, Vec<LimitInfo>)> {
    let mut records = pairs(hash)?;
    records.sort_by(|(one, _), (other, _)| text(one).cmp(&text(other)));
    let limited =
        records.iter().filter_map(|(_, record)| StoredLimit::parse(record)).map(|limit| limit.waiting).sum();
    Some((limited, records.iter().filter_map(|(name, record)| parse_limit(text(name)?, record)).collect()))
}
