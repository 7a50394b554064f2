//! The periodic work of every instance: its own record, its timings, the capacity that the
//! leader has decided, and the tasks that should end. Messages from other instances make some of it run at once.

pub(crate) mod history;
mod leader_check;
mod limits;
pub(crate) mod listen;
mod overdue;
mod poll;
pub(crate) mod queue_chores;
mod records;
pub(super) mod state;

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::never;

use self::history::{RECORD_RUNS_EVERY, record_runs};
use self::leader_check::LeaderCheck;
use self::overdue::end_overdue_tasks;
use self::poll::PollState;
use self::records::keep_up;
use super::instance::Instance;
use super::instance::queue::all_of;
use super::running::resize_pool;
use crate::base::text::counted;
use crate::base::{Instant, log};
use crate::election::{self, Event};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::shared::callbacks::CallbackEvent;
use crate::runner::shared::chores::{Chore, ChoreLoop, WakeReason};
use crate::runner::store::{BoundedConnection, CapacityDecision, Topic, unless_polled};

/// How often this instance says that its schedules are still wanted. If Redis has lost them, they are back then.
const DECLARE_EVERY: Duration = Duration::from_secs(60);
const CHECK_INTERRUPTIONS_EVERY: Duration = Duration::from_secs(1);
const REPORT_TIMINGS_EVERY: Duration = Duration::from_secs(1);
/// How often the capacity is read, in case a message was missed.
const READ_CAPACITY_EVERY: Duration = Duration::from_secs(5);
/// How often to check whether a Go instance leads.
const CHECK_LEADER_EVERY: Duration = Duration::from_secs(1);
/// How often to warn about that.
const WARN_OF_GO_LEADER_EVERY: Duration = Duration::from_secs(10 * 60);

/// What the keeper's chores use.
struct KeeperState<'a> {
    instance: &'a Arc<Instance>,
    connection: &'a mut BoundedConnection,
    poll: PollState,
    /// The last decision of a leader that was applied here.
    applied: Option<CapacityDecision>,
    /// When the schedules were last declared, and after how many of the connections' interruptions.
    declared: Option<(Instant, u64)>,
    leader_check: LeaderCheck,
}

/// Runs the periodic chores until `exiting` is set.
pub(crate) fn keep(instance: &Arc<Instance>, connection: &mut BoundedConnection) {
    let now = Instant::now();
    let chore = Chore::<KeeperState<'_>>::new;
    let chores = vec![
        chore(now, |keeper| Ok(keeper.poll.run(keeper.instance, keeper.connection)?)),
        chore(now, |keeper| Ok(keeper.apply_capacity()?)).woken_by(Topic::CapacityChanged),
        chore(now, |keeper| Ok(keeper.declare_schedules()?)),
        chore(now + REPORT_TIMINGS_EVERY, |keeper| {
            report_timings(keeper.instance, keeper.connection)?;
            Ok(Instant::now() + REPORT_TIMINGS_EVERY)
        }),
        chore(now + RECORD_RUNS_EVERY, |keeper| {
            record_runs(keeper.instance, keeper.connection)?;
            Ok(Instant::now() + RECORD_RUNS_EVERY)
        }),
        chore(now, |keeper| Ok(Instant::now() + warn_of_go_leader(keeper.instance))),
        chore(now, |keeper| Ok(keeper.leader_check.run(keeper.instance, keeper.connection)?)),
        chore(now, |keeper| Ok(keep_up(keeper.instance, keeper.connection)?)).woken_by(Topic::UpkeepNeeded),
        chore(now, |keeper| Ok(end_overdue_tasks(keeper.instance)?)),
    ];
    let Instance { wakeups, callbacks, exiting, .. } = &**instance;
    let mut chores = ChoreLoop { chores, wakeups, callbacks, exiting };
    let mut keeper = KeeperState {
        instance,
        connection,
        poll: PollState::default(),
        applied: None,
        declared: None,
        leader_check: LeaderCheck::default(),
    };
    let mut events = instance.elector.events();
    loop {
        match chores.wait(&events) {
            WakeReason::Ending => return,
            WakeReason::Received(event) => {
                if !report_election(instance, event) {
                    events = never();
                }
            }
            WakeReason::Chore => {}
        }
        chores.run_most_overdue(&mut keeper);
    }
}

/// Reports an error of the election, without which nobody does the leader's chores. Returns false if there will be no
/// more events.
fn report_election(instance: &Instance, event: Option<Event>) -> bool {
    let error = match event {
        Some(Event::Error(error)) => error,
        Some(event) => return !matches!(event, Event::Stopped),
        // The elector has crashed: if it is stopped, its last event is `Stopped`.
        None => {
            instance.callbacks.report(election::Error::crashed().into());
            return false;
        }
    };
    if !instance.stopping.is_set() {
        // The election has logged it.
        instance.callbacks.send(CallbackEvent::Error(error.into()));
    }
    true
}

/// Logs a warning if a Go instance leads. Returns after what time to check again.
fn warn_of_go_leader(instance: &Instance) -> Duration {
    let Some(leader) = instance.go_leader() else { return CHECK_LEADER_EVERY };
    let periodic = if instance.schedules.is_empty() { "" } else { "no periodic task runs until then; " };
    log::warn!(
        "group {:?}: the Go instance {:?} leads and moves the delayed tasks; it can change long numbers in them, run cancelled \
         ones, and never run those that it does not know; {periodic}restart it, and an instance of this version will lead",
        instance.store.keys.group,
        leader.id,
    );
    WARN_OF_GO_LEADER_EVERY
}

impl KeeperState<'_> {
    /// Writes the schedules that are declared here for the leader, and says again and again that they are still wanted.
    fn declare_schedules(&mut self) -> Result<Instant, Error> {
        let Self { instance, connection, declared, .. } = self;
        if instance.schedules.is_empty() {
            return Ok(Instant::NEVER);
        }
        let (now, interruptions) =
            (Instant::now(), instance.schedules.iter().map(|(store, _)| store.interruptions()).sum());
        // After a failover or a restart, the server may lack them.
        if declared.is_none_or(|(at, before)| at + DECLARE_EVERY <= now || before != interruptions) {
            all_of(&instance.schedules, |(store, schedules)| {
                store.session(connection).schedules().declare(&instance.id, schedules, declared.is_none())
            })?;
            *declared = Some((now, interruptions));
        }
        Ok(now + CHECK_INTERRUPTIONS_EVERY)
    }

    /// Reads the leader's last decision about the number of workers, and applies it if it is new. Without a decision
    /// the configured number applies.
    fn apply_capacity(&mut self) -> Result<Instant, Error> {
        let Self { instance, connection, applied, .. } = self;
        let decision = instance.store.session(connection).capacity().read()?;
        let next = Instant::now() + unless_polled(&instance.store, READ_CAPACITY_EVERY);
        let is_new = |decision: &CapacityDecision| applied.is_none_or(|applied| decision.replaces(&applied));
        let Some(decision) = decision.filter(is_new) else { return Ok(next) };
        if instance.stopping.is_set() {
            return Ok(next);
        }
        let settings = &instance.settings;
        let workers =
            decision.workers.map_or(settings.workers, |workers| workers.clamp(1, settings.max_workers()));
        log::debug!("{}, as the leader with token {} decided", counted(workers, "worker"), decision.token);
        match resize_pool(instance, workers) {
            Ok(()) => *applied = Some(decision),
            Err(error) => {
                instance.report_unless(&instance.exiting, error);
                return Ok(Instant::now() + READ_CAPACITY_EVERY);
            }
        }
        Ok(next)
    }
}

/// Reports the run times since the last report.
pub(crate) fn report_timings(instance: &Instance, connection: &mut BoundedConnection) -> Result<(), Error> {
    let times = instance.handlers.iter().map(|(name, handler)| (name, &handler.times));
    let limit = connection.remaining();
    let report = instance
        .timing_reporter
        .with(limit, |reporter| reporter.report(&mut instance.store.session(connection), times));
    report.unwrap_or_else(|| {
        let metrics = &instance.store.keys.metrics;
        let what = format!("could not report timings to {metrics:?}: an earlier report has not ended");
        Err(Error::new(ErrorKind::Transient, what))
    })
}
