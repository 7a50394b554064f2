//! Reading and pruning a queue's records, which `records.lua` describes.

use std::fmt;

use redis::{Cmd, Value, cmd};

use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::Completion;
use crate::runner::store::reply::{bytes, lossy, malformed, texts};
use crate::runner::store::{BoundedConnection, QueueKeys, QueueStore, Script, Session, script};

pub(in crate::runner::store) const READ: Script = script!("workflow/read_record");
const PRUNE: Script = script!("workflow/prune");
const PRUNED_AT_ONCE: usize = 1000;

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

impl QueueKeys {
    /// The command that runs a script on the two keys of the records, and perhaps a third.
    pub(super) fn eval_records(&self, script: Script, other: Option<&str>) -> Cmd {
        script.eval(&Vec::from_iter([&*self.records(), &self.expiries()].into_iter().chain(other)))
    }
}

/// A queue's results and other records that expire.
pub(crate) struct RecordStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl RecordStore<'_> {
    /// Whether the queue has any records or finished tasks, messages in its outbox, or locks to release.
    pub(crate) fn needs_upkeep(&mut self) -> Result<bool, Error> {
        let [_, finished] = self.session.keys.finished();
        let keys = [
            self.session.keys.expiries(),
            self.session.keys.outbox(),
            self.session.keys.ended_locks(),
            finished,
        ];
        // A cluster refuses a command with several missing keys while their slot migrates.
        let commands = keys
            .chunks(if self.session.keys.is_cluster { 1 } else { keys.len() })
            .map(|keys| cmd("EXISTS").arg(keys).take());
        let counts: Result<Vec<_>, _> =
            self.session.connection.send_all(&self.session.keys.stream, commands).into_iter().collect();
        let counts = counts.map_err(|error| Error::call(format!("read {:?}", keys[0]), error))?;
        Ok(counts.iter().any(|count| *count != Value::Int(0)))
    }

    /// Deletes some expired records. Returns the ids of the unfinished batches among them, and whether there are more.
    pub(crate) fn prune(&mut self) -> Result<(Vec<String>, bool), Error> {
        let reply = self
            .session
            .send(&self.session.keys.stream, self.session.keys.eval_records(PRUNE, None).arg(PRUNED_AT_ONCE));
        let action = || format!("delete the expired results of queue {:?}", self.session.store.name);
        let names: Vec<_> = texts(reply.map_err(|error| Error::call(action(), error))?);
        let batches = names.iter().filter_map(|name| name.strip_prefix("final:")).map(str::to_owned);
        Ok((batches.collect(), names.len() == PRUNED_AT_ONCE))
    }

    /// Deletes some finished tasks that have expired. Returns whether there are more.
    pub(crate) fn prune_finished(&mut self) -> Result<bool, Error> {
        let [hash, expiries] = &self.session.keys.finished();
        let ids = self
            .session
            .connection
            .query::<Vec<Value>>(hash, PRUNE.eval(&[hash, expiries]).arg(PRUNED_AT_ONCE));
        let action = || format!("delete the oldest finished tasks of queue {:?}", self.session.store.name);
        Ok(ids.map_err(|error| Error::call(action(), error))?.len() == PRUNED_AT_ONCE)
    }

    pub(super) fn read<T>(
        &mut self,
        name: RecordName<'_>,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, CallError> {
        let reply = self.session.send(
            &self.session.keys.stream,
            self.session.keys.eval_records(READ, None).arg(name.to_string()),
        )?;
        bytes(reply).map(|record| parse(&lossy(&record)).ok_or_else(malformed)).transpose()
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
