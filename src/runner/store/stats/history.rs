//! A queue's history: each instance adds its runs, and the leader samples the depth.
//!
//! It is one hash, whose fields keys.md describes: two rings of points, the average run time, the last runs of each task,
//! and the long runs that are in progress on each instance.

use std::collections::HashMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use redis::{Value, cmd};

use super::backlog_arguments;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    HistoryPoint, HistorySpan, LongRun, QueueHistory, RunReport, TaskHistory, TaskInfo, TaskState,
    from_unix_ms,
};
use crate::runner::store::registry::instances::{INSTANCE_LASTS, parse_time};
use crate::runner::store::reply::{malformed, pairs, text};
use crate::runner::store::{BoundedConnection, ChoreError, FencedStore, QueueStore, Script, script};

const RECORD_RUNS: Script = script!("stats/record_runs");
const SAMPLE_DEPTH: Script = script!("stats/sample_depth");

/// The number of successes, of failures and of all runs, their total time, and the longest success. Times are in µs.
pub(crate) type RunCounts = [u64; 5];

/// The fields of a history.
#[derive(Default)]
pub(in crate::runner::store) struct StoredHistory {
    now_ms: u64,
    fields: HashMap<String, String>,
}

impl QueueStore {
    /// Adds the runs that have ended, by the name of their task, and replaces the host's runs in progress.
    pub(crate) fn record_runs(
        &self,
        connection: &mut BoundedConnection,
        ended: &[(&str, RunCounts)],
        (host, running): (&str, &[RunReport]),
    ) -> Result<(), Error> {
        let (key, running) = (self.keys.history(), serde_json::json!(running).to_string());
        let mut eval = RECORD_RUNS.eval_with(&[&key], &[host, &running]);
        for (task, counts) in ended {
            eval.arg(task).arg(counts);
        }
        let reply = connection.send(&key, &eval);
        reply.map(drop).map_err(|error| Error::call(format!("add runs to the history in {key:?}"), error))
    }

    pub(crate) fn history(
        &self,
        connection: &mut BoundedConnection,
        span: HistorySpan,
    ) -> Result<QueueHistory, Error> {
        Ok(self.read_history(connection)?.over(span))
    }

    pub(in crate::runner::store) fn read_history(
        &self,
        connection: &mut BoundedConnection,
    ) -> Result<StoredHistory, Error> {
        let key = self.keys.history();
        let replies = connection.send_all(&key, [cmd("TIME"), cmd("HGETALL").arg(&key).take()]);
        Result::from_iter(replies)
            .and_then(|replies| StoredHistory::parse(replies).ok_or_else(malformed))
            .map_err(|error| Error::call(format!("read the history in {key:?}"), error))
    }

    /// Says when the running ones among these tasks began, unless the user may not read that.
    pub(in crate::runner::store) fn add_start_times(
        &self,
        connection: &mut BoundedConnection,
        tasks: &mut [TaskInfo],
    ) -> Result<(), Error> {
        if tasks.iter().all(|task| task.state != TaskState::Running) {
            return Ok(());
        }
        let runs = match self.read_history(connection) {
            Err(error) if error.kind() == ErrorKind::Permanent => return Ok(()),
            history => history?.long_runs(),
        };
        let started: HashMap<_, _> =
            runs.iter().map(|run| ((&run.host, &run.report.id), run.started)).collect();
        for task in tasks {
            let found = task.host.as_ref().and_then(|host| started.get(&(host, &task.id))).copied();
            // A report can be about an earlier attempt.
            task.started = found.filter(|started| Some(*started) >= task.since);
        }
        Ok(())
    }
}

impl FencedStore<'_> {
    /// Records how many tasks are waiting or limited. If the queue is known to `delete_on_ack`, it also deletes the entries
    /// that a killed worker has only acknowledged. Returns the time until the server's next minute.
    pub(crate) fn sample_depth(
        &self,
        connection: &mut BoundedConnection,
        delete_on_ack: Option<bool>,
    ) -> Result<Duration, ChoreError> {
        let (keys, key) = (self.keys(), self.keys().history());
        let mut eval = self.eval(SAMPLE_DEPTH, &[&key, &keys.stream, &keys.limits()]);
        eval.arg(delete_on_ack == Some(true)).arg(&backlog_arguments(keys, delete_on_ack.unwrap_or(true)));
        let action = || format!("add the depth of {:?} to the history in {key:?}", keys.stream);
        Ok(Duration::from_secs(self.query(connection, &key, &eval, action)?))
    }
}

impl StoredHistory {
    /// Reads the server's time and the hash.
    fn parse(replies: Vec<Value>) -> Option<Self> {
        let [time, hash] = <[Value; 2]>::try_from(replies).ok()?;
        let owned =
            |(field, value): (Value, Value)| Some((text(&field)?.to_owned(), text(&value)?.to_owned()));
        Some(Self {
            now_ms: parse_time(&time)?,
            fields: pairs(hash)?.into_iter().filter_map(owned).collect(),
        })
    }

    pub(in crate::runner::store) fn over(&self, span: HistorySpan) -> QueueHistory {
        let (ring, step, length) = match span {
            HistorySpan::Hour => ("hour", 60, 60),
            HistorySpan::Day => ("day", 600, 144),
        };
        let point = |number: u64| {
            let (start, stored) = (number * step, self.fields.get(&format!("{ring}:{}", number % length)));
            // Another start means that the value is from an earlier lap.
            let stored = stored.and_then(|value| value.strip_prefix(&format!("{start} ")));
            let part = |index| stored?.split(' ').nth(index)?.parse().ok();
            HistoryPoint {
                start: UNIX_EPOCH + Duration::from_secs(start),
                succeeded: part(0),
                failed: part(1),
                depth: part(2),
            }
        };
        let (now, names) = (self.now_ms / 1000, self.fields.keys().filter_map(|it| it.strip_prefix("task:")));
        let mut tasks = Vec::from_iter(names.filter_map(|task| self.runs_of(task, now.saturating_sub(3599))));
        tasks.sort_by(|one, other| one.task.cmp(&other.task));
        let points = ((now / step + 1).saturating_sub(length)..=now / step).map(point).collect();
        QueueHistory { step: Duration::from_secs(step), points, tasks }
    }

    /// The runs that live instances have reported, the oldest first.
    pub(in crate::runner::store) fn long_runs(&self) -> Vec<LongRun> {
        let of_host = |(field, value): (&String, &String)| {
            let (host, (at, reports)) = (field.strip_prefix("running:")?, value.split_once(' ')?);
            let at: u64 = at.parse().ok()?;
            let is_current = Duration::from_millis(self.now_ms.abs_diff(at)) <= INSTANCE_LASTS;
            let reports: Vec<RunReport> = serde_json::from_str(reports).ok().filter(|_| is_current)?;
            Some(Vec::from_iter(reports.into_iter().map(|report| LongRun {
                host: host.to_owned(),
                started: from_unix_ms(at.saturating_sub(report.age_ms)).unwrap_or(SystemTime::UNIX_EPOCH),
                usual: self.runs_of(&report.task, 0).filter(|runs| runs.succeeded > 0),
                report,
            })))
        };
        let mut runs = Vec::from_iter(self.fields.iter().filter_map(of_host).flatten());
        runs.sort_by_key(|run| run.started);
        runs
    }

    /// Adds up a task's steps from this Unix second on. `None` if it has had no run.
    fn runs_of(&self, task: &str, from: u64) -> Option<TaskHistory> {
        let (mut sums, mut longest, mut last_success) = ([0_u64; 4], 0, 0);
        for step in self.fields.get(&format!("task:{task}"))?.split(',') {
            let numbers = Vec::from_iter(step.split(' ').map_while(|number| number.parse::<u64>().ok()));
            if let [start, ref counts @ .., micros, succeeded_at] = numbers[..]
                && start >= from
            {
                sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum = sum.saturating_add(*count));
                (longest, last_success) = (longest.max(micros), last_success.max(succeeded_at));
            }
        }
        let [succeeded, failed, runs, micros] = sums;
        let (average, longest) =
            (Duration::from_micros(micros.checked_div(runs)?), Duration::from_micros(longest));
        let last_success = from_unix_ms(last_success.saturating_mul(1000)).filter(|_| succeeded > 0);
        Some(TaskHistory { task: task.to_owned(), succeeded, failed, average, longest, last_success })
    }
}
