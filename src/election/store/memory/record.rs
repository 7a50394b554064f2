//! Records in the embedded store, in the same format as on a server.

use std::collections::HashMap;
use std::time::UNIX_EPOCH;

use super::{MemoryConnection, MemoryState, MemoryStore};
use crate::election::model::{Action, Answer, Group, LeaseOperation};
use crate::election::store::record::{LeaseScan, RawRecord, RecordSession, ring_field};
use crate::redis::CallError;

/// The fields of each group's record, by lease key.
#[derive(Default)]
pub(super) struct MemoryRecords(HashMap<String, HashMap<String, String>>);

impl MemoryRecords {
    pub(super) fn has_runs(&self, lease: &str) -> bool {
        self.0.get(lease).is_some_and(|fields| fields.contains_key("runs"))
    }

    /// Does what `term_began.lua`, `term_ended.lua` and `record_failure.lua` do, except for shards.
    pub(super) fn note(&mut self, operation: &LeaseOperation, answer: &Answer, time_us: u64) {
        let is_attempt = matches!(operation.action, Action::Acquire { .. });
        if operation.group.is_shard()
            || !(is_attempt || matches!(answer, Answer::Released | Answer::HandedOver | Answer::Recorded))
        {
            return;
        }
        let LeaseOperation { group, id, .. } = operation;
        let fields = self.0.entry(group.lease().to_owned()).or_default();
        fields.entry("name".to_owned()).or_insert_with(|| group.name().to_owned());
        fields.entry("kind".to_owned()).or_insert_with(|| group.kind().to_string());
        let count: u64 = fields.get("terms").and_then(|count| count.parse().ok()).unwrap_or(0);
        if let Answer::Won { token, .. } = answer {
            let mut set = |name: &str, value: String| fields.insert(name.to_owned(), value);
            set("kind", group.kind().to_string());
            set("since", time_us.to_string());
            set("terms", (count + 1).to_string());
            set(&ring_field("term", count + 1), format!("{token} {time_us} - open {id}"));
            if let Some(metadata) = id.metadata() {
                set("metadata", metadata.to_owned());
                set("metadata_by", id.to_string());
            }
        }
        let (reason, error) = operation.end_reason();
        let (token, ended) = match operation.action {
            Action::Release { token } => (token, time_us.to_string()),
            Action::RecordFailure { token } => {
                fields.insert("failure".to_owned(), format!("{token} {time_us} {id}\n{error}"));
                (token, "-".to_owned())
            }
            _ => return,
        };
        let since = fields.get("since").cloned().unwrap_or_default();
        fields.insert(ring_field("term", count), format!("{token} {since} {ended} {reason} {id}"));
    }
}

pub(super) struct MemoryRecordSession(pub(super) MemoryStore);

impl MemoryRecordSession {
    fn with_state<T>(&self, access: impl FnOnce(&mut MemoryState) -> T) -> Result<T, CallError> {
        let mut state = self.0.lock();
        if self.0.connection.is_cut() { Err(MemoryConnection::error()) } else { Ok(access(&mut state)) }
    }
}

impl RecordSession for MemoryRecordSession {
    fn read(&mut self, leases: &[String], names: &[String], _: bool) -> Vec<Result<RawRecord, CallError>> {
        let only_named = |mut record: RawRecord| {
            record.fields.retain(|name, _| names.contains(name));
            record
        };
        leases.iter().map(|lease| self.with_state(|state| read(state, lease)).map(only_named)).collect()
    }

    fn write(
        &mut self,
        lease: &str,
        token: u64,
        revision: &str,
        fields: &[(String, String)],
    ) -> Result<bool, CallError> {
        self.with_state(|state| {
            let term = state.groups.get(lease).and_then(|keys| keys.term.as_ref());
            let Some(stored) = state.records.0.get_mut(lease) else { return false };
            let is_current = term.is_some_and(|term| term.token == token)
                && stored.get("revision").map_or("", String::as_str) == revision;
            if is_current {
                stored.extend(fields.iter().cloned());
            }
            is_current
        })
    }

    fn write_as_holder(
        &mut self,
        lease: &str,
        token: u64,
        field: &(String, String),
        holder_field: &str,
    ) -> Result<bool, CallError> {
        self.with_state(|state| {
            let record = read(state, lease);
            let is_latest = record.fields.get("token") == Some(&token.to_string());
            let holder = record.holder.filter(|it| is_latest && record.fields.get("holder") == Some(it));
            let Some((holder, stored)) = holder.zip(state.records.0.get_mut(lease)) else { return false };
            stored.extend([field.clone(), (holder_field.to_owned(), holder)]);
            true
        })
    }

    fn set(&mut self, lease: &str, fields: &[(String, String)]) -> Result<(), CallError> {
        self.with_state(|state| {
            state.records.0.entry(lease.to_owned()).or_default().extend(fields.iter().cloned());
        })
    }

    fn sharded_name(&mut self, lease: &str) -> Result<Option<String>, CallError> {
        self.with_state(|state| sharded(state).find(|it| it.lease() == lease).map(|it| it.name().to_owned()))
    }

    fn leases(&mut self) -> Result<LeaseScan, CallError> {
        self.with_state(|state| {
            let elections = state.records.0.keys().map(|lease| (lease.clone(), false));
            let sharded = sharded(state).map(|group| (group.lease().to_owned(), true));
            LeaseScan { leases: elections.chain(sharded).collect(), ..LeaseScan::default() }
        })
    }
}

fn sharded(state: &MemoryState) -> impl Iterator<Item = Group> {
    let live = state.memberships.iter().filter(|(_, record)| record.is_live(state.now()));
    live.filter_map(|(name, _)| Group::new(name).ok())
}

fn read(state: &MemoryState, lease: &str) -> RawRecord {
    let now = state.now();
    let mut keys = state.groups.get(lease).cloned().unwrap_or_default();
    keys.expire(|end| end <= now);
    let mut fields = state.records.0.get(lease).cloned().unwrap_or_default();
    fields.extend(keys.standbys.fields());
    if let Some(term) = keys.term {
        fields.extend([("token".into(), term.token.to_string()), ("holder".into(), term.holder.to_string())]);
    }
    let remaining = keys.lease.as_ref().and_then(|lease| lease.expires).map(|end| end.saturating_sub(now));
    let time = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_micros()).ok();
    RawRecord { time, holder: keys.lease.map(|lease| lease.holder.to_string()), remaining, fields }
}
