//! Reading and pruning a queue's records, which `records.lua` describes.
//!
//! Records are the fields of one hash. A sorted set, the *expiries*, has their names by when they expire.

use std::fmt;

use redis::{Cmd, Value, cmd};

use crate::redis::{CallError, Reply, Request};
use crate::runner::error::Error;
use crate::runner::model::Completion;
use crate::runner::store::reply::{bytes, lossy, malformed, texts};
use crate::runner::store::{BoundedConnection, QueueKeys, QueueStore, Script, Session, script};

pub(in crate::runner::store) const READ: Script = script!("workflow/read_record");
pub(in crate::runner::store) const PRUNE: Script = script!("workflow/prune");
pub(in crate::runner::store) const PRUNED_AT_ONCE: usize = 1000;

/// The name of a record, from the id of its task or batch.
#[derive(Clone, Copy)]
pub(crate) enum RecordName<'a> {
    Result(&'a str),
    Batch(&'a str),
    /// A task's progress and checkpoint.
    Run(&'a str),
    Crashes(&'a str),
}

impl fmt::Display for RecordName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Result(id) => write!(f, "result:{id}"),
            Self::Batch(id) => write!(f, "batch:{id}"),
            Self::Run(id) => write!(f, "run:{id}"),
            Self::Crashes(id) => write!(f, "crashes:{id}"),
        }
    }
}

/// What one step of pruning has found.
pub(crate) struct PrunedRecords {
    /// The ids of the batches that have expired unfinished.
    pub(crate) expired_batches: Vec<String>,
    pub(crate) has_more: bool,
}

impl QueueKeys {
    /// The command that runs a script on the two keys of the records, and perhaps a third.
    pub(super) fn eval_records(&self, script: Script, other: Option<&str>) -> Cmd {
        script.eval(&Vec::from_iter([&*self.records(), &self.expiries()].into_iter().chain(other)))
    }
}

/// Whether each queue has anything to prune, forward or release: records, finished tasks, messages in its outbox, or locks of
/// ended tasks.
pub(crate) fn need_upkeep(
    connection: &mut BoundedConnection,
    queues: &[&QueueStore],
) -> Vec<Result<bool, Error>> {
    let check = |QueueStore { keys, .. }: &&QueueStore| {
        let [_, finished_expiries] = keys.finished();
        let checked = [keys.expiries(), keys.outbox(), keys.ended_locks(), finished_expiries];

        // A cluster refuses a command with several missing keys while their slot migrates.
        let keys_per_command = if keys.is_cluster { 1 } else { checked.len() };
        let mut request = Request::about(&keys.stream);
        for keys in checked.chunks(keys_per_command) {
            request.add(cmd("EXISTS").arg(keys));
        }
        request
    };
    let has_any = |(queue, replies): (&&QueueStore, Vec<Reply>)| {
        let counts: Vec<Value> = Result::from_iter(replies)
            .map_err(|error| Error::call(format!("read {:?}", queue.keys.expiries()), error))?;
        Ok(counts.iter().any(|count| *count != Value::Int(0)))
    };

    let replies = connection.send_each(&Vec::from_iter(queues.iter().map(check)));
    queues.iter().zip(replies).map(has_any).collect()
}

/// A queue's results and other records that expire.
pub(crate) struct RecordStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl RecordStore<'_> {
    /// Deletes some expired records.
    pub(crate) fn prune(&mut self) -> Result<PrunedRecords, Error> {
        let Session { store, keys, .. } = self.session;
        let reply =
            self.session.send(&keys.stream, keys.eval_records(PRUNE, None).arg(PRUNED_AT_ONCE)).map_err(
                |error| Error::call(format!("delete the expired results of queue {:?}", store.name), error),
            )?;

        let deleted: Vec<String> = texts(reply);
        // The record `final:<batch id>` holds the task that is to run after a batch. Finishing the batch deletes it.
        let expired_batches =
            deleted.iter().filter_map(|name| name.strip_prefix("final:")).map(str::to_owned);
        Ok(PrunedRecords {
            expired_batches: expired_batches.collect(),
            has_more: deleted.len() == PRUNED_AT_ONCE,
        })
    }

    /// Reads a record. `None` if there is no such record, or it has expired. One that `parse` cannot read is an error.
    pub(super) fn read<T>(
        &mut self,
        name: RecordName<'_>,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, CallError> {
        let keys = self.session.keys;
        let reply = self.session.send(&keys.stream, keys.eval_records(READ, None).arg(name.to_string()))?;

        let Some(record) = bytes(reply) else { return Ok(None) };
        parse(&lossy(&record)).map(Some).ok_or_else(malformed)
    }

    pub(crate) fn read_result(&mut self, id: &str) -> Result<Option<Completion<String>>, Error> {
        self.read(RecordName::Result(id), Completion::parse).map_err(|error| {
            Error::call(
                format!("read the result of task {id:?} in queue {:?}", self.session.store.name),
                error,
            )
        })
    }
}
