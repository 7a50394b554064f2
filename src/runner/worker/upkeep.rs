//! The periodic work of every instance, which no single task causes.
//!
//! - `tr-keeper` does the chores of the whole instance, which [`run`] lists.
//! - Each queue's `tr-heartbeat` does the [`queue_chores`], and its `tr-records` looks after its [`records`].
//! - `tr-listen` wakes a chore as soon as a notification arrives, and the [`poll`] makes up for lost ones.
//!
//! A *chore* is a function that returns when to run it next. A notification on its *topic* runs it earlier. A *Go
//! instance* runs the Go TaskRunner, which can share a group with this crate.
//!
//! This part calls `holding` for heartbeats, and `running` to resize the pool. It never fetches or settles an entry. The other
//! parts only report events to its [`state`].

mod capacity;
pub(crate) mod history;
mod limits;
mod overdue;
mod poll;
pub(crate) mod queue_chores;
pub(crate) mod records;
pub(super) mod state;
mod thread_limit;

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::never;

use self::capacity::KnownCapacity;
use self::history::{RECORD_RUNS_EVERY, record_runs};
use self::overdue::end_overdue_tasks;
use self::poll::PollState;
use self::records::{StartThread, start_needed_threads};
use super::instance::Instance;
use crate::base::{Instant, log};
use crate::election::{self, Event};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::shared::callbacks::CallbackEvent;
use crate::runner::shared::chores::{Chore, ChoreLoop, WakeReason};
use crate::runner::store::{BoundedConnection, Notification, Subscriber, Topic, declare_schedules};

/// How often this instance says that its schedules are still wanted. If Redis has lost them, they are back then.
const DECLARE_EVERY: Duration = Duration::from_secs(60);
/// How often to check whether a connection was interrupted, after which the schedules are declared again.
const CHECK_INTERRUPTIONS_EVERY: Duration = Duration::from_secs(1);
const REPORT_TIMINGS_EVERY: Duration = Duration::from_secs(1);
/// How often to check whether a Go instance leads.
const CHECK_LEADER_EVERY: Duration = Duration::from_secs(1);
/// How often to warn that a Go instance leads.
const WARN_OF_GO_LEADER_EVERY: Duration = Duration::from_secs(10 * 60);
/// The longest single wait for a message.
const LISTEN_LIMIT: Duration = Duration::from_secs(60 * 60);

/// What the instance's chores use.
struct InstanceChores<'a> {
    instance: &'a Arc<Instance>,
    connection: &'a mut BoundedConnection,
    start_records: StartThread<'a>,
    has_warned_of_threads: bool,
    poll: PollState,
    capacity: KnownCapacity,
    declared: Option<LastDeclaration>,
}

/// When this instance last declared its schedules.
#[derive(Clone, Copy)]
struct LastDeclaration {
    at: Instant,
    /// How often the connections had been interrupted by then.
    interruptions: u64,
}

/// The thread `tr-keeper`: does the instance's chores and reports the election's errors, until `exiting` is set.
pub(crate) fn run(
    instance: &Arc<Instance>,
    connection: &mut BoundedConnection,
    start_records: StartThread<'_>,
) {
    connection.shorten_calls_in_a_stall();
    let now = Instant::now();
    let chore = Chore::<InstanceChores<'_>>::new;
    // Each chore has the time of its first run, and returns that of its next.
    let chores = vec![
        chore(now, |state| {
            let next = state.poll.run(state.instance, state.connection)?;
            state.capacity.queues_counted(state.poll.registered_queues());
            Ok(next)
        }),
        chore(now, |state| Ok(state.capacity.read(state.instance, state.connection)?))
            .woken_by(Topic::CapacityChanged),
        chore(now, |state| Ok(state.capacity.check_leader(state.instance)?)),
        chore(now, |state| Ok(state.capacity.follow_go(state.instance, state.connection)?)),
        chore(now, |state| Ok(state.declare_schedules()?)),
        chore(now, |state| Ok(state.instance.schedule_watch.run(state.connection))),
        chore(now + report_interval(instance), |state| {
            report_timings(state.instance, state.connection)?;
            Ok(Instant::now() + report_interval(state.instance))
        }),
        chore(now + RECORD_RUNS_EVERY, |state| {
            record_runs(state.instance, state.connection)?;
            Ok(Instant::now() + RECORD_RUNS_EVERY)
        }),
        chore(now, |state| Ok(Instant::now() + warn_of_go_leader(state.instance))),
        chore(now, |state| {
            let InstanceChores { instance, connection, start_records, has_warned_of_threads, .. } = state;
            Ok(start_needed_threads(instance, connection, *start_records, has_warned_of_threads)?)
        })
        .woken_by(Topic::UpkeepNeeded),
        chore(now, |state| Ok(end_overdue_tasks(state.instance)?)),
    ];

    let Instance { wakeups, callbacks, exiting, .. } = &**instance;
    let mut chores = ChoreLoop { chores, wakeups, callbacks, exiting };
    let mut state = InstanceChores {
        instance,
        connection,
        start_records,
        has_warned_of_threads: false,
        poll: PollState::default(),
        capacity: KnownCapacity::default(),
        declared: None,
    };

    let mut events = instance.elector.subscribe();
    loop {
        match chores.wait(&events) {
            WakeReason::Ending => return,
            WakeReason::Received(event) => {
                let has_more_events = report_election(instance, event);
                if !has_more_events {
                    // A disconnected channel would end every wait at once.
                    events = never();
                }
            }
            WakeReason::Chore => {}
        }
        chores.run_most_overdue(&mut state);
    }
}

/// The thread `tr-listen`: wakes the chores that notifications are about, until `exiting` is set.
///
/// Anybody can publish a message, so its content is not used.
pub(crate) fn listen(instance: &Instance, subscriber: &mut Subscriber) {
    let topics = Topic::subscribed(&instance.store, &instance.stores());
    subscriber.listen(&instance.exiting, LISTEN_LIMIT, |notification| {
        match notification {
            Notification::Subscribed => {
                // The server is reachable, so other calls may connect at once despite a recent failure.
                instance.store.forget_outage();
                // Messages may have been missed until now.
                instance.wake_all();
            }
            Notification::Message(channel, _) => match topics.get(channel) {
                // These can be frequent, so they wake only their own queue.
                Some(&(Topic::UpkeepNeeded, store)) => {
                    if let Some(queue) = instance.queues.iter().find(|queue| queue.store.name == store.name) {
                        instance.request_upkeep(queue);
                    }
                }
                Some(&(topic, _)) => instance.wake(topic),
                None => {}
            },
            Notification::Failed(error) => {
                let action = "listen for new delayed tasks, schedules, the capacity and cancelled tasks";
                instance.report_unless(&instance.exiting, Error::call(action, error));
            }
            Notification::Nothing => {}
        }
        // Keep listening.
        true
    });
}

/// Passes an error or a crash of the elector on to the user, since nobody does the leader's chores without an election.
/// Other events are not reported, and neither are errors during a stop.
///
/// `event` is `None` if the elector's channel is disconnected. Returns whether more events can follow.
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
        // Unlike `report`, `send` does not log the error, which the elector has done already.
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
         ones, and never run those that it does not know or cannot see, such as those with headers; \
         {periodic}restart it, and a Rust instance will lead",
        instance.store.keys.group,
        leader.id,
    );
    WARN_OF_GO_LEADER_EVERY
}

impl InstanceChores<'_> {
    /// Writes this instance's schedules of periodic tasks to the server, for the leader to run. It repeats that after
    /// `DECLARE_EVERY`, to show that they are still wanted, and after a connection was interrupted. Returns when to check
    /// again.
    fn declare_schedules(&mut self) -> Result<Instant, Error> {
        let Self { instance, connection, declared, .. } = self;
        if instance.schedules.is_empty() {
            return Ok(Instant::NEVER);
        }

        // An interruption may have been a failover or a restart, in which the server has lost the schedules.
        let now = Instant::now();
        let interruptions = instance.schedules.iter().map(|(store, _)| store.interruptions()).sum();
        let is_due =
            declared.is_none_or(|last| last.at + DECLARE_EVERY <= now || last.interruptions != interruptions);

        if is_due {
            // Marks this instance's start. If definitions of a schedule differ, the instance that started last wins.
            let is_first = declared.is_none();
            let queues = instance.schedules.iter().map(|(store, schedules)| (&**store, &schedules[..]));
            declare_schedules(connection, &instance.id, &Vec::from_iter(queues), is_first)?;
            *declared = Some(LastDeclaration { at: now, interruptions });
        }
        Ok(now + CHECK_INTERRUPTIONS_EVERY)
    }
}

/// How often the timings are reported. Autoscaling counts the runs between two decisions, so it needs several reports in
/// that time.
fn report_interval(instance: &Instance) -> Duration {
    match instance.settings.autoscale {
        Some(_) => REPORT_TIMINGS_EVERY.min(instance.settings.decide_every / 5),
        None => REPORT_TIMINGS_EVERY,
    }
}

/// Sends the server each task's run times since the last report, for the leader to collect.
///
/// Both `tr-keeper` and a stop call this, so they take turns at the reporter. It fails if the other's report does not end
/// within the time that a call may take.
pub(crate) fn report_timings(instance: &Instance, connection: &mut BoundedConnection) -> Result<(), Error> {
    let times = instance.handlers.iter().map(|(name, handler)| (name, &handler.times));
    let longest_wait = connection.remaining();
    let report = instance
        .timing_reporter
        .with(longest_wait, |reporter| reporter.report(&mut instance.store.session(connection), times));
    report.unwrap_or_else(|| {
        let metrics = &instance.store.keys.metrics;
        let what = format!("could not report timings to {metrics:?}: an earlier report has not ended");
        Err(Error::new(ErrorKind::Transient, what))
    })
}
