//! Which instance declares which schedules, and therefore which schedules run.
//!
//! The hash has these fields:
//!
//! - `instance:<id>`: When the instance started and last declared, and the SHA-1 of its set or `stopped`. Kept for 10
//!   minutes.
//! - `set:<sha1>`: A set of schedules as JSON: `{name: [timing, missed, message]}`.
//! - `written:<name>`: The SHA-1 of the definition and the `declared` value at the last check, which reveal writes by
//!   `4f39bc6`.
//! - `anonymous:<name>`: The latest declaration by that release, as JSON.
//! - `applied:`: For which instances and sets the declarations were last applied, and when, as JSON.

use std::collections::BTreeMap;

use redis::cmd;
use serde_json::json;

use super::ScheduleStore;
use crate::base::{Instant, millis};
use crate::redis::Reply;
use crate::runner::error::Error;
use crate::runner::model::DeclaredSchedule;
use crate::runner::store::registry::instances::INSTANCE_LASTS;
use crate::runner::store::reply::{text, text_pairs};
use crate::runner::store::{BoundedConnection, ChoreFence, QueueStore, Script, script};

const DECLARE_SCHEDULES: Script = script!("schedules/declare");

/// After a failed read of the instance records, the leader does without them for this many times as long as it took.
const PAUSE_FACTOR: u32 = 10;

impl ScheduleStore<'_> {
    /// Stores the schedules that an instance declares. `is_first` marks its first declaration since it started.
    pub(crate) fn declare(
        &mut self,
        id: &str,
        schedules: &[DeclaredSchedule],
        is_first: bool,
    ) -> Result<(), Error> {
        let by_name: BTreeMap<_, _> =
            schedules.iter().map(|it| (&it.name, [it.timing.as_str(), it.missed, &it.message])).collect();
        let (action, records) = (if is_first { "start" } else { "renew" }, self.remote_records());
        self.send_declaration([action, id, &json!(by_name).to_string()], records).map(drop).map_err(|error| {
            Error::call(
                format!("declare the schedules of periodic tasks in {:?}", self.session.keys.schedules()),
                error,
            )
        })
    }

    /// Withdraws the schedules of an instance that is stopping.
    pub(crate) fn withdraw(&mut self, id: &str) -> Result<(), Error> {
        let records = self.remote_records();
        self.send_declaration(["withdraw", id, ""], records).map(drop).map_err(|error| {
            Error::call(
                format!("withdraw this instance's schedules from {:?}", self.session.keys.schedules()),
                error,
            )
        })
    }

    /// Whether the task runner with this id knows about several queues. `None` if no runner has recorded that id.
    pub(crate) fn knows_queues(&mut self, id: &str) -> Result<Option<bool>, Error> {
        let key = &self.session.keys.instances;
        let record = self.session.send(key, cmd("HGET").arg(key).arg(id));
        let record = record.map_err(|error| Error::call(format!("look up the leader in {key:?}"), error))?;
        // Older releases record no stream after their host.
        Ok(text(&record).map(|record| record.contains('\t')))
    }

    /// The instance records as JSON, on a cluster, where the script cannot read them. Schedules must keep running while
    /// their node is down, so an error only makes them unknown. Renewing the record reports it.
    fn remote_records(&mut self) -> Option<String> {
        let key = self.session.keys.is_cluster.then_some(&self.session.keys.instances)?;
        let records = text_pairs(self.session.send(key, cmd("HGETALL").arg(key)).ok()?)?;
        let records = Vec::from_iter(records.iter().flat_map(|(id, record)| [id, record]));
        Some(json!(records).to_string())
    }

    /// Runs the script. It needs no fence, since the result does not depend on who leads.
    fn send_declaration(&mut self, arguments: [&str; 3], records: Option<String>) -> Reply {
        let keys = self.session.keys;
        let (schedules, declarations) = (keys.schedules(), keys.declarations());
        let mut all = vec![schedules.as_str(), &declarations];
        all.extend((!keys.is_cluster).then_some(keys.instances.as_str()));
        let mut eval = DECLARE_SCHEDULES.eval_with(&all, &arguments);
        eval.arg(keys.schedules_channel()).arg(millis(INSTANCE_LASTS)).arg(records.unwrap_or_default());
        self.session.send(&schedules, &eval)
    }

    /// Applies the declarations of the live instances, if they have changed or `is_forced`. Returns when that was last done, in
    /// Unix µs, unless the definitions can change without them.
    pub(crate) fn reconcile(
        &mut self,
        fence: &ChoreFence<'_>,
        is_forced: bool,
    ) -> Result<Option<u64>, Error> {
        let (began, mut records) = (Instant::now(), None);
        if fence.read_records_at.get() <= began {
            records = self.remote_records();
            if records.is_none() {
                fence.read_records_at.set(began + began.elapsed() * PAUSE_FACTOR);
            }
        }
        let failed =
            |error| Error::call(format!("read the schedules in {:?}", self.session.keys.schedules()), error);
        let reply = self
            .send_declaration([if is_forced { "redo" } else { "check" }, fence.id.as_str(), ""], records)
            .map_err(failed)?;
        Ok(text(&reply).and_then(|at| at.parse().ok()))
    }
}
