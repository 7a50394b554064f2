//! Changing and reading a batch, in the queue of its final task.

use super::records::RecordName;
use crate::base::log;
use crate::redis::Request;
use crate::runner::error::Error;
use crate::runner::model::{BatchInfo, PreparedTask};
use crate::runner::store::pack::Packer;
use crate::runner::store::reply::{lossy, text};
use crate::runner::store::settle::cancel::scan_for;
use crate::runner::store::{BoundedConnection, QueueStore, Script, Session, script};

const CHANGE_BATCH: Script = script!("workflow/change_batch");

pub(crate) enum BatchChange {
    /// With its final task.
    Open(PreparedTask),
    /// With its number of members.
    Seal(u64),
    Cancel,
    /// Unless it is sealed, cancels and seals it, and drops its final task. With its number of members, if known.
    Abandon(Option<u64>),
    /// Cancels it and drops its final task, even if it is sealed.
    Retire,
}

/// The batches whose final tasks are for a queue.
pub(crate) struct BatchStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl BatchStore<'_> {
    /// Returns whether the batch was unfinished, or `None` if there is no such batch.
    pub(crate) fn change(
        &mut self,
        replicas: u32,
        id: &str,
        change: &BatchChange,
    ) -> Result<Option<bool>, Error> {
        let (action, value) = match change {
            BatchChange::Open(task) => {
                let mut fields = Packer::default();
                fields.texts(&task.fields_and_lanes());
                ("open", fields.0)
            }
            BatchChange::Seal(members) => ("seal", members.to_string().into()),
            BatchChange::Cancel => ("cancel", Vec::new()),
            BatchChange::Retire => ("retire", Vec::new()),
            BatchChange::Abandon(members) => {
                ("abandon", members.map(|count| count.to_string()).unwrap_or_default().into())
            }
        };
        let cancels = matches!(change, BatchChange::Cancel | BatchChange::Abandon(_) | BatchChange::Retire);
        let mut others = if cancels { self.session.inspection().queue_names()? } else { Vec::new() };
        others.retain(|name| *name != *self.session.store.name);
        let mut eval = self.session.store.eval_ending(CHANGE_BATCH, &[]);
        eval.arg(action).arg(id).arg(value).arg(self.session.keys.cancel_channel()).arg(&others);
        let key = &self.session.keys.stream;
        let reply = match replicas {
            0 => self.session.send(key, &eval),
            _ => self
                .session
                .connection
                .send_durably(&Request::one(key, &eval), replicas, |replies| replies)
                .swap_remove(0),
        };
        let reply = reply.map_err(|error| Error::call(format!("{action} batch {id}"), error))?;
        if text(&reply) == Some("cancelled") {
            // The members that were added since it was cancelled have to end too, in whichever queue.
            return self.change(replicas, id, &BatchChange::Cancel).map(|_| Some(true));
        }
        if !others.is_empty()
            && let Err(error) = self.session.endings().clean_up_for_client()
        {
            log::warn!("{error}");
        }
        Ok(text(&reply).filter(|reply| *reply != "missing").map(|reply| reply == "done"))
    }

    pub(crate) fn list_unfinished(&mut self, limit: usize) -> Result<Vec<BatchInfo>, Error> {
        let names = scan_for(self.session.connection, &self.session.keys.expiries(), "final:*", limit);
        let names = names.map_err(|error| {
            Error::call(format!("list the batches of queue {:?}", self.session.store.name), error)
        })?;
        let read = |name: &Vec<u8>| self.read(&lossy(&name["final:".len()..])).transpose();
        names.iter().take(limit).filter_map(read).collect()
    }

    pub(crate) fn read(&mut self, id: &str) -> Result<Option<BatchInfo>, Error> {
        self.session
            .records()
            .read(RecordName::Batch(id), |json| BatchInfo::parse(json.as_bytes()))
            .map_err(|error| Error::call(format!("read batch {id}"), error))
    }
}
