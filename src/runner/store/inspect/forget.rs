//! Deleting the records of a group that is out of use.

use redis::cmd;

use super::queue::InspectionStore;
use crate::runner::error::Error;
use crate::runner::store::Session;

impl InspectionStore<'_> {
    /// Deletes the bookkeeping keys of each of the group's queues, and then those of the group. It deletes no key that can
    /// hold a task, so a dispatch in the meantime loses nothing.
    pub(crate) fn forget_group(&mut self) -> Result<(), Error> {
        let Session { store, keys, .. } = self.session;
        let mut records = Vec::new();
        for queue in self.session.registry().read()?.queues().chain([store.options.clone()]) {
            let keys = &store.sibling(&queue)?.keys;
            records.extend([
                keys.schedules(),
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
}
