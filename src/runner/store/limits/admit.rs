//! Admitting tasks: asking whether one may start, running the timers, repairing permits, and overriding the limits.
//!
//! A *lane* is one key under one limit. A task takes a *permit* from each of its lanes, and is *held back* outside the
//! stream while one has none left. A start is *charged* when it is counted against the task's rate limits. A *timer* says
//! when a lane's rate allows the next task.

use std::time::Duration;

use redis::{Cmd, FromRedisValue, Value, cmd};
use serde_json::json;

use super::LimitStore;
use crate::base::log;
use crate::runner::error::Error;
use crate::runner::model::{COUNTS_FIELD, Counts, Entry, LaneList, RETRY_FIELD, Retried};
use crate::runner::store::pack::Packer;
use crate::runner::store::reply::bytes;
use crate::runner::store::settle::command::eval_ending;
use crate::runner::store::{Script, Session, script};

const START: Script = script!("limits/start");
const HOLD_BACK: Script = script!("limits/hold_back");
const CHARGE: Script = script!("limits/charge");
const TIMERS: Script = script!("limits/timers");
const REPAIR: Script = script!("limits/repair");
const ADMIT_ALL: Script = script!("limits/admit_all");

/// A fetched task that asks to start.
#[derive(Clone, Copy)]
pub(crate) struct StartRequest<'a> {
    pub(crate) entry: &'a Entry,
    pub(crate) consumer: &'a str,
    pub(crate) lanes: &'a LaneList,
    pub(crate) source: LaneSource,
    /// The task has a time by which it must start.
    pub(crate) expires: bool,
    /// An earlier delivery may have started it, and crashed before that was charged.
    pub(crate) may_be_uncharged: bool,
    /// It keeps crashing, so a later task with its coalescing key replaces it, although it has run.
    pub(crate) may_be_replaced: bool,
    /// False for a payload that this instance will refuse. The task then takes its turn, but uses up no rate.
    pub(crate) is_charged: bool,
}

/// Where the lanes of a [`StartRequest`] come from.
#[derive(Clone, Copy)]
pub(crate) enum LaneSource {
    /// This instance's definition of the task.
    Worker,
    /// The task's last permit, since this instance has only its name.
    Permit,
    /// The unique lock that it has to wait for. It gives up its other permits, and never starts as this entry.
    Lock,
}

/// A fetched task without a permit, at its first delivery. It neither coalesces nor expires.
pub(crate) struct PermitRequest<'a> {
    pub(crate) entry: &'a Entry,
    pub(crate) consumer: &'a str,
    pub(crate) lanes: &'a LaneList,
}

/// The answer to some [`PermitRequest`]s.
pub(crate) struct PermitReply {
    /// The positions of the requests whose tasks have left the stream.
    pub(crate) held_back: Vec<usize>,
    /// The positions of those whose tasks have got their permits, and stay fetched.
    pub(crate) admitted: Vec<usize>,
    /// The time until the limits' next timer.
    pub(crate) timer: Option<Duration>,
}

/// Whether a fetched task may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Run,
    /// It is held back, or another instance has taken it over.
    Gone,
    Cancelled,
    /// A later task with its coalescing key has replaced it.
    Replaced,
    /// A copy of the task, with the same id, has not ended.
    Duplicate,
}

/// The answer to a [`StartRequest`].
pub(crate) struct StartReply {
    pub(crate) admission: Admission,
    pub(crate) next: NextAdmission,
}

/// When the limits can admit a further task.
#[derive(Clone, Copy)]
pub(crate) struct NextAdmission {
    /// The time until their next timer.
    pub(crate) timer: Option<Duration>,
    /// Whether a task waits for the rate of one that has just started.
    pub(crate) is_awaited: bool,
}

impl NextAdmission {
    fn new(timer_micros: Option<u64>, is_awaited: bool) -> Self {
        Self { timer: timer_micros.map(Duration::from_micros), is_awaited }
    }
}

/// What a run of the timers has found.
pub(crate) struct TimerRun {
    /// Whether any timer was due.
    pub(crate) was_due: bool,
    /// The time until the next one.
    pub(crate) next: Option<Duration>,
}

/// The state of an unfinished search for lost permits.
#[derive(Default)]
pub(crate) struct RepairCursor(Vec<u8>);

impl LimitStore<'_> {
    /// Whether any limit is in use.
    pub(crate) fn exist(&mut self) -> Result<bool, Error> {
        self.call(cmd("EXISTS").arg(self.session.keys.limits()), "read")
    }

    /// Unlike [`exist`](Self::exist), this also finds records whose limit Redis has lost. It fails while the queue's
    /// cluster slot moves.
    pub(crate) fn has_records(&mut self) -> Result<bool, Error> {
        let keys = self.session.keys;
        self.call(cmd("EXISTS").arg(keys.limits()).arg(keys.limit_lanes()).arg(keys.limit_tasks()), "read")
    }

    /// Whether any task waits in this lock's lane, or has its permit.
    pub(crate) fn is_in_use(&mut self, lock_lane: &LaneList) -> Result<bool, Error> {
        let record: Option<Vec<u8>> = self
            .call(cmd("HGET").arg(self.session.keys.limit_lanes()).arg(lock_lane.ordered_lane()), "read")?;
        Ok(record.is_some())
    }

    /// Decides whether a fetched task may start. If so, it charges the start. A task that has to wait is moved out of the
    /// stream, and held back.
    pub(crate) fn admit(&mut self, request: &StartRequest<'_>) -> Result<StartReply, Error> {
        let Session { store, keys, .. } = self.session;
        let entry = request.entry;
        let mut eval = eval_ending(store, START, &[]);
        eval.arg(&*entry.id).arg(request.consumer).arg(entry.deliveries).arg(entry.task_id());
        let arrival = entry.arrival();
        eval.arg(arrival.has_come_back).arg(request.may_be_uncharged).arg(request.may_be_replaced);
        eval.arg(request.is_charged).arg(entry.tag().batch.unwrap_or_default()).arg(request.lanes.as_str());

        // A name and a value for each field.
        let values_to_copy = 2 * entry.task_fields().len();
        let is_unstarted = request.expires && !entry.has_run();
        let source = match request.source {
            LaneSource::Worker => "worker",
            LaneSource::Permit => "permit",
            LaneSource::Lock => "lock",
        };
        eval.arg(values_to_copy).arg(arrival.entry).arg(source).arg(added_fields(
            entry,
            &keys.group,
            is_unstarted,
        ));

        let (outcome, timer_micros, is_awaited): (String, _, _) = self.call(&eval, "check a task against")?;
        let admission = match &*outcome {
            "run" => Admission::Run,
            "cancelled" => Admission::Cancelled,
            "replaced" => Admission::Replaced,
            "duplicate" => Admission::Duplicate,
            _ => Admission::Gone,
        };
        Ok(StartReply { admission, next: NextAdmission::new(timer_micros, is_awaited) })
    }

    /// Holds back those of these tasks that have to wait, as [`admit`](Self::admit) would, and gives the others their permits. It
    /// charges no start, and is safe while workers ask for the same tasks.
    pub(crate) fn admit_many(&mut self, requests: &[PermitRequest<'_>]) -> Result<PermitReply, Error> {
        let Session { store, keys, .. } = self.session;
        let mut values = Packer::default();
        values.list(requests.len());
        for PermitRequest { entry, consumer, lanes } in requests {
            let values_to_copy = 2 * entry.task_fields().len() as u32;
            let is_unstarted = false;
            values.list(7).text(&*entry.id).text(consumer).text(entry.task_id());
            values.text(entry.tag().batch.unwrap_or_default()).text(lanes.as_str());
            values.number(values_to_copy).texts(&added_fields(entry, &keys.group, is_unstarted));
        }

        let mut eval = eval_ending(store, HOLD_BACK, &[]);
        eval.arg(values.0);
        let (held_back, timer_micros, admitted): (_, Option<u64>, _) =
            self.call(&eval, "check tasks against")?;
        Ok(PermitReply { held_back, admitted, timer: timer_micros.map(Duration::from_micros) })
    }

    /// Charges the starts of admitted tasks to their rates. It is safe to repeat.
    pub(crate) fn charge_starts<'a>(
        &mut self,
        entries: impl Iterator<Item = &'a Entry>,
    ) -> Result<NextAdmission, Error> {
        let mut eval = self.session.keys.eval_limits(CHARGE, &[]);
        for entry in entries {
            eval.arg(entry.task_id()).arg(&*entry.id);
        }

        let (timer_micros, is_awaited) = self.call(&eval, "charge started tasks to")?;
        Ok(NextAdmission::new(timer_micros, is_awaited))
    }

    /// Admits the tasks whose time has come. `declared` has the limits of each task name that this instance runs, which
    /// tells Redis that they are still in use. It may be empty. A bare name has `None`, which leaves its producers' limits in force.
    pub(crate) fn run_timers(&mut self, declared: &[(String, Option<LaneList>)]) -> Result<TimerRun, Error> {
        let keys = self.session.keys;
        let json =
            |lanes: &Option<LaneList>| lanes.as_ref().map_or(json!(true), |lanes| json!(lanes.as_str()));
        let by_task =
            serde_json::Value::from_iter(declared.iter().map(|(task, lanes)| (task.as_str(), json(lanes))));
        let mut eval = keys.eval_limits(TIMERS, &[&keys.retries(), &keys.history()]);
        eval.arg(&keys.group).arg(by_task.to_string());

        let (due_count, next_micros): (u64, Option<u64>) = self.call(&eval, "admit tasks under")?;
        Ok(TimerRun { was_due: due_count > 0, next: next_micros.map(Duration::from_micros) })
    }

    /// Moves the held-back tasks to the stream in steps, whatever their limits. Returns how many, and passes the running
    /// total to `progress`. Fails if a worker still declares the limits.
    ///
    /// Producers may keep adding tasks, so it stops once it has moved as many as were held back at first, or a step no
    /// longer reduces their number.
    pub(crate) fn admit_all(&mut self, progress: &mut dyn FnMut(u64)) -> Result<u64, Error> {
        let eval = self.session.keys.eval_limits(ADMIT_ALL, &[]);
        let mut admitted = 0;
        let mut held_at_first = None;
        loop {
            // How many tasks were held back before and after this step, or nil if a worker still declares the limits.
            let counts: Option<(u64, u64)> = self.call(&eval, "admit all tasks under")?;
            let Some((held_before, held_after)) = counts else {
                return Err(Error::options(format!(
                    "could not admit the tasks of queue {:?}: a worker that has their limits is running, or was within \
                     the last 3 s, and would hold them back again; remove the limits from such workers, or stop them",
                    self.session.store.name,
                )));
            };
            if held_after >= held_before {
                return Ok(admitted);
            }

            admitted += held_before - held_after;
            progress(admitted);
            if admitted >= *held_at_first.get_or_insert(held_before) {
                return Ok(admitted);
            }
        }
    }

    /// Does one step of releasing the permits of tasks that no longer exist. Returns whether there is more to do.
    ///
    /// Go instances end tasks without releasing their permits. If Redis has lost some of the limits' records, the
    /// script instead *resets* the limits, and moves the held-back tasks to the stream.
    pub(crate) fn repair_permits(&mut self, cursor: &mut RepairCursor) -> Result<bool, Error> {
        let keys = self.session.keys;
        let mut eval = keys.eval_limits(REPAIR, &[&keys.retries()]);
        // After a failure the search starts again, since what it has seen may be outdated.
        eval.arg(&keys.group).arg(std::mem::take(&mut cursor.0));
        let reply: Value = self.call(&eval, "check the permits of")?;
        // The reply is the number of moved tasks after a reset, a cursor if the search goes on, and nil at its end.
        if let Value::Int(moved) = reply {
            log::warn!(
                "Redis has lost some records of the limits of queue {:?}, so its limits were reset; {moved} held-back tasks \
                 are back in the queue, and any whose records were lost are gone",
                self.session.store.name
            );
            return Ok(true);
        }
        let Some(next) = bytes(reply) else {
            return Ok(false);
        };
        cursor.0 = next;
        Ok(true)
    }

    /// Sends a command on the limits' keys. An error says "could not `action` the limits of queue ...".
    fn call<T: FromRedisValue>(&mut self, command: &Cmd, action: &str) -> Result<T, Error> {
        self.session.query(&self.session.keys.stream, command).map_err(|error| {
            Error::call(format!("{action} the limits of queue {:?}", self.session.store.name), error)
        })
    }
}

/// The names and values that follow a held-back task's own: `counts` (attempts and crashes), and `retry`, which preserves its id.
///
/// This delivery uses no attempt, and `is_unstarted` lets a task that has never run still expire.
fn added_fields(entry: &Entry, group: &str, is_unstarted: bool) -> Vec<String> {
    let counts = Counts { is_unstarted, ..entry.counts().without_attempt() };
    let retried = Retried { first_id: entry.task_id(), attempts: counts.attempts, group };

    let mut fields = Vec::new();
    if let Some(counts) = counts.to_field() {
        fields.extend([COUNTS_FIELD.to_owned(), counts]);
    }
    fields.extend([RETRY_FIELD.to_owned(), retried.to_field()]);
    fields
}
