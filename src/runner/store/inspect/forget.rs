//! Deleting the records of a group that is out of use.

use redis::cmd;

use super::queue::InspectionStore;
use crate::runner::error::Error;
use crate::runner::store::keys::beside;

impl InspectionStore<'_> {
    /// It deletes no key that can hold a task, so a dispatch in the meantime loses nothing.
    pub(crate) fn forget_group(&mut self) -> Result<(), Error> {
        let mut records = Vec::new();
        for queue in self.session.registry().read()?.queues().chain([self.session.store.options.clone()]) {
            let keys = &self.session.store.sibling(&queue)?.keys;
            records.extend([
                keys.schedules(),
                keys.declarations(),
                keys.paused(),
                keys.history(),
                keys.dead_keys(),
                keys.last_look(),
            ]);
        }
        let keys = self.session.keys;
        let taken = beside(&keys.metrics, "taken");
        let tokens: Vec<String> = self
            .session
            .query(&taken, cmd("SMEMBERS").arg(&taken))
            .map_err(|error| Error::call(format!("read {taken:?}"), error))?;
        records.extend(tokens.iter().map(|token| beside(&keys.metrics, token)));
        records.extend([taken, beside(&keys.metrics, "last")]);
        // The registry comes last, so that a repeat after an error finds the queues.
        records.extend([
            keys.instances.clone(),
            keys.capacity.clone(),
            keys.metrics.clone(),
            keys.registry(),
        ]);
        records.iter().try_for_each(|key| {
            let reply = self.session.send(key, cmd("DEL").arg(key));
            reply.map(drop).map_err(|error| Error::call(format!("delete {key:?}"), error))
        })
    }
}
