//! The progress, the checkpoint and the crash record of a task that has not ended.
//!
//! A *run record* has two lines: `<done> <total>` and the checkpoint. Either can be empty.
//!
//! A *suspect* is a task that was present at several crashes, and may be their cause. Its *crash record* begins with
//! the two numbers of a [`CrashRecord`]. A line `<crashes before it> <host>` follows for each of its latest starts.

use std::time::Duration;

use redis::{Cmd, FromRedisValue, Value, cmd};

use super::records::RecordName;
use crate::lua::constants::RUN_RECORD_LASTS_MS;
use crate::runner::error::Error;
use crate::runner::model::{
    CrashRecord, Entry, LongRun, MIN_CRASHES, Progress, SavedRun, TaskInfo, due_time,
};
use crate::runner::store::reply::text;
use crate::runner::store::{MAX_IDS, QueueKeys, Script, Session, script};

const SAVE_CRASHES: Script = script!("workflow/save_crashes");
const SAVE_RUN: Script = script!("workflow/save_run");

/// How long `save_run.lua` keeps a record after each write.
const RUN_RECORD_LASTS: Duration = Duration::from_millis(RUN_RECORD_LASTS_MS);

pub(crate) enum RunUpdate {
    /// Only makes sure that the record exists.
    Start,
    Progress(Progress),
    /// As JSON.
    Checkpoint(String),
}

/// What the unfinished tasks of a queue have saved.
pub(crate) struct RunStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl RunStore<'_> {
    /// Updates a task's run record. Returns false, and stores nothing, if this delivery no longer holds the entry.
    pub(crate) fn save(&mut self, entry: &Entry, consumer: &str, update: RunUpdate) -> Result<bool, Error> {
        // Progress is only shown, so it need not survive a failover.
        let needs_replicas = matches!(update, RunUpdate::Checkpoint(_));
        // The script replaces this line of the record with `value`, or none for 0. `what` is only for the error message.
        let (line, what, value) = match update {
            RunUpdate::Start => (0, "start", String::new()),
            RunUpdate::Progress(Progress { done, total }) => (1, "progress", format!("{done} {total}")),
            RunUpdate::Checkpoint(json) => (2, "checkpoint", json),
        };

        let keys = self.session.keys;
        let id = entry.task_id();
        let mut eval = keys.eval_records(SAVE_RUN, Some(&keys.stream));
        eval.arg(&keys.group).arg(&*entry.id).arg(consumer).arg(entry.deliveries);
        eval.arg(RecordName::Run(id).to_string()).arg(line).arg(value);

        let reply = match needs_replicas {
            true => self.session.send_to_replicas(
                &keys.stream,
                &eval,
                self.session.connection.until_answered(),
                0,
            ),
            false => self.session.send(&keys.stream, &eval),
        };
        let reply = reply.map_err(|error| Error::call(format!("save the {what} of task {id}"), error))?;
        Ok(reply == Value::Int(1))
    }

    /// Raises the numbers in a suspect's crash record to those of `record`, if this consumer still holds its entry.
    pub(crate) fn save_crashes(
        &mut self,
        entry: &Entry,
        consumer: &str,
        record: CrashRecord,
    ) -> Result<(), Error> {
        let keys = self.session.keys;
        let action = || format!("record that task {} is one of several suspects", entry.task_id());
        let eval = eval_save_crashes(keys, entry, consumer, record);
        self.session.send(&keys.stream, &eval).map_err(|error| Error::call(action(), error))?;
        Ok(())
    }

    /// Adds to a suspect's crash record that it starts on this host.
    pub(crate) fn save_suspect_host(
        &mut self,
        entry: &Entry,
        consumer: &str,
        host: &str,
    ) -> Result<(), Error> {
        let keys = self.session.keys;
        // The script only raises the record's numbers, so zeros leave them unchanged.
        let mut eval = eval_save_crashes(keys, entry, consumer, CrashRecord::default());
        // Each start has one line of the record.
        eval.arg(entry.counts().crashes).arg(host.replace('\n', " "));

        let action = || format!("record where task {} starts", entry.task_id());
        self.session.send(&keys.stream, &eval).map_err(|error| Error::call(action(), error))?;
        Ok(())
    }

    /// The two numbers of a task's crash record, or zeros if it has none.
    pub(crate) fn read_crashes(&mut self, id: &str) -> Result<CrashRecord, Error> {
        let record = self.crash_record(id)?;
        let mut numbers = record.split(' ').flat_map(str::parse);
        Ok(CrashRecord { shared: numbers.next().unwrap_or(0), excused: numbers.next().unwrap_or(0) })
    }

    /// Sets `crashed_on` to the hosts of a suspect's latest crashes, if it has had more than the [`MIN_CRASHES`] that every
    /// task survives.
    pub(in crate::runner::store) fn add_crashed_hosts(&mut self, task: &mut TaskInfo) -> Result<(), Error> {
        if task.crashes <= MIN_CRASHES {
            return Ok(());
        }

        // After the first line, each has a start: the number of crashes before it, and its host.
        let record = self.crash_record(&task.id)?;
        let starts = record.lines().skip(1).filter_map(|line| line.split_once(' '));
        // A start has ended in a crash if the task has more crashes now than it had then.
        let has_crashed_since =
            |earlier: &str| earlier.parse().is_ok_and(|earlier: u32| earlier < task.crashes);
        let hosts = starts.filter(|(earlier, _)| has_crashed_since(earlier)).map(|(_, host)| host.to_owned());
        task.crashed_on = hosts.collect();
        Ok(())
    }

    fn crash_record(&mut self, id: &str) -> Result<String, Error> {
        let key = self.session.keys.records();
        let reply = self.session.send(&key, cmd("HGET").arg(&key).arg(RecordName::Crashes(id).to_string()));
        let reply = reply.map_err(|error| Error::call(format!("read the crashes of task {id}"), error))?;
        Ok(text(&reply).unwrap_or_default().to_owned())
    }

    /// Sets each run's `progressed_at` to when it last saved anything: [`RUN_RECORD_LASTS`] before its record expires.
    pub(in crate::runner::store) fn add_progress_times(&mut self, runs: &mut [LongRun]) -> Result<(), Error> {
        let key = self.session.keys.expiries();
        for runs in runs.chunks_mut(MAX_IDS) {
            let names = runs.iter().map(|run| RecordName::Run(&run.report.id).to_string());
            let replies = self
                .session
                .connection
                .send_all(&key, names.map(|name| cmd("ZSCORE").arg(&key).arg(name).take()));
            for (run, reply) in runs.iter_mut().zip(replies) {
                let reply = reply.map_err(|error| Error::call(format!("read {key:?}"), error))?;
                let expiry = f64::from_redis_value(reply).ok().and_then(|ms| due_time(ms / 1000.0));
                run.progressed_at = expiry.and_then(|at| at.checked_sub(RUN_RECORD_LASTS));
            }
        }
        Ok(())
    }

    /// Whether a run of this task has saved anything.
    pub(crate) fn has_record(&mut self, id: &str) -> Result<bool, Error> {
        Ok(self.run_record(id)? != Value::Nil)
    }

    fn run_record(&mut self, id: &str) -> Result<Value, Error> {
        let key = self.session.keys.records();
        let reply = self.session.send(&key, cmd("HGET").arg(&key).arg(RecordName::Run(id).to_string()));
        reply.map_err(|error| Error::call(format!("read the checkpoint of task {id}"), error))
    }

    /// The progress and the checkpoint that the task has saved, if any.
    pub(crate) fn read(&mut self, id: &str) -> Result<SavedRun, Error> {
        let record = self.run_record(id)?;
        let (progress, checkpoint) =
            text(&record).and_then(|record| record.split_once('\n')).unwrap_or_default();
        Ok(SavedRun {
            progress: parse_progress(progress),
            checkpoint: (!checkpoint.is_empty()).then(|| checkpoint.to_owned()),
        })
    }
}

fn eval_save_crashes(keys: &QueueKeys, entry: &Entry, consumer: &str, record: CrashRecord) -> Cmd {
    let mut eval = keys.eval_records(SAVE_CRASHES, Some(&keys.stream));
    eval.arg(&keys.group).arg(&*entry.id).arg(consumer);
    eval.arg(RecordName::Crashes(entry.task_id()).to_string()).arg(record.shared).arg(record.excused);
    eval
}

/// Reads `<done> <total>`.
fn parse_progress(line: &str) -> Option<Progress> {
    let (done, total) = line.split_once(' ')?;
    Some(Progress { done: done.parse().ok()?, total: total.parse().ok()? })
}
