//! Records in the embedded store.

use super::session::{LeaseScan, RawRecord, RecordSession};
use crate::base::unix_us;
use crate::election::Group;
use crate::election::model::Answer;
use crate::election::store::{MemoryState, MemoryStore};
use crate::records::fields::{HOLDER, REVISION, SAVED, TOKEN};
use crate::redis::CallError;

impl RecordSession for MemoryStore {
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
                && stored.get(&*REVISION.name).map_or("", String::as_str) == revision;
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
            let is_latest = record.has(TOKEN, Some(token));
            let holder = record.get(HOLDER).filter(|it| is_latest && record.holder.as_ref() == Some(it));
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
    live.filter_map(|(name, _)| Group::under(None, name).ok())
}

fn read(state: &MemoryState, lease: &str) -> RawRecord {
    let now = state.now();
    let mut keys = state.groups.get(lease).cloned().unwrap_or_default();
    keys.expire(|end| end <= now);
    let mut fields = state.records.0.get(lease).cloned().unwrap_or_default();
    fields.extend(keys.standbys.fields(state.date_shift(lease)));
    if let Some(term) = keys.term.as_ref().filter(|term| term.token > 0) {
        fields.extend([TOKEN.set(term.token), HOLDER.set(term.holder.to_string())]);
    }
    fields.extend(keys.checkpoint.as_ref().map(|it| (SAVED.name.into_owned(), it.summary())));
    let remaining = if let Answer::Held(lease) = keys.look_at_parking(now) { lease.remaining } else { None };
    let time = Some(unix_us(state.date(lease)));
    let holder = keys.lease.map(|lease| lease.holder.to_string());
    RawRecord { time, holder, remaining, changed_server: None, fields }
}
