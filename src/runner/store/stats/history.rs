//! A queue's history: each instance adds its runs, and the leader samples the depth.
//!
//! It is one hash with these fields:
//!
//! - `hour:0` to `hour:59`, `day:0` to `day:143`: Rings with steps of one and ten minutes:
//!   `<start in Unix s> <succeeded> <failed> [<depth>]`.
//! - `average`: `<run time in µs> <weight>`.
//! - `rounds`: The last three or four rounds of runs, newest first, each as `,<first report in Unix ms> <runs> <total µs>`.
//!   Readers ignore what precedes the first comma. `averages.lua` defines a round.
//! - `task:<name>`: The last six ten-minute steps with runs, newest first and comma-separated:
//!   `<start> <succeeded> <failed> <runs> <total µs> <longest success in µs> <last success in Unix s, or 0>`.
//! - `expired:<name>`, `replaced:<name>`: The same steps for tasks that were dropped: `<start> <count>`.
//! - `streaks:<name>`: While the task fails or expires: the time in Unix s, and JSON with the streaks of its `runs`,
//!   its `starts` and its coalescing `keys`.
//! - `keyless:<name>`: When an instance last failed to read such a task's coalescing key, in Unix s; see `coalesce.rs`.
//! - `resumed`: When the last pause has ended, in Unix ms.
//! - `running:<host>`: The time, and a JSON list of the runs that have lasted a second.

use std::collections::HashMap;
use std::time::Duration;

use redis::cmd;
use serde_json::json;

use super::backlog::backlog_arguments;
use super::stored_history::StoredHistory;
use crate::redis::Request;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{HistorySpan, OutcomeReport, QueueHistory, RunReport, TaskInfo, TaskState};
use crate::runner::store::reply::{malformed, time_and_hash};
use crate::runner::store::{BoundedConnection, ChoreError, ChoreFence, QueueStore, Script, Session, script};

const RECORD_RUNS: Script = script!("stats/record_runs");
const SAMPLE_DEPTH: Script = script!("stats/sample_depth");

/// What has become of the tasks with one name since an instance's last report. Times are in µs.
pub(crate) struct EndedRuns {
    /// The number of successes, of failures and of all runs, their total time, and the number of expired tasks.
    pub(crate) counts: [u64; 5],
    /// The longest success.
    pub(crate) longest: u64,
    pub(crate) outcomes: OutcomeReport,
}

/// The recent runs and depths of a queue.
pub(crate) struct HistoryStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

/// What a host adds to the history of one queue.
pub(crate) struct HistoryUpdate<'a> {
    pub(crate) queue: &'a QueueStore,
    /// The runs that have ended, by the name of their task.
    pub(crate) ended: Vec<(&'a str, EndedRuns)>,
    /// These replace the host's runs in progress.
    pub(crate) running: Vec<RunReport>,
}

/// Updates the histories of several queues together. It tries all, and returns the first error.
pub(crate) fn update_histories(
    connection: &mut BoundedConnection,
    host: &str,
    updates: &[HistoryUpdate<'_>],
) -> Result<(), Error> {
    let request = |HistoryUpdate { queue, ended, running }: &HistoryUpdate<'_>| {
        let key = queue.keys.history();
        let mut eval = RECORD_RUNS.eval(&[&key]);
        eval.arg(host).arg(json!(running).to_string());
        for (task, runs) in ended {
            eval.arg(task).arg(&runs.counts).arg(runs.longest).arg(json!(runs.outcomes).to_string());
        }
        Request::one(&key, &eval)
    };

    let replies = connection.send_each(&Vec::from_iter(updates.iter().map(request)));
    for (update, reply) in updates.iter().zip(replies.into_iter().flatten()) {
        reply.map_err(|error| {
            Error::call(format!("add runs to the history in {:?}", update.queue.keys.history()), error)
        })?;
    }
    Ok(())
}

impl HistoryStore<'_> {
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

    /// Sets `started` for the running tasks that their hosts have reported. Does nothing if the user may not read the history.
    pub(in crate::runner::store) fn add_start_times(&mut self, tasks: &mut [TaskInfo]) -> Result<(), Error> {
        if tasks.iter().all(|task| task.state != TaskState::Running) {
            return Ok(());
        }
        let runs = match self.read() {
            Err(error) if error.kind() == ErrorKind::Permanent => return Ok(()),
            history => history?.long_runs(),
        };
        // Hosts report only the runs that have lasted a second, so a younger run gets no start time.
        let started: HashMap<_, _> =
            runs.iter().map(|run| ((&run.host, &run.report.id), run.started)).collect();
        for task in tasks {
            let found = task.host.as_ref().and_then(|host| started.get(&(host, &task.id))).copied();
            // A run that began before the task's entry was added is an earlier attempt.
            task.started = found.filter(|started| Some(*started) >= task.since);
        }
        Ok(())
    }

    /// Records how many tasks are waiting or limited. If the queue is known to `delete_on_ack`, it also deletes the entries
    /// that a killed worker has only acknowledged. Returns the time until the server's next minute.
    ///
    /// `delete_on_ack` is `None` if the queue's options are unknown. `fence` lets the call write only during the leader's
    /// term.
    pub(crate) fn sample_depth(
        &mut self,
        fence: &ChoreFence<'_>,
        delete_on_ack: Option<bool>,
    ) -> Result<Duration, ChoreError> {
        let keys = self.session.keys;
        let key = keys.history();
        let mut eval = fence.eval(SAMPLE_DEPTH, &[&key, &keys.stream, &keys.limits()]);
        // If the option is unknown, the count assumes that it is set, but nothing is deleted.
        let deletes_acknowledged = delete_on_ack == Some(true);
        eval.arg(deletes_acknowledged).arg(&backlog_arguments(keys, delete_on_ack.unwrap_or(true)));

        let action = || format!("add the depth of {:?} to the history in {key:?}", keys.stream);
        let seconds = fence.query(&mut self.session, &key, &eval, action)?;
        Ok(Duration::from_secs(seconds))
    }
}
