//! The records by which live instances are known.
//!
//! An instance id maps to these, separated by tabs: `<Unix ms> <workers> <host>`, its main stream, the streams it
//! serves if they differ, and `stalled=<seconds>` while all its workers stay busy.

use std::time::Duration;

use redis::{Cmd, Value, cmd};

use crate::base::millis;
use crate::runner::error::Error;
use crate::runner::store::keys::replication;
use crate::runner::store::locks::UNLOCK;
use crate::runner::store::reply::{malformed, time_and_hash};
use crate::runner::store::{BoundedConnection, QueueKeys, QueueStore, Script, Session, script};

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
    /// Older releases do not record their stream.
    pub(crate) stream: Option<String>,
    /// The streams that it serves. Empty for older releases.
    pub(crate) served: Vec<String>,
    stalled: Duration,
}

impl InstanceRecord {
    fn serves(&self, store: &QueueStore) -> bool {
        // An older release serves the group's own queue, or one that was chosen with `Queue::new`.
        let may_be_main = store.options.may_have_older_leader(&store.keys.group);
        self.served.contains(&store.keys.stream) || self.served.is_empty() && may_be_main
    }
}

pub(crate) fn read_instances(
    connection: &mut BoundedConnection,
    keys: &QueueKeys,
) -> Result<Vec<InstanceRecord>, Error> {
    let failed = |error| Error::call(format!("count the instances in {:?}", keys.instances), error);
    let replies = connection.send_all(&keys.instances, instances_commands(keys));
    let replies = replies.into_iter().collect::<Result<_, _>>().map_err(failed)?;
    parse_instances(replies).ok_or_else(|| failed(malformed()))
}

pub(crate) fn instances_commands(keys: &QueueKeys) -> Vec<Cmd> {
    vec![cmd("TIME"), cmd("HGETALL").arg(&keys.instances).take()]
}

pub(crate) fn parse_instances(replies: Vec<Value>) -> Option<Vec<InstanceRecord>> {
    let (now_ms, records) = time_and_hash(replies)?;
    Some(records.iter().filter_map(|(id, record)| parse_record(id, record, now_ms)).collect())
}

/// Reads `<unix ms> <workers> <host>[<tab><stream>]...[<tab>stalled=<seconds>]`, unless it is outdated.
fn parse_record(id: &str, record: &str, now_ms: u64) -> Option<InstanceRecord> {
    let mut parts = record.splitn(3, ' ');
    let reported_ms: u64 = parts.next()?.parse().ok()?;
    let workers = parts.next()?.parse().ok()?;
    let mut names = parts.next().unwrap_or_default().split('\t').map(str::to_owned);
    let (host, stream, mut served) = (names.next()?, names.next(), Vec::from_iter(names));
    // A stream cannot look like this, because its key has a colon.
    let seconds = served.last().and_then(|last| last.strip_prefix("stalled=")?.parse().ok());
    served.pop_if(|_| seconds.is_some());
    let stalled = Duration::from_secs(seconds.unwrap_or(0));
    if served.is_empty() {
        served.extend(stream.clone());
    }
    let record = InstanceRecord { id: id.to_owned(), workers, host, stream, served, stalled };
    (u128::from(now_ms.abs_diff(reported_ms)) <= INSTANCE_LASTS.as_millis()).then_some(record)
}

/// The records of the group's instances.
pub(crate) struct InstanceStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl InstanceStore<'_> {
    pub(crate) fn count(&mut self) -> Result<InstanceCount, Error> {
        let keys = self.session.keys;
        Ok(InstanceCount::of(self.session.store, &read_instances(self.session.connection, keys)?))
    }

    /// Writes an instance's record, or deletes it if the instance serves no queue any more.
    pub(crate) fn record(
        &mut self,
        id: &str,
        host: &str,
        workers: u32,
        served: &[&QueueStore],
        stalled: Duration,
    ) -> Result<(), Error> {
        let keys = self.session.keys;
        let (workers, lasts) = (workers.to_string(), millis(INSTANCE_LASTS).to_string());
        let (host_and_stream, is_alive) =
            (self.session.store.recorded_names(host, served, stalled), !served.is_empty());
        let arguments = [id, &host_and_stream, &workers, &lasts, if is_alive { "0" } else { "1" }];
        let record = RECORD_INSTANCE.eval_with(&[&keys.instances], &arguments);
        let go_key = replication(host);
        let go_record = match is_alive {
            true => {
                let lasts = INSTANCE_LASTS.as_secs().to_string();
                RECORD_INSTANCE_FOR_GO.eval_with(&[&go_key], &[id, &lasts])
            }
            false => UNLOCK.eval_with(&[&go_key], &[id]),
        };
        // Both are sent, even if the first one fails.
        let replies = [self.session.send(&keys.instances, &record), self.session.send(&go_key, &go_record)];
        let action = || match is_alive {
            true => format!("record this instance in group {:?}", keys.group),
            false => format!("delete the record of this instance in group {:?}", keys.group),
        };
        replies
            .into_iter()
            .try_for_each(|reply| reply.map(drop).map_err(|error| Error::call(action(), error)))
    }
}

impl QueueStore {
    /// The end of an instance's record: its host, its main stream, and the streams that it serves unless that is only
    /// the main one, with tabs between them. If it has stalled, `stalled=SECONDS` comes last.
    pub(super) fn recorded_names(&self, host: &str, served: &[&QueueStore], stalled: Duration) -> String {
        let served = if matches!(served, [only] if only.name == self.name) { &[] } else { served };
        let stalled = (stalled.as_secs() > 0).then(|| format!("stalled={}", stalled.as_secs()));
        let names =
            [host, &self.keys.stream].into_iter().chain(served.iter().map(|queue| &*queue.keys.stream));
        Vec::from_iter(names.chain(stalled.as_deref())).join("\t")
    }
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
            record("a", "1790000000000 10 host with spaces"),
            record("b", "1789999985500 4 host"),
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
