//! The statistics of a queue. This file reads them, and the folder has the group's timings, history and capacity.
//!
//! The *backlog* is the entries that the group has not acknowledged. A *measurement* is the run times that the leader has
//! collected from the instances in one go. An instance *hands back* an entry that it has fetched and will not finish, as
//! when it stops. The entry stays pending in Redis, but waits for another instance. The *outbox* has the messages that wait
//! to be forwarded to their queues. The *registry* lists the group's queues, with their options.

pub(super) mod backlog;
pub(super) mod capacity;
pub(super) mod history;
pub(super) mod loads;
mod stored_history;
mod streaks;
pub(super) mod timings;

use std::mem;
use std::time::Duration;

use redis::{Cmd, Value, cmd};

use self::backlog::{Backlog, backlog_command, parse_backlog};
use self::loads::{Averages, LoadPart};
use self::timings::StoredTimings;
use super::delayed::sets::delayed_keys;
use super::limits::inspect::parse_limits;
use super::registry::instances::{InstanceCount, InstanceRecord, instances_commands, parse_instances};
use super::reply::{is_denied, malformed, text, unsigned};
use super::{QueueKeys, QueueStore, Registry, Script, Session, coalesce, script};
use crate::base::{from_unix_ms, log};
use crate::election::Leader;
use crate::redis::{CallError, Reply, Request};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{QueueLoad, Stats, due_time};

const LAST_DEAD_LETTER: Script = script!("stats/last_dead_letter");
const PAUSED_SINCE: Script = script!("stats/paused_since");
const SINCE_RESUME: Script = script!("stats/since_resume");
const QUEUE_AVERAGE: Script = script!("stats/queue_average");
const NEXT_DUE: Script = script!("stats/next_due");

/// How many other queues are read for one queue's predicted wait.
const MAX_OTHER_QUEUES: usize = 16;

/// The statistics of a queue.
pub(crate) struct StatsStore<'a> {
    pub(super) session: Session<'a>,
}

impl StatsStore<'_> {
    /// Reads the statistics, with one timeout for all calls. `leader` is only copied into the result.
    pub(crate) fn read(&mut self, leader: Option<Leader>) -> Result<Stats, Error> {
        let store = self.session.store;
        self.session.connection.as_one_call(|connection| {
            let mut session = store.session(connection);
            let registry = session.registry().read()?;
            session.stats().read_with(&registry, leader)
        })
    }

    /// Like [`read`](Self::read), but the predicted wait allows for the group's other queues, if they can be read.
    pub(crate) fn read_among_others(&mut self, leader: Option<Leader>) -> Result<Stats, Error> {
        let store = self.session.store;
        self.session.connection.as_one_call(|connection| {
            let mut session = store.session(connection);
            let registry = session.registry().read()?;
            let (mut stats, instances) = session.stats().read_with_instances(&registry, leader)?;
            // On a cluster another queue's node may hang, so a queue that is probably idle does not wait for it.
            let is_worth_reading = !store.keys.is_cluster || !stats.load.seems_idle();
            if registry.has_several_queues() && stats.load.depends_on_others() && is_worth_reading {
                match session.stats().read_other_loads(&registry, &instances, stats.load.average) {
                    Ok(others) => stats.predicted_wait = stats.load.predicted_wait(&others),
                    // This queue's figures must not depend on another's node or permissions.
                    Err(error) => log::debug!("the predicted wait leaves out the other queues: {error}"),
                }
            }
            Ok(stats)
        })
    }

    /// The loads of the group's other queues. `average` is for those that have none of their own.
    fn read_other_loads(
        &mut self,
        registry: &Registry,
        instances: &[InstanceRecord],
        average: Duration,
    ) -> Result<Vec<QueueLoad>, Error> {
        let store = self.session.store;
        let names = registry.names().filter(|name| **name != *store.name);
        let served = names.filter_map(|name| registry.served(name)).take(MAX_OTHER_QUEUES);
        let others: Vec<_> = served.map(|queue| store.sibling(&queue)).collect::<Result<_, _>>()?;
        let readings = self.read_parts(&others, &[LoadPart::Counts, LoadPart::Pause, LoadPart::Averages]);

        let mut loads = Vec::new();
        for (other, reading) in others.iter().zip(readings) {
            let reading = reading?;
            let average = reading.averages.map_or(average, |own| own.recent);
            let load = reading.backlog.load(other, registry, instances, average);
            loads.push(QueueLoad { is_paused: reading.is_paused, ..load });
        }
        Ok(loads)
    }

    /// Like [`read`](Self::read), for a caller that has read the registry and set a deadline.
    pub(crate) fn read_with(&mut self, registry: &Registry, leader: Option<Leader>) -> Result<Stats, Error> {
        self.read_with_instances(registry, leader).map(|(stats, _)| stats)
    }

    /// Also returns the group's live instances.
    fn read_with_instances(
        &mut self,
        registry: &Registry,
        leader: Option<Leader>,
    ) -> Result<(Stats, Vec<InstanceRecord>), Error> {
        let store = self.session.store;
        let failed = || Error::call(format!("read the state of {:?}", store.keys.stream), malformed());

        let replies = self.send_reads(&stats_reads(store, registry))?;
        let mut replies = StatsReplies::new(replies).ok_or_else(failed)?;
        let backlog_reply = mem::take(&mut replies.stream[0]);
        let mut backlog = self.complete_backlog(backlog_reply)?;
        backlog.note_resume(&replies.stream[1]);
        parse(store, registry, &backlog, replies, leader).ok_or_else(failed)
    }

    pub(crate) fn read_backlog(&mut self) -> Result<Backlog, Error> {
        let Session { store, keys, .. } = self.session;
        let reply = self.session.send(&keys.stream, &backlog_command(keys, store.options.delete_on_ack));
        self.complete_backlog(reply.map_err(|error| not_measured(keys, error))?)
    }

    /// Returns the replies to each of the reads. It takes one round trip. Fails if any command does, except
    /// that a lasting refusal to read the pause gives nil.
    fn send_reads(&mut self, reads: &[Request]) -> Result<Vec<Vec<Value>>, Error> {
        let keys = self.session.keys;
        let values = |(read, replies): (&Request, Vec<Reply>)| {
            let key = read.key();
            match Result::from_iter(replies).map_err(|error| Error::call(format!("read {key:?}"), error)) {
                // As for the workers, a pause that this user may not read does not count.
                Err(error) if key == keys.paused() && error.kind() == ErrorKind::Permanent => {
                    Ok(vec![Value::Nil])
                }
                values => values,
            }
        };
        reads.iter().zip(self.session.connection.send_each(reads)).map(values).collect()
    }

    /// Reads the reply of the backlog's script, and corrects its ages for a coalescing key: each new task replaces the key's
    /// entry, so the entry looks young however long the key has waited. The true wait is in the key's *lane*, its record
    /// among the limits. That takes another call, since a cluster refuses a script with two keys while their slot moves.
    fn complete_backlog(&mut self, reply: Value) -> Result<Backlog, Error> {
        let keys = self.session.keys;
        let mut backlog = parse_backlog(reply).ok_or_else(|| not_measured(keys, malformed()))?;
        // Set only if the oldest entry that was never delivered may belong to a coalescing key.
        let Some(arguments) = &backlog.lane_and_delivered else { return Ok(backlog) };

        let lanes = keys.limit_lanes();
        let waited = match self.session.send(&lanes, &coalesce::READ_WAIT.eval_with(&[&lanes], arguments)) {
            Ok(ms) => unsigned(&ms).map(Duration::from_millis),
            Err(error) if is_denied(&error) => None,
            Err(error) => return Err(not_measured(keys, error)),
        };
        // Each age becomes at least the key's wait, if that is known.
        for age in [&mut backlog.oldest, &mut backlog.longest_wait, &mut backlog.oldest_new] {
            *age = waited.max(*age);
        }
        Ok(backlog)
    }
}

fn not_measured(keys: &QueueKeys, error: CallError) -> Error {
    Error::call(format!("measure the stream {:?}", keys.stream), error)
}

/// The replies to [`stats_reads`], in its order.
struct StatsReplies {
    /// The backlog, the time since the last pause, and perhaps the queue's own [`Averages`].
    stream: Vec<Value>,
    /// What waits outside the stream: the number of retries, the hash of limits, and the length of the outbox.
    waiting: Vec<Value>,
    /// Their number, and the time of the last.
    dead_letters: Vec<Value>,
    /// See [`parse_instances`].
    instances: Vec<Value>,
    /// The hash of timings, and the sum and the count of the last measurement.
    metrics: Vec<Value>,
    /// Since when the queue is paused, or nil.
    pause: Vec<Value>,
    /// For each set, its number of tasks and the score of the first.
    delayed_sets: Vec<Vec<Value>>,
}

impl StatsReplies {
    fn new(by_key: Vec<Vec<Value>>) -> Option<Self> {
        let mut replies = by_key.into_iter();
        Some(Self {
            stream: replies.next()?,
            waiting: replies.next()?,
            dead_letters: replies.next()?,
            instances: replies.next()?,
            metrics: replies.next()?,
            pause: replies.next()?,
            delayed_sets: replies.collect(),
        })
    }
}

/// The commands that read a queue's statistics: one [`Request`] for each field of [`StatsReplies`], in that order, and one
/// for each delayed set.
fn stats_reads(store: &QueueStore, registry: &Registry) -> Vec<Request> {
    let keys = &store.keys;
    let about = |key: &str, commands: Vec<Cmd>| Request::about(key).in_any_order().with(commands);
    let read = |command: &str, key: &str| cmd(command).arg(key).take();

    // The backlog is counted differently if acknowledged entries are deleted. The caller may only know the queue's name, and
    // have default options. So that is assumed only if the registered options, if any, say so too.
    let delete_on_ack =
        store.options.delete_on_ack && registry.get(&store.name).is_none_or(|queue| queue.delete_on_ack);
    let mut of_stream = vec![backlog_command(keys, delete_on_ack), SINCE_RESUME.eval(&[&keys.history()])];
    // With one queue, the group's average is better: it includes Go instances.
    if registry.has_several_queues() {
        of_stream.push(QUEUE_AVERAGE.eval(&[&keys.history()]));
    }

    let retries = keys.retries();
    let dead = &keys.dead_letters;
    let paused = keys.paused();
    let mut reads = vec![
        about(&keys.stream, of_stream),
        about(
            &retries,
            vec![read("ZCARD", &retries), read("HGETALL", &keys.limits()), read("ZCARD", &keys.outbox())],
        ),
        about(dead, vec![read("XLEN", dead), LAST_DEAD_LETTER.eval(&[dead])]),
        about(&keys.instances, instances_commands(keys)),
        about(&keys.metrics, StoredTimings::commands(keys)),
        about(&paused, vec![PAUSED_SINCE.eval(&[&paused])]),
    ];
    for set in delayed_keys(store, registry) {
        reads.push(about(&set, vec![read("ZCARD", &set), NEXT_DUE.eval(&[&set])]));
    }
    reads
}

/// Puts the statistics together, and returns them with the live instances. `None` if a reply does not fit its command.
fn parse(
    store: &QueueStore,
    registry: &Registry,
    backlog: &Backlog,
    replies: StatsReplies,
    leader: Option<Leader>,
) -> Option<(Stats, Vec<InstanceRecord>)> {
    let StatsReplies {
        stream,
        waiting: outside_stream,
        dead_letters,
        instances,
        metrics,
        pause,
        delayed_sets,
    } = replies;
    let time = |ms: &Value| from_unix_ms(unsigned(ms)?);

    let [failing, limits, outbox] = <[Value; 3]>::try_from(outside_stream).ok()?;
    let limits = parse_limits(limits)?;
    let delayed = delayed_sets.iter().filter_map(|set| unsigned(set.first()?)).sum();
    let next_due = delayed_sets.iter().filter_map(|set| due_time(text(set.get(1)?)?.parse().ok()?)).min();
    let dead_count = unsigned(dead_letters.first()?)?;
    let records = parse_instances(instances)?;
    let instances = InstanceCount::of(store, &records);

    // The average run time is the queue's own if that was read. Otherwise it is the group's, over the last measurement and
    // all runs since.
    let timings = StoredTimings::parse(&store.keys, metrics)?;
    let own = stream.get(2).and_then(Averages::parse);
    let average = own.map_or_else(|| timings.average(), |own| own.usual);
    let recent_average = own.map_or(average, |own| own.recent);

    let is_paused = pause != [Value::Nil];
    let load = QueueLoad { is_paused, ..backlog.load(store, registry, &records, recent_average) };

    // Handing an entry back sets its idle time to `store.returned_idle()`, so the excess is how long ago that was.
    let since_handed_back = backlog.returned_idle.map(|idle| idle.saturating_sub(store.returned_idle()));
    // It cannot have waited for longer than its age, `longest_wait`. `None` if no entry was handed back.
    let handed_back_wait = since_handed_back.min(backlog.longest_wait);
    let never_delivered_wait = backlog.oldest_new;
    // The longest time for which an entry has been without an instance. `None` sorts lowest, so `max` ignores a missing
    // wait.
    let unattended = handed_back_wait.max(never_delivered_wait).map(|wait| backlog.without_pause(wait));

    let stats = Stats {
        queue: store.name.to_string(),
        is_paused,
        paused_since: pause.first().and_then(time),
        has_group: backlog.has_group,
        length: backlog.length,
        length_is_estimate: backlog.is_estimate,
        pending: backlog.pending,
        waiting: load.waiting,
        longest_wait: backlog.longest_wait,
        unattended,
        running: backlog.running(),
        unhandled: backlog.unhandled,
        failing: unsigned(&failing)?,
        limited: limits.held_back,
        limits: limits.in_force,
        outbox: unsigned(&outbox)?,
        oldest: backlog.oldest,
        delayed,
        next_due,
        dead_letters: dead_count,
        last_dead_letter: dead_letters.get(1).and_then(time),
        instances: instances.count,
        workers: instances.workers,
        queue_workers: instances.queue_workers,
        stalled: Some(instances.stalled).filter(|time| !time.is_zero()),
        leader,
        average,
        predicted_wait: load.predicted_wait(&[]),
        load,
        timings: timings.reported,
    };
    Some((stats, records))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::tests::bulk;
    use crate::runner::store::fixtures::{store, time};

    #[test]
    fn nothing_there_is_zeros() {
        let replies = StatsReplies {
            stream: Vec::new(),
            waiting: vec![Value::Int(0), Value::Map(Vec::new()), Value::Int(0)],
            dead_letters: vec![Value::Int(0)],
            instances: vec![time(), Value::Map(Vec::new())],
            metrics: vec![Value::Map(Vec::new()), Value::Array(vec![Value::Nil, Value::Nil])],
            pause: vec![Value::Nil],
            delayed_sets: Vec::new(),
        };
        let backlog = parse_backlog(Value::Array(vec![Value::Int(0), Value::Int(0)])).expect("a backlog");
        let (found, _) =
            parse(&store("queue"), &Registry::default(), &backlog, replies, None).expect("replies that fit");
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
        let record = (bulk("a"), bulk("1790000000000 4 host\tg:queue"));
        let replies = StatsReplies {
            stream: Vec::new(),
            waiting: vec![Value::Int(3), Value::Map(Vec::new()), Value::Int(0)],
            dead_letters: vec![Value::Int(2)],
            instances: vec![time(), Value::Map(vec![record])],
            metrics: vec![metrics, Value::Array(vec![bulk("100"), bulk("1")])],
            pause: vec![Value::Nil],
            delayed_sets: Vec::new(),
        };
        let backlog = parse_backlog(Value::Array([8, 1, 10_000].map(Value::Int).into())).expect("a backlog");
        let (found, _) =
            parse(&store("queue"), &Registry::default(), &backlog, replies, None).expect("replies that fit");
        assert_eq!((found.failing, found.dead_letters), (3, 2));
        assert_eq!(found.average, Duration::from_millis(100));
        assert_eq!(found.predicted_wait, Duration::from_millis(200));
        assert_eq!(found.oldest, Some(Duration::from_secs(10)));
        assert_eq!(found.timings.keys().collect::<Vec<_>>(), ["mail"]);
        assert_eq!(found.timings["mail"].average(), Duration::from_millis(100));
    }
}
