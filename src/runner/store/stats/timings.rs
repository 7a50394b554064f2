//! The timings of tasks: every instance reports them, and the leader collects and deletes them.
//!
//! Reports add to the fields `<task>_sum` and `<task>_count` of the hash `metrics`. The leader *collects* them by renaming
//! the hash to a key named after its token, and lists that token in the set `taken`. Once it has used a collection, it
//! deletes it and stores the total in the key `last`. A collection that a leader leaves behind goes to the next.
//!
//! A *token* identifies a leader's term, and the *fence* lets a script write only during that term. `beside` names a key in
//! the same cluster slot as another.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, Value, cmd};

use crate::base::millis;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::TaskTiming;
use crate::runner::store::keys::beside;
use crate::runner::store::reply::{list, malformed, pairs, text, unsigned};
use crate::runner::store::{ChoreError, ChoreFence, QueueKeys, Script, Session, script};

const REPORT_TIMINGS: Script = script!("stats/report_timings");
const COLLECT_TIMINGS: Script = script!("stats/collect_timings");
pub(crate) const DELETE_TIMINGS: Script = script!("stats/delete_timings");

/// For how long the server remembers the number of a reporter's last report.
const REMEMBERED_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// How many earlier leaders' timings one measurement includes.
const MAX_INHERITED: usize = 100;

/// One task's part of a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReportedTimes {
    pub(crate) task: Arc<str>,
    pub(crate) sum_ms: u64,
    pub(crate) count: u64,
}

/// The numbers of a report that the server could not add.
pub(crate) struct RefusedTimes {
    /// Each task has two positions: that of its sum, and then that of its count.
    pub(crate) positions: Vec<usize>,
    /// Why the first was refused.
    pub(crate) error: Option<Error>,
}

/// The reply of `collect_timings.lua`.
struct CollectReply {
    /// Those of the tokens that were asked for.
    collections: Vec<TimingCollection>,
    /// The other tokens that have one.
    other_tokens: Vec<String>,
}

/// Timings that one leader has collected.
pub(crate) struct TimingCollection {
    /// The leader's token.
    pub(crate) token: String,
    /// The number of the collection in the leader's term.
    pub(crate) number: u64,
    pub(crate) fields: Vec<TimingField>,
}

/// The total time or the number of one task's runs.
pub(crate) struct TimingField {
    pub(crate) name: String,
    pub(crate) task: String,
    pub(crate) is_sum: bool,
    /// `None` if it is not a number.
    pub(crate) value: Option<u64>,
}

/// The timings that any client can read.
#[derive(Default)]
pub(crate) struct StoredTimings {
    /// Each task's runs since the last measurement.
    pub(crate) reported: BTreeMap<String, TaskTiming>,
    last_measurement: TaskTiming,
}

impl StoredTimings {
    /// The average run time, over the last measurement and all runs since.
    pub(crate) fn average(&self) -> Duration {
        self.reported.values().fold(self.last_measurement, TaskTiming::add).average()
    }

    pub(super) fn commands(keys: &QueueKeys) -> Vec<Cmd> {
        vec![
            cmd("HGETALL").arg(&keys.metrics).take(),
            cmd("HMGET").arg(beside(&keys.metrics, "last")).arg("sum_ms").arg("count").take(),
        ]
    }

    /// Reads the replies to [`commands`](Self::commands).
    pub(super) fn parse(keys: &QueueKeys, replies: Vec<Value>) -> Option<Self> {
        let [reported, last] = <[Value; 2]>::try_from(replies).ok()?;
        // Both are nil before the first measurement.
        let last = list(last)?;
        let number = |index: usize| last.get(index).and_then(unsigned).unwrap_or(0);
        let last_measurement = TaskTiming { sum_ms: number(0), count: number(1) };
        Some(Self { reported: parse_timings(keys, reported)?, last_measurement })
    }
}

/// The timings of the group's tasks.
pub(crate) struct TimingStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl TimingStore<'_> {
    pub(crate) fn read(&mut self) -> Result<StoredTimings, Error> {
        let keys = self.session.keys;
        let failed = |error| Error::call(format!("read the timings in {:?}", keys.metrics), error);
        let replies = self.session.connection.send_all(&keys.metrics, StoredTimings::commands(keys));
        let replies = Result::from_iter(replies).map_err(failed)?;
        StoredTimings::parse(keys, replies).ok_or_else(|| failed(malformed()))
    }

    /// Adds a report, unless this reporter's `number` has arrived before. Returns the amounts that the server has refused.
    ///
    /// Each reporter numbers its reports, so that one which is repeated after a lost reply counts only once.
    pub(crate) fn report(
        &mut self,
        reporter: &str,
        number: u64,
        times: &[ReportedTimes],
    ) -> Result<RefusedTimes, Error> {
        // One argument, however many tasks there are. The amounts are strings, since Lua would round large numbers.
        let amounts = Vec::from_iter(times.iter().flat_map(|ReportedTimes { task, sum_ms, count }| {
            [(format!("{task}_sum"), sum_ms.to_string()), (format!("{task}_count"), count.to_string())]
        }));
        let metrics = &self.session.keys.metrics;
        let last_number = beside(metrics, format!("reported:{reporter}"));
        let mut eval = REPORT_TIMINGS.eval(&[metrics, &last_number]);
        eval.arg(number).arg(millis(REMEMBERED_FOR)).arg(serde_json::json!(amounts).to_string());

        let action = || format!("report timings to {metrics:?}");
        // For each amount that the server could not add: its position in `amounts`, and the server's error.
        let refused: Vec<(usize, String)> =
            self.session.query(metrics, &eval).map_err(|error| Error::call(action(), error))?;

        let error = refused.first().and_then(|(position, why)| {
            let (field, _) = amounts.get(*position)?;
            let what = format!("could not {}, to the field \"{field}\": {why}", action());
            Some(Error::new(ErrorKind::Permanent, what))
        });
        Ok(RefusedTimes { positions: refused.iter().map(|(position, _)| *position).collect(), error })
    }

    /// Collects the timings that were reported since the last collection, and gives the new one this `number`. Returns all
    /// collections that are not deleted yet: this leader's, and up to [`MAX_INHERITED`] of earlier leaders.
    pub(crate) fn collect(
        &mut self,
        fence: &ChoreFence<'_>,
        number: u64,
    ) -> Result<Vec<TimingCollection>, ChoreError> {
        let mut tokens = vec![fence.token.clone()];
        let own = self.collect_for(fence, number, &tokens)?;
        if own.other_tokens.is_empty() {
            return Ok(own.collections);
        }

        // A script may use only the keys that it is given, so what earlier leaders left needs a second call.
        tokens.extend(own.other_tokens.into_iter().take(MAX_INHERITED));
        Ok(self.collect_for(fence, number, &tokens)?.collections)
    }

    /// The keys that leaders have left: their collections, then the set that lists those, and the last measurement.
    pub(in crate::runner::store) fn collected_keys(&mut self) -> Result<Vec<String>, Error> {
        let metrics = &self.session.keys.metrics;
        let taken = beside(metrics, "taken");
        let tokens: Vec<String> = self
            .session
            .query(&taken, cmd("SMEMBERS").arg(&taken))
            .map_err(|error| Error::call(format!("read {taken:?}"), error))?;

        let collections = tokens.iter().map(|token| beside(metrics, token));
        Ok(collections.chain([taken, beside(metrics, "last")]).collect())
    }

    /// One call of the script. `tokens` are those whose collections it returns: this leader's first, then earlier ones.
    fn collect_for(
        &mut self,
        fence: &ChoreFence<'_>,
        number: u64,
        tokens: &[String],
    ) -> Result<CollectReply, ChoreError> {
        let keys = self.session.keys;
        let metrics = &keys.metrics;
        let mut script_keys = vec![metrics.clone(), beside(metrics, "taken")];
        script_keys.extend(tokens.iter().map(|token| beside(metrics, token)));
        let mut eval = fence.eval(COLLECT_TIMINGS, &Vec::from_iter(script_keys.iter().map(String::as_str)));
        eval.arg(number).arg(tokens);

        let action = || format!("collect the timings in {metrics:?}");
        let (values, other_tokens): (Vec<Value>, _) =
            fence.query(&mut self.session, metrics, &eval, action)?;
        let collections =
            Option::from_iter(values.into_iter().map(|value| TimingCollection::from_value(keys, value)));
        Ok(CollectReply {
            collections: collections.ok_or_else(|| Error::call(action(), malformed()))?,
            other_tokens,
        })
    }

    /// Deletes timings that were used, and stores their sum for [`Stats`](crate::runner::Stats).
    pub(crate) fn delete(
        &mut self,
        fence: &ChoreFence<'_>,
        collections: &[TimingCollection],
        sum: TaskTiming,
    ) -> Result<(), ChoreError> {
        if collections.is_empty() {
            return Ok(());
        }

        let metrics = &self.session.keys.metrics;
        let mut script_keys = vec![beside(metrics, "taken"), beside(metrics, "last")];
        script_keys.extend(collections.iter().map(|collection| beside(metrics, &collection.token)));
        let mut eval = fence.eval(DELETE_TIMINGS, &Vec::from_iter(script_keys.iter().map(String::as_str)));
        eval.arg(sum.sum_ms).arg(sum.count);
        for collection in collections {
            // The script checks the number, so that a call which arrives late cannot delete a newer collection.
            eval.arg(&collection.token).arg(collection.number);
        }

        let action = || format!("delete the timings that were collected from {metrics:?}");
        fence.send(&mut self.session, metrics, &eval, action)?;
        Ok(())
    }
}

impl TimingCollection {
    /// Reads `[token, field, value, ...]`. The field `taken` has the collection's number.
    fn from_value(keys: &QueueKeys, value: Value) -> Option<Self> {
        let mut values = list(value)?.into_iter();
        let token = text(&values.next()?)?.to_owned();
        let mut collection = Self { token, number: 0, fields: Vec::new() };

        while let Some(name) = values.next() {
            let value = values.next()?;
            // No task has a name that is not text.
            let Some(name) = text(&name) else { continue };
            if name == "taken" {
                collection.number = unsigned(&value)?;
            } else if let Some((task, is_sum)) = parse_metrics_field(keys, name) {
                let field = TimingField {
                    name: name.to_owned(),
                    task: task.to_owned(),
                    is_sum,
                    value: unsigned(&value),
                };
                collection.fields.push(field);
            }
        }
        Some(collection)
    }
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

/// Splits a field of the metrics into the task's name and whether it is the sum. `None` if it belongs to no task.
fn parse_metrics_field<'a>(keys: &QueueKeys, field: &'a str) -> Option<(&'a str, bool)> {
    let (task, is_sum) = match field.strip_suffix("_sum") {
        Some(task) => (task, true),
        None => (field.strip_suffix("_count")?, false),
    };
    (task != keys.schedule_timing()).then_some((task, is_sum))
}
