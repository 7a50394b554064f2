//! Deleting the records of a group that is out of use.

use redis::{Value, cmd};

use super::queue::InspectionStore;
use crate::base::log;
use crate::redis::{CallError, Outcome};
use crate::runner::error::Error;
use crate::runner::store::reply::{malformed, text_pairs};
use crate::runner::store::{Script, Session, script};

const FORGET_RECORDS: Script = script!("inspect/forget_records");
const FORGET_SCHEDULES: Script = script!("inspect/forget_schedules");
/// About how many fields one `HSCAN` looks at.
const SCAN_STEP: usize = 500;

impl InspectionStore<'_> {
    /// Deletes the bookkeeping keys of each of the group's queues, and then those of the group. It deletes no key that can
    /// hold a task, so a dispatch in the meantime loses nothing. It fails if a schedule was stored in the meantime.
    pub(crate) fn forget_group(&mut self) -> Result<(), Error> {
        let Session { store, keys, .. } = self.session;
        let mut records = Vec::new();
        for queue in self.session.registry().read()?.queues().chain([store.options.clone()]) {
            let sibling = store.sibling(&queue)?;
            let keys = &sibling.keys;
            self.forget_schedules(&keys.schedules())?;
            // A user of declared schedules needs no permission for the keys of stored ones.
            if let Err(error) = self.forget_moves(&keys.stored_schedules())
                && error.outcome() != Outcome::Refused
            {
                return Err(Error::call(format!("delete {:?}", keys.stored_schedules()), error));
            }
            let expiring = FORGET_RECORDS.eval(&[&keys.records(), &keys.expiries(), &keys.cancelled()]);
            self.session
                .send(&keys.stream, &expiring)
                .map_err(|error| Error::call(format!("let {:?} expire", keys.records()), error))?;
            self.session.for_queue(&sibling).dispatch().let_copies_expire()?;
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
    fn forget_moves(&mut self, hash: &str) -> Result<(), CallError> {
        if !self.session.query::<bool>(hash, cmd("EXISTS").arg(hash))? {
            return Ok(());
        }
        match ["claim:*", "trace:*"].into_iter().try_for_each(|pattern| self.delete_fields(hash, pattern)) {
            Err(error) if error.outcome() == Outcome::Refused => {
                log::warn!(
                    "could not clean up the key {hash:?}: {error}; delete any claim:* and trace:* fields by hand"
                );
                Ok(())
            }
            result => result,
        }
    }

    /// Works in steps, since the hash can still hold many schedules if Redis has lost their other keys.
    fn delete_fields(&mut self, hash: &str, pattern: &str) -> Result<(), CallError> {
        let mut cursor = "0".to_owned();
        loop {
            let scan = cmd("HSCAN").arg(hash).arg(&cursor).arg(("MATCH", pattern, "COUNT", SCAN_STEP)).take();
            let (next_cursor, step): (String, Value) = self.session.query(hash, &scan)?;
            let pairs = text_pairs(step).ok_or_else(malformed)?;
            if !pairs.is_empty() {
                let fields = Vec::from_iter(pairs.iter().map(|(field, _)| field));
                self.session.send(hash, cmd("HDEL").arg(hash).arg(fields))?;
            }
            if next_cursor == "0" {
                return Ok(());
            }
            cursor = next_cursor;
        }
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
