//! A queue's history: each instance adds its runs, and the leader samples the depth.
//!
//! It is one hash with these fields:
//!
//! - `hour:0` to `hour:59`, `day:0` to `day:143`: Rings with steps of one and ten minutes:
//!   `<start in Unix s> <succeeded> <failed> [<depth>]`.
//! - `average`: `<run time in µs> <weight>`.
//! - `task:<name>`: The last six ten-minute steps with runs, newest first and comma-separated:
//!   `<start> <succeeded> <failed> <runs> <total µs> <longest success in µs> <last success in Unix s, or 0>`.
//! - `expired:<name>`, `replaced:<name>`: The same steps for tasks that were dropped: `<start> <count>`.
//! - `streaks:<name>`: While the task fails or expires: the time in Unix s, and JSON with the streaks of its `runs`,
//!   its `starts` and its coalescing `keys`.
//! - `running:<host>`: The time, and a JSON list of the runs that have lasted a second.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use redis::cmd;

use super::backlog_arguments;
use super::streaks::{from_unix_seconds, parse_streaks};
use crate::base::from_unix_ms;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    HistoryPoint, HistorySpan, LongRun, OutcomeReport, QueueHistory, RunReport, Streak, TaskHistory,
    TaskInfo, TaskState, TaskStreaks,
};
use crate::runner::store::registry::instances::INSTANCE_LASTS;
use crate::runner::store::reply::{malformed, time_and_hash};
use crate::runner::store::{BoundedConnection, ChoreError, ChoreFence, QueueStore, Script, Session, script};

const RECORD_RUNS: Script = script!("stats/record_runs");
const SAMPLE_DEPTH: Script = script!("stats/sample_depth");

/// The length of the steps in which a task's runs are counted.
const STEP_SECONDS: u64 = 600;

/// What has become of the tasks with one name since an instance's last report. Times are in µs.
pub(crate) struct EndedRuns {
    /// The number of successes, of failures and of all runs, their total time, and the number of expired tasks.
    pub(crate) counts: [u64; 5],
    /// The longest success.
    pub(crate) longest: u64,
    pub(crate) outcomes: OutcomeReport,
}

/// The fields of a history.
pub(in crate::runner::store) struct StoredHistory {
    now_ms: u64,
    fields: HashMap<String, String>,
}

/// The recent runs and depths of a queue.
pub(crate) struct HistoryStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl HistoryStore<'_> {
    /// Adds the runs that have ended, by the name of their task, and replaces the host's runs in progress.
    pub(crate) fn record_runs(
        &mut self,
        ended: &[(&str, EndedRuns)],
        (host, running): (&str, &[RunReport]),
    ) -> Result<(), Error> {
        let (key, running) = (self.session.keys.history(), serde_json::json!(running).to_string());
        let mut eval = RECORD_RUNS.eval_with(&[&key], &[host, &running]);
        for (task, runs) in ended {
            eval.arg(task)
                .arg(&runs.counts)
                .arg(runs.longest)
                .arg(serde_json::json!(runs.outcomes).to_string());
        }
        let reply = self.session.send(&key, &eval);
        reply.map(drop).map_err(|error| Error::call(format!("add runs to the history in {key:?}"), error))
    }

    pub(crate) fn over(&mut self, span: HistorySpan) -> Result<QueueHistory, Error> {
        Ok(self.read()?.over(span))
    }

    pub(in crate::runner::store) fn read(&mut self) -> Result<StoredHistory, Error> {
        let key = self.session.keys.history();
        let replies = self.session.connection.send_all(&key, [cmd("TIME"), cmd("HGETALL").arg(&key).take()]);
        let (now_ms, fields) = Result::from_iter(replies)
            .and_then(|replies| time_and_hash(replies).ok_or_else(malformed))
            .map_err(|error| Error::call(format!("read the history in {key:?}"), error))?;
        Ok(StoredHistory { now_ms, fields: HashMap::from_iter(fields) })
    }

    /// Says when the running ones among these tasks began, unless the user may not read that.
    pub(in crate::runner::store) fn add_start_times(&mut self, tasks: &mut [TaskInfo]) -> Result<(), Error> {
        if tasks.iter().all(|task| task.state != TaskState::Running) {
            return Ok(());
        }
        let runs = match self.read() {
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

    /// Records how many tasks are waiting or limited. If the queue is known to `delete_on_ack`, it also deletes the entries
    /// that a killed worker has only acknowledged. Returns the time until the server's next minute.
    pub(crate) fn sample_depth(
        &mut self,
        fence: &ChoreFence<'_>,
        delete_on_ack: Option<bool>,
    ) -> Result<Duration, ChoreError> {
        let (keys, key) = (self.session.keys, self.session.keys.history());
        let mut eval = fence.eval(SAMPLE_DEPTH, &[&key, &keys.stream, &keys.limits()]);
        eval.arg(delete_on_ack == Some(true)).arg(&backlog_arguments(keys, delete_on_ack.unwrap_or(true)));
        let action = || format!("add the depth of {:?} to the history in {key:?}", keys.stream);
        Ok(Duration::from_secs(fence.query(&mut self.session, &key, &eval, action)?))
    }
}

impl StoredHistory {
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
        let (now, names) = (self.now_ms / 1000, self.task_names());
        let tasks = Vec::from_iter(names.filter_map(|task| self.runs_of(task, now.saturating_sub(3599))));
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
                progressed_at: None,
                usual: self.runs_of(&report.task, 0).filter(|runs| runs.succeeded > 0),
                report,
            })))
        };
        let mut runs = Vec::from_iter(self.fields.iter().filter_map(of_host).flatten());
        runs.sort_by_key(|run| run.started);
        runs
    }

    /// The streaks of each task that has any.
    pub(in crate::runner::store) fn streaks(&self) -> BTreeMap<String, TaskStreaks> {
        let of_task = |task: &str| {
            let last_success = self.runs_of(task, 0)?.last_success;
            match self.fields.get(&format!("streaks:{task}")) {
                Some(field) => parse_streaks(field, last_success),
                None => Some(TaskStreaks {
                    runs: Some(self.failed_steps(task, last_success)?),
                    ..TaskStreaks::default()
                }),
            }
        };
        self.task_names().filter_map(|task| Some((task.to_owned(), of_task(task)?))).collect()
    }

    /// For each task, a time after which none of its runs has ended.
    pub(in crate::runner::store) fn last_runs(
        &self,
        streaks: &BTreeMap<String, TaskStreaks>,
    ) -> BTreeMap<String, SystemTime> {
        let of_task = |task: &str| {
            let last_success = self.runs_of(task, 0)?.last_success;
            let last_failure = streaks.get(task).and_then(|it| Some(it.runs.as_ref()?.last_failure));
            // A run that was postponed, cancelled or interrupted leaves no time but that of its step.
            let mut steps = self.steps::<7>("task", task, 0);
            let other =
                steps.find(|[_, succeeded, failed, runs, ..]| *runs > succeeded.saturating_add(*failed));
            last_success.max(last_failure).max(other.and_then(|step| self.end_of(&step)))
        };
        self.task_names().filter_map(|task| Some((task.to_owned(), of_task(task)?))).collect()
    }

    fn end_of(&self, [start, ..]: &[u64; 7]) -> Option<SystemTime> {
        from_unix_seconds(start.saturating_add(STEP_SECONDS).min(self.now_ms / 1000))
    }

    /// Older releases record no streaks, so the latest steps without a success stand in, each as of its end.
    fn failed_steps(&self, task: &str, last_success: Option<SystemTime>) -> Option<Streak> {
        let steps = self.steps::<7>("task", task, 0).take_while(|[_, succeeded, ..]| *succeeded == 0);
        let steps = Vec::from_iter(steps.filter(|[_, _, failed, ..]| *failed > 0));
        Some(Streak {
            failed: steps.iter().map(|[_, _, failed, ..]| *failed).fold(0, u64::saturating_add),
            succeeded: 0,
            since: self.end_of(steps.last()?)?,
            last_failure: self.end_of(steps.first()?)?,
            last_success,
            error: String::new(),
        })
    }

    /// Sorted.
    fn task_names(&self) -> impl Iterator<Item = &str> {
        let names =
            self.fields.keys().filter_map(|it| it.strip_prefix("task:").or(it.strip_prefix("replaced:")));
        BTreeSet::from_iter(names).into_iter()
    }

    /// A task's steps of one kind from this Unix second on, the newest first. Each begins with its start.
    fn steps<const N: usize>(&self, kind: &str, task: &str, from: u64) -> impl Iterator<Item = [u64; N]> {
        let parse =
            |step: &str| Vec::from_iter(step.split(' ').map_while(|it| it.parse().ok())).try_into().ok();
        let steps = self.fields.get(&format!("{kind}:{task}")).into_iter().flat_map(|it| it.split(','));
        steps.filter_map(parse).filter(move |step: &[u64; N]| step[0] >= from)
    }

    /// Adds up a task's steps from this Unix second on. `None` if they count nothing.
    fn runs_of(&self, task: &str, from: u64) -> Option<TaskHistory> {
        let (mut sums, mut longest, mut last_success) = ([0_u64; 4], 0, 0);
        for [_, counts @ .., micros, succeeded_at] in self.steps::<7>("task", task, from) {
            sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum = sum.saturating_add(count));
            (longest, last_success) = (longest.max(micros), last_success.max(succeeded_at));
        }
        let dropped =
            |kind| self.steps::<2>(kind, task, from).map(|[_, count]| count).fold(0, u64::saturating_add);
        let ([succeeded, failed, runs, micros], [expired, replaced]) =
            (sums, ["expired", "replaced"].map(dropped));
        (runs > 0 || expired > 0 || replaced > 0).then(|| TaskHistory {
            task: task.to_owned(),
            succeeded,
            failed,
            expired,
            replaced,
            average: Duration::from_micros(micros.checked_div(runs).unwrap_or(0)),
            longest: Duration::from_micros(longest),
            last_success: from_unix_seconds(last_success),
        })
    }
}
