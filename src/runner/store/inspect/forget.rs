//! Deleting the records of a group that is out of use.

use redis::cmd;

use super::queue::InspectionStore;
use crate::redis::{CallError, Outcome};
use crate::runner::error::Error;
use crate::runner::store::reply::{malformed, text_pairs};
use crate::runner::store::{QueueKeys, Script, Session, script};

const FORGET_SCHEDULES: Script = script!("inspect/forget_schedules");

impl InspectionStore<'_> {
    /// Deletes the bookkeeping keys of each of the group's queues, and then those of the group. It deletes no key that can
    /// hold a task, so a dispatch in the meantime loses nothing. It fails if a schedule was stored in the meantime.
    pub(crate) fn forget_group(&mut self) -> Result<(), Error> {
        let Session { store, keys, .. } = self.session;
        let mut records = Vec::new();
        for queue in self.session.registry().read()?.queues().chain([store.options.clone()]) {
            let keys = &store.sibling(&queue)?.keys;
            self.forget_schedules(&keys.schedules())?;
            // A user of declared schedules needs no permission for the keys of stored ones.
            if let Err(error) = self.forget_moves(keys)
                && error.outcome() != Outcome::Refused
            {
                return Err(Error::call(format!("delete {:?}", keys.stored_schedules()), error));
            }
            records.extend([
                keys.declarations(),
                keys.paused(),
                keys.history(),
                keys.dead_keys(),
                keys.last_look(),
            ]);
        }
        records.extend(self.session.timings().collected_keys()?);
        // The registry comes last, so that a repeat after an error finds the queues.
        records.extend([
            keys.instances.clone(),
            keys.capacity.clone(),
            keys.metrics.clone(),
            keys.registry(),
        ]);

        // One by one, since they are in different slots.
        for key in &records {
            self.session
                .send(key, cmd("DEL").arg(key))
                .map_err(|error| Error::call(format!("delete {key:?}"), error))?;
        }
        Ok(())
    }

    /// Deletes the claims and traces of failed calls, and so the hash of the stored schedules if it has nothing else.
    fn forget_moves(&mut self, keys: &QueueKeys) -> Result<(), CallError> {
        let (hash, names) = (keys.stored_schedules(), keys.stored_names());
        // Schedules that have lost their marker can be too many to read.
        if self.session.query(&names, cmd("EXISTS").arg(&names))? {
            return Ok(());
        }
        let pairs = text_pairs(self.session.send(&hash, cmd("HGETALL").arg(&hash))?).ok_or_else(malformed)?;
        let mut fields = Vec::from_iter(pairs.into_iter().map(|(field, _)| field));
        fields.retain(|field| field.starts_with("claim:") || field.starts_with("trace:"));
        if !fields.is_empty() {
            self.session.send(&hash, cmd("HDEL").arg(&hash).arg(fields))?;
        }
        Ok(())
    }

    fn forget_schedules(&mut self, key: &str) -> Result<(), Error> {
        let reply = self.session.query(key, &FORGET_SCHEDULES.eval(&[key]));
        let is_deleted: bool = reply.map_err(|error| Error::call(format!("delete {key:?}"), error))?;
        if is_deleted {
            return Ok(());
        }
        Err(Error::options(
            "the group still has stored schedules; remove them with `taskrunner queue schedules remove`, and then forget it again",
        ))
    }
}
