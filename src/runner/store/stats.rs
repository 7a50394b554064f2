//! The state of a group: its queue's statistics and backlog, and the records of its instances.

pub(super) mod capacity;
pub(super) mod history;
mod streaks;
pub(super) mod timings;

use std::collections::BTreeMap;
use std::time::Duration;

use redis::{Cmd, Value, cmd};

use super::keys::beside;
use super::limits::inspect::{StoredLimits, parse_limits};
use super::registry::Registry;
use super::registry::instances::{InstanceCount, instances_commands, parse_instances};
use super::reply::{is_denied, list, malformed, pairs, text, unsigned};
use super::{BoundedConnection, QueueKeys, QueueStore, Script, Session, coalesce, script};
use crate::base::from_unix_ms;
use crate::election::Leader;
use crate::redis::CallError;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{Stats, TaskTiming, due_time, predicted_wait};

const LAST_DEAD_LETTER: Script = script!("stats/last_dead_letter");
const PAUSED_SINCE: Script = script!("stats/paused_since");

const QUEUE_AVERAGE: Script = script!("stats/queue_average");
const BACKLOG: Script = script!("stats/read_backlog");
const NEXT_DUE: Script = script!("stats/next_due");
/// The statistics of a queue.
pub(crate) struct StatsStore<'a> {
    pub(super) session: Session<'a>,
}

impl StatsStore<'_> {
    /// Reads everything except the leader, within one call limit.
    pub(crate) fn read(&mut self, leader: Option<Leader>) -> Result<Stats, Error> {
        let store = self.session.store;
        self.session.connection.as_one_call(|connection| {
            let mut session = store.session(connection);
            let registry = session.registry().read()?;
            session.stats().read_with(&registry, leader)
        })
    }

    /// Like [`stats`](Self::stats), for a caller that has read the registry and set a deadline.
    pub(crate) fn read_with(&mut self, registry: &Registry, leader: Option<Leader>) -> Result<Stats, Error> {
        let keys = self.session.keys;
        // The caller may only know the queue's name.
        let delete_on_ack = self.session.store.options.delete_on_ack
            && registry.get(&self.session.store.name).is_none_or(|queue| queue.delete_on_ack);
        let retries = keys.retries();
        let last_average = beside(&keys.metrics, "last");
        let (paused, delayed_sets) = (keys.paused(), self.session.store.delayed_sets(registry));
        let mut of_stream = vec![backlog_command(keys, delete_on_ack)];
        // With one queue, the group's average is better: it includes Go instances and older releases.
        if registry.names().count() > 1 {
            of_stream.push(QUEUE_AVERAGE.eval(&[&keys.history()]));
        }
        let mut commands = vec![
            (&keys.stream, of_stream),
            (
                &retries,
                vec![
                    cmd("ZCARD").arg(&retries).take(),
                    cmd("HGETALL").arg(keys.limits()).take(),
                    cmd("ZCARD").arg(keys.outbox()).take(),
                ],
            ),
            (
                &keys.dead_letters,
                vec![
                    cmd("XLEN").arg(&keys.dead_letters).take(),
                    LAST_DEAD_LETTER.eval(&[&keys.dead_letters]),
                ],
            ),
            (&keys.instances, instances_commands(keys)),
            (
                &keys.metrics,
                vec![
                    cmd("HGETALL").arg(&keys.metrics).take(),
                    cmd("HMGET").arg(&last_average).arg("sum_ms").arg("count").take(),
                ],
            ),
        ];
        commands.push((&paused, vec![PAUSED_SINCE.eval(&[&paused])]));
        commands.extend(
            delayed_sets.iter().map(|key| (key, vec![cmd("ZCARD").arg(key).take(), NEXT_DUE.eval(&[key])])),
        );
        let mut replies = Vec::new();
        for batch in commands.chunks(if keys.is_cluster { 1 } else { commands.len() }) {
            let reads = batch.iter().flat_map(|(_, commands)| commands);
            let mut all = self.session.connection.send_in_any_order(batch[0].0, reads).into_iter();
            for (key, commands) in batch {
                let reply = all.by_ref().take(commands.len()).collect::<Result<_, _>>();
                replies.push(match reply.map_err(|error| Error::call(format!("read {key:?}"), error)) {
                    // As for the workers, a pause that this user may not read does not count.
                    Err(error) if **key == paused && error.kind() == ErrorKind::Permanent => vec![Value::Nil],
                    reply => reply?,
                });
            }
        }
        let backlog = self.complete_backlog(std::mem::take(&mut replies[0][0]))?;
        parse(self.session.store, &backlog, replies, leader)
            .ok_or_else(|| Error::call(format!("read the state of {:?}", keys.stream), malformed()))
    }

    pub(crate) fn read_backlog(&mut self) -> Result<Backlog, Error> {
        let keys = self.session.keys;
        let reply =
            self.session.send(&keys.stream, &backlog_command(keys, self.session.store.options.delete_on_ack));
        self.complete_backlog(reply.map_err(|error| self.session.store.not_measured(error))?)
    }

    /// Reads the reply of the backlog's script, and adds the wait of a busy coalescing key. That takes another call, since
    /// a cluster refuses a script with two keys while their slot moves.
    fn complete_backlog(&mut self, reply: Value) -> Result<Backlog, Error> {
        let mut backlog = parse_backlog(reply).ok_or_else(|| self.session.store.not_measured(malformed()))?;
        let Some(arguments) = &backlog.lane_and_delivered else { return Ok(backlog) };
        let lanes = self.session.keys.limit_lanes();
        let waited = match self.session.send(&lanes, &coalesce::READ_WAIT.eval_with(&[&lanes], arguments)) {
            Err(error) if is_denied(&error) => None,
            reply => unsigned(&reply.map_err(|error| self.session.store.not_measured(error))?)
                .map(Duration::from_millis),
        };
        for age in [&mut backlog.oldest, &mut backlog.longest_wait, &mut backlog.oldest_new] {
            *age = waited.max(*age);
        }
        Ok(backlog)
    }
}

impl QueueStore {
    fn not_measured(&self, error: CallError) -> Error {
        Error::call(format!("measure the stream {:?}", self.keys.stream), error)
    }
}

/// Splits a field of the metrics into the task's name and whether it is the sum. `None` if it belongs to no task.
pub(super) fn parse_metrics_field<'a>(keys: &QueueKeys, field: &'a str) -> Option<(&'a str, bool)> {
    let (task, is_sum) = match field.strip_suffix("_sum") {
        Some(task) => (task, true),
        None => (field.strip_suffix("_count")?, false),
    };
    (task != keys.schedule_timing()).then_some((task, is_sum))
}

/// Reads the replies for each key.
fn parse(
    store: &QueueStore,
    backlog: &Backlog,
    mut replies: Vec<Vec<Value>>,
    leader: Option<Leader>,
) -> Option<Stats> {
    let delayed_sets = replies.split_off(6);
    let [stream, retries, dead_letters, instances, metrics, pause] =
        <[Vec<Value>; 6]>::try_from(replies).ok()?;
    let delayed = delayed_sets.iter().filter_map(|set| unsigned(set.first()?)).sum();
    let next_due = delayed_sets.iter().filter_map(|set| due_time(text(set.get(1)?)?.parse().ok()?)).min();
    let time = |ms: &Value| from_unix_ms(unsigned(ms)?);
    let own_average = stream.get(1).and_then(unsigned).map(Duration::from_micros);
    let [metrics, last_average] = <[Value; 2]>::try_from(metrics).ok()?;
    let [failing, limits, outbox] = <[Value; 3]>::try_from(retries).ok()?;
    let StoredLimits { held_back: limited, in_force: limits } = parse_limits(limits)?;
    let Backlog { length, is_estimate, pending, oldest, longest_wait, has_group, .. } = *backlog;
    let instances = InstanceCount::of(store, &parse_instances(instances)?);
    let timings = parse_timings(&store.keys, metrics)?;
    let last_average = list(last_average)?;
    let of_last = |index: usize| last_average.get(index).and_then(unsigned).unwrap_or(0);
    let last = TaskTiming { sum_ms: of_last(0), count: of_last(1) };
    let average = own_average.unwrap_or_else(|| timings.values().fold(last, TaskTiming::add).average());
    let since_return = backlog.returned_idle.map(|idle| idle.saturating_sub(store.returned_idle()));
    Some(Stats {
        queue: store.name.to_string(),
        is_paused: pause != [Value::Nil],
        paused_since: pause.first().and_then(time),
        has_group,
        length,
        length_is_estimate: is_estimate,
        pending,
        waiting: length.saturating_sub(backlog.fetched),
        longest_wait,
        unattended: since_return.min(longest_wait).max(backlog.oldest_new),
        running: backlog.running(),
        unhandled: backlog.unhandled,
        failing: unsigned(&failing)?,
        limited,
        limits,
        outbox: unsigned(&outbox)?,
        oldest,
        delayed,
        next_due,
        dead_letters: unsigned(dead_letters.first()?)?,
        #[expect(deprecated)]
        dead: unsigned(dead_letters.first()?)?,
        last_dead_letter: dead_letters.get(1).and_then(time),
        instances: instances.count,
        workers: instances.workers,
        queue_workers: instances.queue_workers,
        stalled: Some(instances.stalled).filter(|time| !time.is_zero()),
        leader,
        average,
        predicted_wait: backlog.predicted_wait(average, instances),
        timings,
    })
}

/// Reads the timings by task. Fields that are not numbers were written by somebody else, and are ignored.
fn parse_timings(keys: &QueueKeys, metrics: Value) -> Option<BTreeMap<String, TaskTiming>> {
    let mut timings = BTreeMap::<String, TaskTiming>::new();
    for (field, value) in pairs(metrics)? {
        let (Some(field), Some(number)) = (text(&field), unsigned(&value)) else { continue };
        let Some((task, is_sum)) = parse_metrics_field(keys, field) else { continue };
        let timing = timings.entry(task.to_owned()).or_default();
        *if is_sum { &mut timing.sum_ms } else { &mut timing.count } = number;
    }
    Some(timings)
}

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
    fetched: u64,
    oldest: Option<Duration>,
    /// The age of the oldest entry that no instance holds.
    longest_wait: Option<Duration>,
    /// The age of the oldest entry that was never delivered.
    oldest_new: Option<Duration>,
    /// The idle time of the first entry that was handed back.
    returned_idle: Option<Duration>,
    /// The pending entries that wait for an instance that knows their task.
    unhandled: u64,
    pub(crate) has_group: bool,
    /// The arguments of `coalesce/read_wait.lua`, if the oldest entry that was never delivered may have replaced others.
    lane_and_delivered: Option<[String; 2]>,
}

/// How long a new queue may wait for its first instance before that counts as a delay.
const FIRST_START: Duration = Duration::from_secs(60);

impl Backlog {
    /// How many entries an instance runs or has prefetched.
    pub(crate) fn running(&self) -> u64 {
        self.fetched.saturating_sub(self.unhandled)
    }

    /// How long a new task will wait. The average only covers runs that have ended, so it cannot show hung or absent
    /// workers. The ages of the waiting and running tasks do.
    pub(crate) fn predicted_wait(&self, average: Duration, instances: InstanceCount) -> Duration {
        let waited = self.longest_wait.filter(|age| self.has_group || *age > FIRST_START).unwrap_or_default();
        let ahead = self.length.saturating_sub(self.unhandled);
        predicted_wait(average, ahead, instances.queue_workers).max(waited).max(instances.stalled)
    }
}

fn backlog_command(keys: &QueueKeys, delete_on_ack: bool) -> Cmd {
    BACKLOG.eval_with(&[&keys.stream], &backlog_arguments(keys, delete_on_ack))
}

pub(super) fn backlog_arguments(keys: &QueueKeys, delete_on_ack: bool) -> [String; 5] {
    let is_deleted = u8::from(delete_on_ack).to_string();
    [keys.group.clone(), is_deleted, COUNTED_BYTES.to_string(), keys.returned(), keys.waiting_for("")]
}

fn parse_backlog(reply: Value) -> Option<Backlog> {
    let values = list(reply)?;
    let number = |index: usize| unsigned(values.get(index)?);
    let age = |index| number(index).map(Duration::from_millis);
    let string = |index: usize| text(values.get(index)?).map(str::to_owned);
    Some(Backlog {
        length: number(0)?,
        pending: number(1)?,
        oldest: age(2),
        has_group: number(3) == Some(1),
        is_estimate: number(4) == Some(1),
        fetched: number(1)?.saturating_sub(number(5).unwrap_or(0)),
        longest_wait: age(6),
        unhandled: number(7).unwrap_or(0),
        oldest_new: age(8),
        returned_idle: age(9),
        lane_and_delivered: string(10).zip(string(11)).map(Into::into),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::tests::bulk;
    use crate::runner::store::fixtures::{store, time};

    #[test]
    fn nothing_there_is_zeros() {
        let replies = vec![
            vec![Value::Array(vec![Value::Int(0), Value::Int(0)])],
            vec![Value::Int(0), Value::Map(Vec::new()), Value::Int(0)],
            vec![Value::Int(0)],
            vec![time(), Value::Map(Vec::new())],
            vec![Value::Map(Vec::new()), Value::Array(vec![Value::Nil, Value::Nil])],
            vec![Value::Nil],
        ];
        let backlog = parse_backlog(replies[0][0].clone()).expect("a backlog");
        let found = parse(&store("queue"), &backlog, replies, None).expect("replies that fit");
        assert_eq!((found.length, found.pending, found.oldest, found.dead_letters), (0, 0, None, 0));
        assert!(!found.has_group);
        assert_eq!((found.delayed, found.next_due, found.instances, found.leader), (0, None, 0, None));
        assert_eq!((found.average, found.predicted_wait), (Duration::ZERO, Duration::ZERO));
        assert!(found.timings.is_empty());
    }

    #[test]
    fn the_average_is_of_what_was_measured_last_and_of_what_came_since() {
        let field = |name: &str, value: &str| (bulk(name), bulk(value));
        let metrics = Value::Map(vec![
            field("mail_sum", "300"),
            field("mail_count", "3"),
            field("taskrunner:g:delayed_tasks_schedule_sum", "9999"),
            field("odd", "1"),
            field("mail_odd_count", "many"),
        ]);
        let record = (bulk("a"), bulk("1790000000000 4 host"));
        let replies = vec![
            vec![Value::Array(vec![Value::Int(8), Value::Int(1), Value::Int(10_000)])],
            vec![Value::Int(3), Value::Map(Vec::new()), Value::Int(0)],
            vec![Value::Int(2)],
            vec![time(), Value::Map(vec![record])],
            vec![metrics, Value::Array(vec![bulk("100"), bulk("1")])],
            vec![Value::Nil],
        ];
        let backlog = parse_backlog(replies[0][0].clone()).expect("a backlog");
        let found = parse(&store("queue"), &backlog, replies, None).expect("replies that fit");
        assert_eq!((found.failing, found.dead_letters), (3, 2));
        assert_eq!(found.average, Duration::from_millis(100));
        assert_eq!(found.predicted_wait, Duration::from_millis(200));
        assert_eq!(found.oldest, Some(Duration::from_secs(10)));
        assert_eq!(found.timings.keys().collect::<Vec<_>>(), ["mail"]);
        assert_eq!(found.timings["mail"].average(), Duration::from_millis(100));
    }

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
