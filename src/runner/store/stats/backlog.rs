//! The entries of a stream that a group has not acknowledged, and how long they have waited.
//!
//! An instance *hands back* an entry that it has fetched and will not finish. It stays pending, and waits for another
//! instance.

use std::time::Duration;

use redis::{Cmd, Value};

use crate::runner::model::QueueLoad;
use crate::runner::store::registry::instances::{InstanceCount, InstanceRecord};
use crate::runner::store::reply::{list, text, unsigned};
use crate::runner::store::{QueueKeys, QueueStore, Registry, Script, script};

const BACKLOG: Script = script!("stats/read_backlog");

/// How many bytes of entries the server may read to count them, if it does not know their number.
const COUNTED_BYTES: u32 = 256 << 10;

/// The entries of a stream that a group has not acknowledged.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    pub(crate) length: u64,
    /// Counting all entries would have taken too long.
    pub(crate) is_estimate: bool,
    pub(crate) pending: u64,
    /// The pending entries that were not handed back.
    pub(super) fetched: u64,
    /// The age of the oldest entry.
    pub(super) oldest: Option<Duration>,
    /// The age of the oldest entry that no instance holds.
    pub(super) longest_wait: Option<Duration>,
    /// The age of the oldest entry that was never delivered.
    pub(super) oldest_new: Option<Duration>,
    /// The idle time of the first entry that was handed back. It starts at a large fixed value, not at zero.
    pub(super) returned_idle: Option<Duration>,
    /// The pending entries that wait for an instance that knows their task.
    pub(super) unhandled: u64,
    /// Whether the stream has this consumer group.
    pub(crate) has_group: bool,
    /// The arguments of `coalesce/read_wait.lua`, if the oldest entry that was never delivered may have replaced others:
    /// the name of its coalescing key's record (its lane), and the id of the last entry that was delivered.
    pub(super) lane_and_delivered: Option<[String; 2]>,
    /// How long ago the oldest pending entry was delivered or had a heartbeat.
    oldest_idle: Option<Duration>,
    /// Each consumer that has pending entries, with their number.
    holders: Vec<(String, u64)>,
    /// How long ago the queue's last pause has ended, if that was read.
    since_resume: Option<Duration>,
}

/// How long a new queue may wait for its first instance before that counts as a delay.
const FIRST_START: Duration = Duration::from_secs(60);
/// Longer than the 4 s between heartbeats, and shorter than the 15 s after which a dead instance's record expires.
const RECENTLY_ACTIVE: Duration = Duration::from_secs(10);

impl Backlog {
    /// How many entries an instance runs or has prefetched.
    pub(crate) fn running(&self) -> u64 {
        self.fetched.saturating_sub(self.unhandled)
    }

    /// Takes the reply of `since_resume.lua`.
    pub(super) fn note_resume(&mut self, reply: &Value) {
        self.since_resume = unsigned(reply).map(Duration::from_millis);
    }

    /// The part of a wait that lies after the queue's last pause. Only that says anything about its workers.
    pub(super) fn without_pause(&self, wait: Duration) -> Duration {
        wait.min(self.since_resume.unwrap_or(wait))
    }

    /// How many entries are with instances that have no record. Zero if the oldest pending entry looks abandoned.
    fn held_by_go(&self, group: &str, instances: &[InstanceRecord]) -> u64 {
        if self.oldest_idle > Some(RECENTLY_ACTIVE) {
            return 0;
        }
        // An instance's consumers are named `<group>_<host>_<number>`.
        let prefix = format!("{group}_");
        let lacks_record = |consumer: &str| {
            let parts = consumer.strip_prefix(&prefix).and_then(|rest| rest.rsplit_once('_'));
            parts.is_some_and(|(host, _)| instances.iter().all(|instance| instance.host != host))
        };
        self.holders.iter().filter(|(consumer, _)| lacks_record(consumer)).map(|(_, count)| count).sum()
    }

    /// The load of the queue `store`, taken to be neither paused nor limited. `instances` are all those of the group.
    pub(crate) fn load(
        &self,
        store: &QueueStore,
        registry: &Registry,
        instances: &[InstanceRecord],
        average: Duration,
    ) -> QueueLoad {
        let serving = instances.iter().filter(|instance| instance.serves(store));
        // Without a consumer group the queue is new, and a short wait for its first instance is no delay.
        let waited = self.longest_wait.filter(|age| self.has_group || *age > FIRST_START);
        QueueLoad {
            name: store.name.to_string(),
            is_paused: false,
            waiting: self.length.saturating_sub(self.fetched),
            running: self.running(),
            held_by_go: self.held_by_go(&store.keys.group, instances),
            average,
            waited: self.without_pause(waited.unwrap_or_default()),
            stalled: InstanceCount::of(store, instances).stalled,
            pools: serving.map(|instance| (instance.id.clone(), instance.workers)).collect(),
            share: registry.share(&store.name),
            limits: Vec::new(),
        }
    }
}

pub(super) fn backlog_command(keys: &QueueKeys, delete_on_ack: bool) -> Cmd {
    BACKLOG.eval_with(&[&keys.stream], &backlog_arguments(keys, delete_on_ack))
}

/// The arguments that the function in `backlog.lua` takes. The last two are the consumer that holds the entries which were
/// handed back, and the prefix of the consumers that hold unhandled ones.
pub(super) fn backlog_arguments(keys: &QueueKeys, delete_on_ack: bool) -> [String; 5] {
    let is_deleted = u8::from(delete_on_ack).to_string();
    [keys.group.clone(), is_deleted, COUNTED_BYTES.to_string(), keys.returned(), keys.waiting_for("")]
}

/// Reads the reply of `read_backlog.lua`, whose first comment lists these values in order.
pub(super) fn parse_backlog(reply: Value) -> Option<Backlog> {
    let values = list(reply)?;
    let number = |index: usize| unsigned(values.get(index)?);
    let age = |index| number(index).map(Duration::from_millis);
    let string = |index: usize| text(values.get(index)?).map(str::to_owned);
    let handed_back = number(5).unwrap_or(0);
    Some(Backlog {
        length: number(0)?,
        pending: number(1)?,
        oldest: age(2),
        has_group: number(3) == Some(1),
        is_estimate: number(4) == Some(1),
        fetched: number(1)?.saturating_sub(handed_back),
        longest_wait: age(6),
        unhandled: number(7).unwrap_or(0),
        oldest_new: age(8),
        returned_idle: age(9),
        lane_and_delivered: string(10).zip(string(11)).map(Into::into),
        oldest_idle: age(12),
        holders: values
            .get(13)
            .and_then(|holders| redis::from_redis_value_ref(holders).ok())
            .unwrap_or_default(),
        since_resume: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_read_with_and_without_an_oldest_entry() {
        let found =
            parse_backlog(Value::Array([5, 3, 900, 1, 1, 1].map(Value::Int).into())).expect("a backlog");
        assert_eq!(
            (found.length, found.pending, found.fetched, found.oldest),
            (5, 3, 2, Some(Duration::from_millis(900)))
        );
        assert!(found.has_group && found.is_estimate);
        let found =
            parse_backlog(Value::Array(vec![Value::Int(5), Value::Int(0), Value::Nil, Value::Int(0)]));
        assert_eq!(found, Some(Backlog { length: 5, ..Backlog::default() }));
        assert_eq!(parse_backlog(Value::Array(vec![Value::Int(0), Value::Int(0)])), Some(Backlog::default()));
        for odd in [Value::Nil, Value::Array(vec![Value::Int(-1), Value::Int(0)]), Value::Int(1)] {
            assert_eq!(parse_backlog(odd), None);
        }
    }
}
