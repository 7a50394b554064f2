//! Which instance declares which schedules, and therefore which schedules run.
//!
//! `declarations.lua` describes the fields of the hash. A silent instance's declaration is kept for 10 minutes.
//!
//! After an outage of Redis, instances have 4 s to reconnect before they count as gone. If all the instances that declare a
//! schedule are gone, it stops until one of them returns.
//!
//! In two cases, instances may not get those 4 s, so their schedules can stop until they reconnect:
//!
//! - A new instance starts before the others have reconnected.
//! - Redis is a cluster, and the outage was short.

use std::collections::BTreeMap;

use redis::{Cmd, Value, cmd};
use serde_json::json;

use super::{ScheduleStore, not_read};
use crate::base::{Instant, millis};
use crate::redis::{Reply, Request};
use crate::runner::error::Error;
use crate::runner::model::DeclaredSchedule;
use crate::runner::store::registry::instances::INSTANCE_LASTS;
use crate::runner::store::reply::{array, malformed, text_pairs, unsigned};
use crate::runner::store::{BoundedConnection, ChoreFence, QueueKeys, QueueStore, Script, script};

const DECLARE_SCHEDULES: Script = script!("schedules/declare");

/// After a failed read of the instance records, the leader does without them for this many times as long as it took.
const PAUSE_FACTOR: u32 = 10;

/// What the leader learns when it reconciles.
pub(crate) struct Reconciliation {
    /// When the declarations were last applied, in Unix µs. The schedules' definitions stay the same for as long
    /// as that time does. It is `None` if they may not, as while the instance records cannot be read.
    pub(crate) applied_at: Option<u64>,
    /// The queue has stored schedules.
    pub(crate) has_stored: bool,
}

/// One call of `declare.lua`.
struct Declaration<'a> {
    /// `start`, `renew` or `withdraw`; or for the leader, `check`.
    action: &'a str,
    instance: &'a str,
    /// The instance's schedules as JSON. Empty unless it starts or renews.
    schedules: &'a str,
    /// See [`ScheduleStore::instances_for_script`].
    instances: Option<String>,
}

/// Stores the schedules that an instance declares for each of these queues, in one round trip. `is_first` marks its first
/// declaration since it started.
pub(crate) fn declare_schedules(
    connection: &mut BoundedConnection,
    instance: &str,
    queues: &[(&QueueStore, &[DeclaredSchedule])],
    is_first: bool,
) -> Result<(), Error> {
    let Some((first, _)) = queues.first() else { return Ok(()) };
    let instances = first.session(connection).schedules().instances_for_script();
    let request = |(store, schedules): &(&QueueStore, &[DeclaredSchedule])| {
        let by_name = BTreeMap::from_iter(schedules.iter().map(|schedule| {
            (&schedule.name, [schedule.timing.as_str(), schedule.missed, &schedule.message])
        }));
        let declaration = Declaration {
            action: if is_first { "start" } else { "renew" },
            instance,
            schedules: &json!(by_name).to_string(),
            instances: instances.clone(),
        };
        Request::one(&store.keys.schedules(), &declaration.command(&store.keys))
    };

    let replies = connection.send_each(&Vec::from_iter(queues.iter().map(request)));
    for ((store, _), reply) in queues.iter().zip(replies.into_iter().flatten()) {
        let key = store.keys.schedules();
        reply.map_err(|error| {
            Error::call(format!("declare the schedules of periodic tasks in {key:?}"), error)
        })?;
    }
    Ok(())
}

impl Declaration<'_> {
    fn command(self, keys: &QueueKeys) -> Cmd {
        let schedules = keys.schedules();
        let declarations = keys.declarations();
        let mut script_keys = vec![schedules.as_str(), &declarations];
        if !keys.is_cluster {
            script_keys.push(&keys.instances);
        }

        let mut eval = DECLARE_SCHEDULES.eval(&script_keys);
        eval.arg(self.action).arg(self.instance).arg(self.schedules);
        eval.arg(keys.schedules_channel())
            .arg(millis(INSTANCE_LASTS))
            .arg(self.instances.unwrap_or_default());
        eval
    }
}

impl ScheduleStore<'_> {
    /// Withdraws the schedules of an instance that is stopping.
    pub(crate) fn withdraw(&mut self, instance: &str) -> Result<(), Error> {
        let instances = self.instances_for_script();
        let key = self.session.keys.schedules();
        self.send_declaration(Declaration { action: "withdraw", instance, schedules: "", instances })
            .map_err(|error| {
                Error::call(format!("withdraw this instance's schedules from {key:?}"), error)
            })?;
        Ok(())
    }

    /// Whether the leader's own instance has declared its schedules.
    pub(crate) fn has_declared(&mut self, fence: &ChoreFence<'_>) -> Result<bool, Error> {
        let key = self.session.keys.declarations();
        let field = format!("instance:{}", fence.id.as_str());
        let reply = self.session.send(&key, cmd("HGET").arg(&key).arg(field));
        Ok(reply.map_err(|error| not_read(&key, error))? != Value::Nil)
    }

    /// Makes the schedules match what the live instances declare. The script skips that while the declarations stay the
    /// same.
    pub(crate) fn reconcile(&mut self, fence: &ChoreFence<'_>) -> Result<Reconciliation, Error> {
        let declaration = Declaration {
            action: "check",
            instance: fence.id.as_str(),
            schedules: "",
            instances: self.instances_unless_slow(fence),
        };

        let key = self.session.keys.schedules();
        let reply = self.send_declaration(declaration).map_err(|error| not_read(&key, error))?;
        let [applied_at, has_stored] = array(reply).ok_or_else(|| not_read(&key, malformed()))?;
        Ok(Reconciliation { applied_at: unsigned(&applied_at), has_stored: unsigned(&has_stored) == Some(1) })
    }

    /// Runs `declare.lua`, and returns its reply. It needs no fence, since its result does not depend on who leads.
    fn send_declaration(&mut self, declaration: Declaration<'_>) -> Reply {
        let keys = self.session.keys;
        self.session.send(&keys.schedules(), &declaration.command(keys))
    }

    /// The instance records, which show who is alive, as a JSON list. `None` on one server, where the script reads them.
    ///
    /// Also `None` after an error, since schedules must keep running while the records' node is down. Renewing a record
    /// reports that error.
    fn instances_for_script(&mut self) -> Option<String> {
        let keys = self.session.keys;
        if !keys.is_cluster {
            return None;
        }

        let hash = self.session.send(&keys.instances, cmd("HGETALL").arg(&keys.instances)).ok()?;
        let records = text_pairs(hash)?;
        let ids_and_records = Vec::from_iter(records.iter().flat_map(|(id, record)| [id, record]));
        Some(json!(ids_and_records).to_string())
    }

    /// The same for the leader. After a failed read it does without them for a while, so that a node that hangs takes
    /// little of its time.
    fn instances_unless_slow(&mut self, fence: &ChoreFence<'_>) -> Option<String> {
        let began = Instant::now();
        if began < fence.read_records_at.get() {
            return None;
        }

        let instances = self.instances_for_script();
        if instances.is_none() {
            fence.read_records_at.set(began + began.elapsed() * PAUSE_FACTOR);
        }
        instances
    }
}
