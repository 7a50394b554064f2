//! Changing and reading a batch, in the queue of its final task.
//!
//! A batch counts its *members*, the tasks that were added to it. Once it is *sealed*, their number is known, and its
//! *final task* is enqueued when all have ended. Until then, that task waits in the record `final:<batch id>`.

use redis::Value;

use super::records::RecordName;
use crate::base::log;
use crate::redis::Repeat;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{BatchInfo, PreparedTask};
use crate::runner::store::pack::Packer;
use crate::runner::store::reply::{lossy, text};
use crate::runner::store::settle::cancel::scan_for;
use crate::runner::store::settle::command::eval_ending;
use crate::runner::store::{Script, Session, script};

const CHANGE_BATCH: Script = script!("workflow/change_batch");

pub(crate) enum BatchChange {
    /// Creates the batch, with its final task.
    Open(PreparedTask),
    /// Sets its number of members.
    Seal(u64),
    Cancel,
    /// Unless it is sealed, cancels and seals it, and drops its final task. With its number of members, if known.
    Abandon(Option<u64>),
    /// Cancels it and drops its final task, even if it is sealed.
    Retire,
}

impl BatchChange {
    /// The change's name in `change_batch.lua`, and in errors.
    fn name(&self) -> &'static str {
        match self {
            Self::Open(_) => "open",
            Self::Seal(_) => "seal",
            Self::Cancel => "cancel",
            Self::Abandon(_) => "abandon",
            Self::Retire => "retire",
        }
    }

    /// What the script needs besides the name: the packed final task, the number of members, or nothing.
    fn value(&self) -> Vec<u8> {
        match self {
            Self::Open(task) => {
                let mut fields = Packer::default();
                fields.texts(&task.fields_and_lanes());
                fields.0
            }
            Self::Seal(members) | Self::Abandon(Some(members)) => members.to_string().into(),
            Self::Cancel | Self::Abandon(None) | Self::Retire => Vec::new(),
        }
    }

    fn cancels(&self) -> bool {
        matches!(self, Self::Cancel | Self::Abandon(_) | Self::Retire)
    }
}

/// The batches whose final tasks are for a queue.
pub(crate) struct BatchStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl BatchStore<'_> {
    /// Applies a change to batch `id`, and waits for the replicas, at least this many. Returns `Some(true)` if it was applied,
    /// `Some(false)` if the batch had already finished, and `None` if there is no such batch.
    pub(crate) fn change(
        &mut self,
        replicas: u32,
        id: &str,
        change: &BatchChange,
    ) -> Result<Option<bool>, Error> {
        let Session { store, .. } = self.session;

        // Any queue can have members of the batch, so each has to hear of a cancellation.
        let mut other_queues = Vec::new();
        if change.cancels() {
            other_queues = self.session.inspection().queue_names()?;
            other_queues.retain(|name| *name != *store.name);
        }

        let sent = self.send(replicas, id, change, &other_queues);
        if matches!(change, BatchChange::Open(_))
            && sent.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unknown)
        {
            self.abandon_unopened(id);
        }
        let reply = sent?;

        // The script replies "done", "finished", "missing", or "cancelled" if it has sealed a batch that was cancelled.
        let has_sealed_cancelled_batch = text(&reply) == Some("cancelled");
        if has_sealed_cancelled_batch {
            // The members that were added since it was cancelled have to end too, in whichever queue.
            self.change(replicas, id, &BatchChange::Cancel)?;
            return Ok(Some(true));
        }
        // The script cannot write to other queues, so it has left them messages in this queue's outbox. Forward those.
        if !other_queues.is_empty()
            && let Err(error) = self.session.endings().clean_up_for_client()
        {
            log::warn!("{error}");
        }

        Ok(match text(&reply) {
            None | Some("missing") => None,
            Some(outcome) => Some(outcome == "done"),
        })
    }

    /// Ends a batch that the server may have opened although the call has failed. Nobody has its handle, so nobody else
    /// would. It has no members, so no other queue needs to know, and no replica is demanded for it.
    fn abandon_unopened(&mut self, id: &str) {
        if let Err(error) = self.send(0, id, &BatchChange::Abandon(Some(0)), &[]) {
            log::warn!(
                "{error}; if it was opened, it has no members, and is reported as stuck until you cancel it"
            );
        }
    }

    fn send(
        &mut self,
        replicas: u32,
        id: &str,
        change: &BatchChange,
        other_queues: &[String],
    ) -> Result<Value, Error> {
        let Session { store, keys, .. } = self.session;
        let mut eval = eval_ending(store, CHANGE_BATCH, &[]);
        eval.arg(change.name()).arg(id).arg(change.value()).arg(keys.cancel_channel()).arg(other_queues);
        self.session
            .send_to_replicas(&keys.stream, &eval, Repeat::AfterFailover, replicas)
            .map_err(|error| Error::call(format!("{} batch {id}", change.name()), error))
    }

    /// Reads at most `limit` unfinished batches. Only those still have a record of their final task.
    pub(crate) fn list_unfinished(&mut self, limit: usize) -> Result<Vec<BatchInfo>, Error> {
        let Session { store, keys, .. } = self.session;
        // The sorted set of expiries has the name of every record.
        let names = scan_for(&mut self.session, &keys.expiries(), "final:*", limit)
            .map_err(|error| Error::call(format!("list the batches of queue {:?}", store.name), error))?;

        let mut batches = Vec::new();
        for name in names.iter().take(limit) {
            let id = lossy(&name["final:".len()..]);
            batches.extend(self.read(&id)?);
        }
        Ok(batches)
    }

    pub(crate) fn read(&mut self, id: &str) -> Result<Option<BatchInfo>, Error> {
        self.session
            .records()
            .read(RecordName::Batch(id), |json| BatchInfo::parse(json.as_bytes()))
            .map_err(|error| Error::call(format!("read batch {id}"), error))
    }
}
