//! Adding a stored schedule to a queue, so that no two queues have it at once and it keeps its progress.
//!
//! Queues can be on different nodes, so this takes three steps:
//!
//! 1. The client writes a *claim* on the name in its own queue.
//! 2. In each other queue, it cancels any claim, and replaces the schedule with a *trace* of its progress.
//! 3. If its claim is still there, it adds the schedule, which continues from the latest trace. It then deletes the traces.
//!
//! Of two clients with different queues, at least one finds the other's claim or schedule. A client that has lost its claim starts
//! again. Nobody waits for a claim, so a client that dies holds up no other. But if it dies or fails between steps 2 and 3, the
//! schedule is in no queue. It stops until the next client sets it, and then continues from the trace.
//!
//! A client that fails after its write in step 3 leaves a stale trace. A new schedule of that name would continue from it, and
//! repeat occurrences. So the removal of a schedule deletes its traces in all queues.
//!
//! `fields.lua` has the layouts of a claim and a trace.

use redis::{Value, cmd};

use super::group::Removals;
use super::replaced::ReplacedSchedule;
use super::stored::{SetOutcome, name_is_declared};
use super::{ScheduleStore, not_read};
use crate::base::log;
use crate::runner::error::Error;
use crate::runner::model::{DeclaredSchedule, ScheduleRecord};
use crate::runner::store::script::id_seed;
use crate::runner::store::{QueueStore, Registry, Script, script};
use crate::schedule::ScheduleTiming;

const CLAIM_STORED: Script = script!("schedules/claim_stored");
const CLEAR_TRACE: Script = script!("schedules/clear_trace");

impl ScheduleStore<'_> {
    /// Takes the three steps once. `here` and `elsewhere` are the copies that the caller has found.
    pub(super) fn add_here(
        &mut self,
        schedule: &DeclaredSchedule,
        here: Option<ReplacedSchedule>,
        elsewhere: Vec<(QueueStore, ScheduleRecord)>,
        replicas: u32,
        removals: &mut Removals,
    ) -> Result<SetOutcome, Error> {
        let name = schedule.name.as_str();
        let (claim, own_trace) = self.claim(name)?;

        // Another client may have registered its queue just before our claim.
        let registry = self.session.registry().read()?;
        let further = self.further_queues_with(&registry, name, &elsewhere)?;
        let mut traces = Vec::new();
        for queue in elsewhere.into_iter().map(|(queue, _)| queue).chain(further) {
            let trace = self.session.for_queue(&queue).schedules().take_stored(name, &claim, removals)?;
            traces.extend(trace.map(|trace| (queue, trace)));
        }

        let moved = latest(traces.iter().map(|(_, trace)| trace).chain(&own_trace));
        let outcome = self.write_stored(schedule, moved.or(here), Some(&claim), replicas)?;
        if outcome == SetOutcome::Written {
            for (queue, trace) in &traces {
                self.session.for_queue(queue).schedules().clear_trace(name, trace);
            }
        }
        Ok(outcome)
    }

    /// The other queues, besides the `known` ones, that have a stored schedule, a claim or a trace with this name.
    pub(super) fn further_queues_with(
        &mut self,
        registry: &Registry,
        name: &str,
        known: &[(QueueStore, ScheduleRecord)],
    ) -> Result<Vec<QueueStore>, Error> {
        let fields = ["timing", "claim", "trace"].map(|kind| format!("{kind}:{name}"));
        let found = self.search_other_queues(registry, |other| {
            if known.iter().any(|(queue, _)| queue.name == other.session.store.name) {
                return Ok(None);
            }
            let key = other.session.keys.stored_schedules();
            let reply = other.session.query(&key, cmd("HMGET").arg(&key).arg(&fields[..]));
            let values: Vec<Value> = reply.map_err(|error| not_read(&key, error))?;
            Ok(values.into_iter().find(|value| *value != Value::Nil))
        })?;
        Ok(found.into_iter().map(|(queue, _)| queue).collect())
    }

    /// Deletes these names' traces in the other queues. Returns the failures, since one broken queue must not hold up the others.
    #[cfg(feature = "cli")]
    pub(crate) fn clear_traces_elsewhere(&mut self, names: &[&str]) -> Vec<Error> {
        let fields = Vec::from_iter(names.iter().map(|name| format!("trace:{name}")));
        let registry = self.session.registry().read();
        let failures = registry.and_then(|registry| {
            self.search_other_queues(&registry, |other| {
                let key = other.session.keys.stored_schedules();
                let reply = other.session.send(&key, cmd("HDEL").arg(&key).arg(&fields));
                Ok(reply.err().map(|error| Error::call(format!("clean up {key:?}"), error)))
            })
        });
        match failures {
            Ok(failures) => failures.into_iter().map(|(_, error)| error).collect(),
            Err(error) => vec![error],
        }
    }

    /// Returns the claim, and the name's trace in this queue. Fails if this queue would refuse the schedule.
    fn claim(&mut self, name: &str) -> Result<(String, Option<String>), Error> {
        let keys = self.stored_keys();
        let mut eval = CLAIM_STORED.eval(&keys.each_ref().map(String::as_str));
        eval.arg(name).arg(id_seed());
        let reply = self.session.query::<Option<_>>(&keys[0], &eval);
        let claimed = reply.map_err(|error| Error::call(format!("set the schedule {name:?}"), error))?;
        claimed.ok_or_else(|| name_is_declared("set", name, self.session.store))
    }

    /// If this fails, the next move or removal deletes the trace.
    fn clear_trace(&mut self, name: &str, trace: &str) {
        let key = self.session.keys.stored_schedules();
        if let Err(error) = self.session.send(&key, &CLEAR_TRACE.eval_with(&[&key], &[name, trace])) {
            log::debug!("{}", Error::call(format!("clean up after moving the schedule {name:?}"), error));
        }
    }
}

/// The state in the readable trace that has got furthest.
fn latest<'a>(traces: impl Iterator<Item = &'a String>) -> Option<ReplacedSchedule> {
    let states = traces.filter_map(|trace| parse_trace(trace));
    states.max_by_key(|(state, version)| (state.done_until, *version)).map(|(state, _)| state)
}

/// Returns the schedule's state and version. The mover's claim only makes the trace unique.
fn parse_trace(trace: &str) -> Option<(ReplacedSchedule, u64)> {
    let [_claim, done, version, paused, timing] = Vec::from_iter(trace.splitn(5, ' '))[..] else {
        return None;
    };
    let state = ReplacedSchedule {
        timing: ScheduleTiming::parse(timing).ok()?,
        done_until: done.parse().ok()?,
        is_paused: paused == "1",
        was_moved: true,
    };
    Some((state, version.parse().ok()?))
}
