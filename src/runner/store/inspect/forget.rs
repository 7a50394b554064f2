//! Deleting the records of a group that is out of use.

use redis::cmd;

use super::queue::InspectionStore;
use crate::runner::error::Error;
use crate::runner::store::{Script, Session, script};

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
