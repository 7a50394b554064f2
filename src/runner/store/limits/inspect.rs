//! Reading limits, and listing the tasks that they hold back.
//!
//! A *lane* is one key under one limit, and its *line* is the tasks that it holds back. A *holder* is a task that has one
//! of the lane's permits.

use std::time::SystemTime;

use redis::Value;
use serde::Deserialize;

use super::LimitStore;
use crate::base::from_unix_ms;
use crate::runner::error::Error;
use crate::runner::model::{Holder, LimitInfo, Line, due_time};
use crate::runner::store::reply::{pairs, parse_id, text};
use crate::runner::store::{Script, Session, script};

pub(crate) const LIST_LIMITED: Script = script!("limits/list");
const LINES: Script = script!("limits/lines");

/// How many running tasks one call looks up.
const MAX_RUNNING: usize = 500;

impl LimitStore<'_> {
    /// Reads a sample of the lines, which includes those that wait for a permit of the `running` task ids.
    pub(in crate::runner::store) fn read_lines(&mut self, running: &[&str]) -> Result<Vec<Line>, Error> {
        let Session { store, keys, .. } = self.session;
        let index = keys.retries_index();
        let limit_keys = keys.limit_keys();
        let all_keys = Vec::from_iter([&index].into_iter().chain(&limit_keys).map(String::as_str));
        let eval = LINES.eval_with(&all_keys, &running[..running.len().min(MAX_RUNNING)]);

        let rows: Vec<LineReply> = self
            .session
            .query(&index, &eval)
            .map_err(|error| Error::call(format!("read the limits of queue {:?}", store.name), error))?;
        Ok(rows.into_iter().filter_map(parse_line).collect())
    }
}

/// A row of `lines.lua`. [`parse_line`] names its parts.
type LineReply = (String, Value, String, usize, Vec<HolderReply>, u64);
/// A task's id, the id of its last entry, and the Unix ms of its retry if it waits for one.
type HolderReply = (String, String, Option<f64>);

/// `None` if the line's limit was removed.
fn parse_line(row: LineReply) -> Option<Line> {
    let (lane, limit, first_entry, admitted, holders, held_until_micros) = row;
    Some(Line {
        limit: parse_limit(&lane, &limit)?,
        since: added_at(&first_entry)?,
        admitted,
        holders: holders.into_iter().map(parse_holder).collect(),
        held_until: from_unix_ms(held_until_micros / 1000).filter(|_| held_until_micros > 0),
    })
}

fn parse_holder(row: HolderReply) -> Holder {
    let (id, entry, retry_ms) = row;
    let retry_at = retry_ms.and_then(|ms| due_time(ms / 1000.0));
    Holder { id, backoff: added_at(&entry).zip(retry_at).map(|(start, end)| start..end) }
}

/// When the entry with this id was added to its stream.
fn added_at(entry: &str) -> Option<SystemTime> {
    let (ms, _) = parse_id(entry)?;
    from_unix_ms(ms)
}

/// A value of the hash of limits.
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

/// Reads a limit's record. `name` is that of the limit or of one of its lanes. `None` if the limit was removed.
pub(crate) fn parse_limit(name: &str, record: &Value) -> Option<LimitInfo> {
    let stored = StoredLimit::parse(record)?;
    let declared_at = from_unix_ms(stored.declared)?;
    let limit = LimitInfo::parse(name, &stored.numbers, stored.waiting, stored.admitted, declared_at)?;
    Some(limit.with_coalescing(stored.coalescing.as_deref()))
}

/// What the hash of limits says.
pub(crate) struct StoredLimits {
    /// How many tasks are held back, also by limits that were removed.
    pub(crate) held_back: u64,
    /// Sorted by name.
    pub(crate) in_force: Vec<LimitInfo>,
}

pub(crate) fn parse_limits(hash: Value) -> Option<StoredLimits> {
    let mut records = pairs(hash)?;
    records.sort_by(|(one, _), (other, _)| text(one).cmp(&text(other)));

    let stored = records.iter().filter_map(|(_, record)| StoredLimit::parse(record));
    let in_force = records.iter().filter_map(|(name, record)| parse_limit(text(name)?, record));
    Some(StoredLimits { held_back: stored.map(|limit| limit.waiting).sum(), in_force: in_force.collect() })
}
