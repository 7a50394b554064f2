//! The records by which live instances are known.
//!
//! An instance id maps to these, separated by tabs: `<Unix ms> <workers> <host>`, its main stream, the streams it
//! serves if they differ, and `stalled=<seconds>` while all its workers stay busy.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use redis::{Cmd, Value, cmd};

use crate::base::{from_unix_ms, millis};
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::settings::Settings;
use crate::runner::store::keys::replication;
use crate::runner::store::locks::UNLOCK;
use crate::runner::store::reply::{malformed, time_and_hash};
use crate::runner::store::{QueueKeys, QueueStore, Script, Session, script};

const RECORD_INSTANCE: Script = script!("registry/record_instance");
const RECORD_INSTANCE_FOR_GO: Script = script!("registry/record_for_go");

/// After what time without a report an instance is gone. The Go version has the same limit.
pub(crate) const INSTANCE_LASTS: Duration = Duration::from_secs(15);

/// The instances that reported lately, and their workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InstanceCount {
    pub(crate) count: u32,
    pub(crate) workers: u32,
    /// The workers that serve the queue that was asked.
    pub(crate) queue_workers: u32,
    /// For how long all of those have been busy without starting a task.
    pub(crate) stalled: Duration,
}

impl InstanceCount {
    /// Adds up the live instances of a group, and those that serve the queue `store`.
    pub(crate) fn of(store: &QueueStore, records: &[InstanceRecord]) -> Self {
        let add = |sum: u32, record: &InstanceRecord| sum.saturating_add(record.workers);
        let serving = || records.iter().filter(|record| record.serves(store));
        Self {
            count: records.len().try_into().unwrap_or(u32::MAX),
            workers: records.iter().fold(0, add),
            queue_workers: serving().fold(0, add),
            stalled: serving().map(|record| record.stalled).min().unwrap_or_default(),
        }
    }
}

/// What a live instance has recorded about itself.
#[derive(Debug)]
pub(crate) struct InstanceRecord {
    pub(crate) id: String,
    pub(crate) workers: u32,
    pub(crate) host: String,
    /// Its main stream. The records of formats 1 and 2 have none.
    pub(crate) stream: Option<String>,
    /// The streams that it serves.
    pub(crate) served: Vec<String>,
    stalled: Duration,
}

impl InstanceRecord {
    /// What an instance with these settings and this main queue records at its start, apart from its host.
    pub(crate) fn configured(id: &str, main: &QueueStore, settings: &Settings) -> Self {
        let served = settings.queues().filter(|queue| queue.weight > 0);
        Self {
            id: id.to_owned(),
            workers: settings.workers,
            host: String::new(),
            stream: Some(main.keys.stream.clone()),
            served: served.flat_map(|queue| main.sibling(queue)).map(|store| store.keys.stream).collect(),
            stalled: Duration::ZERO,
        }
    }

    pub(in crate::runner::store) fn serves(&self, store: &QueueStore) -> bool {
        self.served.contains(&store.keys.stream)
    }
}

/// The commands whose replies [`parse_instances`] reads.
pub(crate) fn instances_commands(keys: &QueueKeys) -> Vec<Cmd> {
    vec![cmd("TIME"), cmd("HGETALL").arg(&keys.instances).take()]
}

/// The records of the live instances. Outdated and invalid ones are left out. `None` if the replies are malformed.
pub(crate) fn parse_instances(replies: Vec<Value>) -> Option<Vec<InstanceRecord>> {
    let (now_ms, records) = time_and_hash(replies)?;
    Some(records.iter().filter_map(|(id, record)| parse_record(id, record, now_ms)).collect())
}

/// Reads `<unix ms> <workers> <host>[<tab><stream>]...[<tab>stalled=<seconds>]`, unless it is outdated.
fn parse_record(id: &str, record: &str, now_ms: u64) -> Option<InstanceRecord> {
    let mut parts = record.splitn(3, ' ');
    let reported_ms: u64 = parts.next()?.parse().ok()?;
    let workers = parts.next()?.parse().ok()?;
    if now_ms.abs_diff(reported_ms) > millis(INSTANCE_LASTS) {
        return None;
    }

    let mut names = parts.next().unwrap_or_default().split('\t').map(str::to_owned);
    let host = names.next()?;
    let stream = names.next();
    let mut served = Vec::from_iter(names);

    // A stream cannot look like this, because its key has a colon.
    let stalled_seconds = served.last().and_then(|last| last.strip_prefix("stalled=")?.parse().ok());
    if stalled_seconds.is_some() {
        served.pop();
    }
    // An instance that serves only its main stream does not repeat it.
    if served.is_empty() {
        served.extend(stream.clone());
    }

    let stalled = Duration::from_secs(stalled_seconds.unwrap_or(0));
    Some(InstanceRecord { id: id.to_owned(), workers, host, stream, served, stalled })
}

/// What an instance says about itself.
pub(crate) struct InstanceReport<'a> {
    pub(crate) id: &'a str,
    pub(crate) host: &'a str,
    pub(crate) workers: u32,
    /// For how long all its workers have been busy without starting a task.
    pub(crate) stalled: Duration,
    pub(crate) served: &'a [&'a QueueStore],
}

impl InstanceReport<'_> {
    /// The end of its record: its host, its main stream, and the streams that it serves unless that is only the main one,
    /// with tabs between them. If it has stalled, `stalled=SECONDS` comes last.
    pub(super) fn names(&self, main: &QueueStore) -> String {
        let mut names = vec![self.host.to_owned(), main.keys.stream.clone()];
        let serves_only_main = matches!(self.served, [only] if only.name == main.name);
        if !serves_only_main {
            names.extend(self.served.iter().map(|queue| queue.keys.stream.clone()));
        }
        if self.stalled.as_secs() > 0 {
            names.push(format!("stalled={}", self.stalled.as_secs()));
        }
        names.join("\t")
    }
}

/// The records of the group's instances.
pub(crate) struct InstanceStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl InstanceStore<'_> {
    /// The records of the live instances. Go instances have none.
    pub(crate) fn read(&mut self) -> Result<Vec<InstanceRecord>, Error> {
        let keys = self.session.keys;
        let failed = |error| Error::call(format!("count the instances in {:?}", keys.instances), error);
        let replies = self.session.connection.send_all(&keys.instances, instances_commands(keys));
        let replies = Result::from_iter(replies).map_err(failed)?;
        parse_instances(replies).ok_or_else(|| failed(malformed()))
    }

    /// When an instance that serves this queue last reported, if one has left its record behind, as after a crash.
    pub(crate) fn last_report(&mut self) -> Result<Option<SystemTime>, Error> {
        let key = &self.session.keys.instances;
        let records: BTreeMap<String, String> = self
            .session
            .query(key, cmd("HGETALL").arg(key))
            .map_err(|error| Error::call(format!("read the instances in {key:?}"), error))?;
        let reports = records.iter().filter_map(|(id, record)| {
            let reported_ms = record.split_once(' ')?.0.parse().ok()?;
            // It was not outdated at its own time.
            parse_record(id, record, reported_ms)?.serves(self.session.store).then_some(reported_ms)
        });
        Ok(reports.max().and_then(from_unix_ms))
    }

    pub(crate) fn count(&mut self) -> Result<InstanceCount, Error> {
        let records = self.read()?;
        Ok(InstanceCount::of(self.session.store, &records))
    }

    /// Writes an instance's record, and the key by which Go instances count it.
    pub(crate) fn record(&mut self, instance: &InstanceReport<'_>) -> Result<(), Error> {
        let record = record_script(self.session.store, instance, RecordChange::Write);
        let go_key = replication(instance.host);
        let mut for_go = RECORD_INSTANCE_FOR_GO.eval(&[&go_key]);
        for_go.arg(instance.id).arg(INSTANCE_LASTS.as_secs());

        let group = &self.session.keys.group;
        self.write(&record, &go_key, &for_go)
            .map_err(|error| Error::call(format!("record this instance in group {group:?}"), error))
    }

    /// Deletes what [`record`](Self::record) has written.
    pub(crate) fn remove(&mut self, id: &str, host: &str) -> Result<(), Error> {
        // To delete a record, the script uses only the id.
        let stopped = InstanceReport { id, host, workers: 0, stalled: Duration::ZERO, served: &[] };
        let delete = record_script(self.session.store, &stopped, RecordChange::Delete);
        // Another instance on this host may have overwritten Go's key. The unlock script deletes it only if it has this id.
        let go_key = replication(host);
        let for_go = UNLOCK.eval_with(&[&go_key], &[id]);

        let group = &self.session.keys.group;
        self.write(&delete, &go_key, &for_go).map_err(|error| {
            Error::call(format!("delete the record of this instance in group {group:?}"), error)
        })
    }

    /// Sends the command for the record, and the one for Go's key even if that fails.
    fn write(&mut self, for_record: &Cmd, go_key: &str, for_go: &Cmd) -> Result<(), CallError> {
        let written = self.session.send(&self.session.keys.instances, for_record);
        let written_for_go = self.session.send(go_key, for_go);
        written.and(written_for_go)?;
        Ok(())
    }
}

/// What [`record_script`] does with a record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RecordChange {
    Write,
    Delete,
}

/// The call of `record_instance.lua`, which writes the record of an instance with this main queue, or deletes it.
fn record_script(main: &QueueStore, instance: &InstanceReport<'_>, change: RecordChange) -> Cmd {
    let deletes = change == RecordChange::Delete;
    let mut eval = RECORD_INSTANCE.eval(&[&main.keys.instances]);
    eval.arg(instance.id)
        .arg(instance.names(main))
        .arg(instance.workers)
        .arg(millis(INSTANCE_LASTS))
        .arg(deletes);
    eval
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::tests::bulk;
    use crate::runner::store::fixtures::{store, time};

    #[test]
    fn instances_that_reported_lately_are_counted_with_their_workers() {
        let record = |id: &str, record: &str| (bulk(id), bulk(record));
        let records = Value::Map(vec![
            record("a", "1790000000000 10 host with spaces\tg:queue"),
            record("b", "1789999985500 4 host\tg:queue"),
            record("c", "1790000000000 2 host\tg:queue\tg:bulk"),
            record("d", "1790000000000 1 host\tg:bulk"),
            record("gone", "1789999985499 100 host"),
            record("from a clock ahead", "1790000099000 100 host"),
            record("odd", "something"),
        ]);
        let live = parse_instances(vec![time(), records]).expect("replies that fit");
        for (queue, queue_workers) in [("queue", 14), ("bulk", 3), ("other", 0)] {
            assert_eq!(
                InstanceCount::of(&store(queue), &live),
                InstanceCount { count: 4, workers: 17, queue_workers, stalled: Duration::ZERO }
            );
        }
        assert!(parse_instances(vec![Value::Nil, Value::Nil]).is_none());
    }
}
