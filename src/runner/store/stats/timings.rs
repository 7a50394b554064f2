//! The timings of tasks: every instance reports them, and the leader collects and deletes them.

use std::sync::Arc;
use std::time::Duration;

use redis::Value;

use super::parse_metrics_field;
use crate::base::millis;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::TaskTiming;
use crate::runner::store::keys::beside;
use crate::runner::store::reply::{list, malformed, text, unsigned};
use crate::runner::store::{
    BoundedConnection, ChoreError, ChoreFence, QueueKeys, QueueStore, Script, Session, script,
};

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

/// The timings of the group's tasks.
pub(crate) struct TimingStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl TimingStore<'_> {
    /// Adds a report, unless this reporter's `number` has arrived before. Returns the positions that the server refused
    /// (two for each task: sum, then count), and the error of the first.
    pub(crate) fn report(
        &mut self,
        reporter: &str,
        number: u64,
        times: &[ReportedTimes],
    ) -> Result<(Vec<usize>, Option<Error>), Error> {
        let metrics = &self.session.keys.metrics;
        let action = || format!("report timings to {metrics:?}");
        let last_number = beside(metrics, format!("reported:{reporter}"));
        let mut eval = REPORT_TIMINGS.eval(&[metrics, &last_number]);
        eval.arg(number).arg(millis(REMEMBERED_FOR));
        // One argument, however many tasks there are. The amounts are strings, since Lua would round large numbers.
        let amounts = times.iter().flat_map(|ReportedTimes { task, sum_ms, count }| {
            [[format!("{task}_sum"), sum_ms.to_string()], [format!("{task}_count"), count.to_string()]]
        });
        eval.arg(serde_json::json!(amounts.collect::<Vec<_>>()).to_string());
        let refused: Vec<(usize, String)> =
            self.session.query(metrics, &eval).map_err(|error| Error::call(action(), error))?;
        let error = refused.first().and_then(|(position, why)| {
            let task = &times.get(position / 2)?.task;
            let part = if position % 2 == 0 { "sum" } else { "count" };
            let what = format!("could not {}, to the field \"{task}_{part}\": {why}", action());
            Some(Error::new(ErrorKind::Permanent, what))
        });
        Ok((refused.iter().map(|(position, _)| *position).collect(), error))
    }

    /// Collects the timings since the last time, and returns all that were collected and not deleted.
    pub(crate) fn collect(
        &mut self,
        fence: &ChoreFence<'_>,
        number: u64,
    ) -> Result<Vec<TimingCollection>, ChoreError> {
        let mut tokens = vec![fence.token.clone()];
        let (collections, others) = self.collect_for(fence, number, &tokens)?;
        if others.is_empty() {
            return Ok(collections);
        }
        // A script may use only the keys that it is given, so what earlier leaders left needs a second call.
        tokens.extend(others.into_iter().take(MAX_INHERITED));
        Ok(self.collect_for(fence, number, &tokens)?.0)
    }

    /// Returns the collections of these tokens, and the other tokens that have one.
    fn collect_for(
        &mut self,
        fence: &ChoreFence<'_>,
        number: u64,
        tokens: &[String],
    ) -> Result<(Vec<TimingCollection>, Vec<String>), ChoreError> {
        let metrics = &self.session.keys.metrics;
        let mut keys = vec![metrics.clone(), beside(metrics, "taken")];
        keys.extend(tokens.iter().map(|token| beside(metrics, token)));
        let mut eval = fence.eval(COLLECT_TIMINGS, &keys.iter().map(String::as_str).collect::<Vec<_>>());
        let action = || format!("collect the timings in {metrics:?}");
        let (taken, others): (Vec<Value>, _) =
            fence.query(&mut self.session, metrics, eval.arg(number).arg(tokens), action)?;
        let taken: Option<_> =
            taken.into_iter().map(|value| TimingCollection::from_value(self.session.keys, value)).collect();
        Ok((taken.ok_or_else(|| Error::call(action(), malformed()))?, others))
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
        let mut keys = vec![beside(metrics, "taken"), beside(metrics, "last")];
        keys.extend(collections.iter().map(|collection| beside(metrics, &collection.token)));
        let mut eval = fence.eval(DELETE_TIMINGS, &keys.iter().map(String::as_str).collect::<Vec<_>>());
        eval.arg(sum.sum_ms).arg(sum.count);
        collections.iter().for_each(|collection| _ = eval.arg(&collection.token).arg(collection.number));
        let action = || format!("delete the timings that were collected from {metrics:?}");
        fence.send(&mut self.session, metrics, &eval, action).map(drop)
    }
}

impl TimingCollection {
    /// Reads `[token, field, value, ...]`.
    fn from_value(keys: &QueueKeys, value: Value) -> Option<Self> {
        let mut values = list(value)?.into_iter();
        let token = text(&values.next()?)?.to_owned();
        let (mut fields, mut number) = (Vec::new(), 0);
        while let Some(field) = values.next() {
            let value = values.next()?;
            match text(&field) {
                Some("taken") => number = unsigned(&value)?,
                Some(field) => {
                    if let Some((task, is_sum)) = parse_metrics_field(keys, field) {
                        let (name, task) = (field.to_owned(), task.to_owned());
                        fields.push(TimingField { name, task, is_sum, value: unsigned(&value) });
                    }
                }
                // No task has such a name.
                None => {}
            }
        }
        Some(Self { token, number, fields })
    }
}
