//! A queue's history: each instance adds its runs, and the leader samples the depth.
//!
//! It is a hash with two rings, in the fields `hour:0` to `hour:59` and `day:0` to `day:143`. A value is `START
//! SUCCEEDED FAILED [DEPTH]`, where `START` is in Unix seconds and tells a current step from one of an earlier lap.
//! The field `average` has the moving average of the run time in µs, and its weight.

use std::time::{Duration, UNIX_EPOCH};

use redis::{Value, cmd};

use super::backlog_arguments;
use crate::runner::error::Error;
use crate::runner::model::{HistoryPoint, HistorySpan, QueueHistory};
use crate::runner::store::reply::{list, malformed, text, unsigned};
use crate::runner::store::{BoundedConnection, ChoreError, FencedStore, QueueStore, Script, script};

const RECORD_RUNS: Script = script!("stats/record_runs");
const SAMPLE_DEPTH: Script = script!("stats/sample_depth");

impl QueueStore {
    /// `runs` has the number of successes, of failures and of all runs, and their total time in µs.
    pub(crate) fn record_runs(
        &self,
        connection: &mut BoundedConnection,
        runs: [u64; 4],
    ) -> Result<(), Error> {
        let key = self.keys.history();
        let reply = connection.send(&key, &RECORD_RUNS.eval_with(&[&key], &runs));
        reply.map(drop).map_err(|error| Error::call(format!("add runs to the history in {key:?}"), error))
    }

    pub(crate) fn history(
        &self,
        connection: &mut BoundedConnection,
        span: HistorySpan,
    ) -> Result<QueueHistory, Error> {
        let (ring, step, length) = match span {
            HistorySpan::Hour => ("hour", 60, 60),
            HistorySpan::Day => ("day", 600, 144),
        };
        let (key, fields) =
            (self.keys.history(), Vec::from_iter((0..length).map(|at| format!("{ring}:{at}"))));
        let replies = connection.send_all(&key, [cmd("TIME"), cmd("HMGET").arg(&key).arg(fields).take()]);
        Result::from_iter(replies)
            .and_then(|replies| parse(replies, step).ok_or_else(malformed))
            .map_err(|error| Error::call(format!("read the history in {key:?}"), error))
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

/// Reads the server's time and the values of a ring.
fn parse(replies: Vec<Value>, step: u64) -> Option<QueueHistory> {
    let [time, ring] = <[Value; 2]>::try_from(replies).ok()?;
    let (current, ring) = (unsigned(list(time)?.first()?)? / step, list(ring)?);
    let length = ring.len() as u64;
    let point = |number: u64| {
        let start = number * step;
        let stored = text(&ring[(number % length) as usize])
            .and_then(|value| value.strip_prefix(&format!("{start} ")));
        let part = |index| stored?.split(' ').nth(index)?.parse().ok();
        HistoryPoint {
            start: UNIX_EPOCH + Duration::from_secs(start),
            succeeded: part(0),
            failed: part(1),
            depth: part(2),
        }
    };
    let points = ((current + 1).saturating_sub(length)..=current).map(point).collect();
    Some(QueueHistory { step: Duration::from_secs(step), points })
}
