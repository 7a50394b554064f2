//! The thread that forwards a queue's outbox, releases the locks that scripts have left, and deletes its expired records.
//!
//! On a cluster it has to wait for other nodes than its queue's, so it does nothing else. `tr-keeper` starts it once the queue
//! needs it.
//!
//! - *Records* are the results, batches of tasks and checkpoints that a queue stores.
//! - The *outbox* holds the messages that a script could not deliver itself, as to another queue. An example is a
//!   *follow-up*: a task that another task's end dispatches.
//! - A *lock* keeps a unique task from being dispatched twice. A script that ends the task and cannot release the lock
//!   lists it for this chore.

use std::mem;
use std::time::Duration;

use crossbeam_channel::never;

use crate::base::{Instant, log};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::shared::chores::{Chore, ChoreLoop, WakeReason};
use crate::runner::store::{BoundedConnection, Topic, need_upkeep};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// The interval while the queue has records. It also bounds the wait after another instance died while forwarding.
const UPKEEP_EVERY: Duration = Duration::from_secs(2);
/// The interval while it has none, in case a notification was lost.
const IDLE_CHECK_EVERY: Duration = Duration::from_secs(5 * 60);
/// For how many round trips forwarding, or releasing locks, may keep the other steps waiting. With fewer, most would go to
/// starting and ending the step.
const ROUND_TRIPS_PER_STEP: u32 = 8;
/// The bounds of that time.
const SHORTEST_STEP: Duration = Duration::from_millis(50);
const LONGEST_STEP: Duration = Duration::from_millis(400);

/// Starts `tr-records` for the queue with this index.
pub(crate) type StartThread<'a> = &'a dyn Fn(usize) -> Result<(), Error>;

/// The chore that starts the threads of the queues that need one now. If the system refuses a thread, it does that queue's work
/// itself, and warns once. Returns when to run it again, or the first error.
pub(super) fn start_needed_threads(
    instance: &Instance,
    connection: &mut BoundedConnection,
    start_thread: StartThread<'_>,
    has_warned: &mut bool,
) -> Result<Instant, Error> {
    let queues = Vec::from_iter(instance.queues.iter().filter(|queue| !queue.upkeep.has_record_thread()));
    let needs = check_records(connection, &queues);

    let serve = |(queue, needs_upkeep): (&QueueState, Result<bool, Error>)| {
        if !needs_upkeep? {
            return Ok(IDLE_CHECK_EVERY);
        }

        let Err(error) = start_thread(queue.index) else {
            queue.upkeep.record_thread_started();
            return Ok(IDLE_CHECK_EVERY);
        };
        if !instance.exiting.is_set() && !mem::replace(has_warned, true) {
            let group = &instance.store.keys.group;
            log::warn!("group {group:?}: follow-ups for other queues may be late, because {error}");
        }
        maintain_queue(instance, queue, connection)
    };
    let pauses = Vec::from_iter(queues.into_iter().zip(needs).map(serve));
    let until_next = Result::<Vec<_>, _>::from_iter(pauses)?.into_iter().min();
    Ok(Instant::now() + until_next.unwrap_or(IDLE_CHECK_EVERY))
}

/// The thread `tr-records`: maintains a queue's records, locks and outbox, until `exiting` is set.
pub(crate) fn run(instance: &Instance, queue: &QueueState, connection: &mut BoundedConnection) {
    connection.shorten_calls_in_a_stall();
    let chore = Chore::new(Instant::now(), |(instance, queue, connection): &mut RecordChore<'_>| {
        let pause = maintain_queue(instance, queue, connection)?;
        Ok(Instant::now() + pause)
    });

    let Instance { callbacks, exiting, .. } = instance;
    let chores = vec![chore.woken_by(Topic::UpkeepNeeded)];
    let mut chore_loop = ChoreLoop { chores, wakeups: &queue.wakeups, callbacks, exiting };
    let mut state = (instance, queue, connection);
    while !matches!(chore_loop.wait(&never::<()>()), WakeReason::Ending) {
        chore_loop.run_all_due(&mut state);
    }
}

type RecordChore<'a> = (&'a Instance, &'a QueueState, &'a mut BoundedConnection);

/// Whether each of these queues may have records.
fn check_records(connection: &mut BoundedConnection, queues: &[&QueueState]) -> Vec<Result<bool, Error>> {
    let marks = Vec::from_iter(queues.iter().map(|queue| queue.upkeep.records_mark()));
    let answers = need_upkeep(connection, &Vec::from_iter(queues.iter().map(|queue| &*queue.store)));
    let noted = queues.iter().zip(marks).zip(answers);
    noted.map(|((queue, mark), answer)| Ok(queue.upkeep.records_checked(mark, answer?))).collect()
}

/// Deletes a queue's expired records and finished tasks, releases the locks of its ended tasks, and forwards its outbox.
/// Reports each batch that has expired before it finished.
///
/// Each step is bounded. Returns the time until the next call, which is zero if a step has work left.
fn maintain_queue(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
) -> Result<Duration, Error> {
    let began = Instant::now();
    let needs_upkeep = check_records(connection, &[queue]).swap_remove(0)?;
    let time_per_step = (began.elapsed() * ROUND_TRIPS_PER_STEP).clamp(SHORTEST_STEP, LONGEST_STEP);
    if !needs_upkeep {
        return Ok(IDLE_CHECK_EVERY);
    }

    let mut session = queue.store.session(connection);
    let pruned = session.records().prune()?;
    for id in pruned.expired_batches {
        let what = format!(
            "batch {id} has expired, and its final task will not run; its dispatcher died before sealing it, or a member \
             was deleted, waited for 30 days, or ran on a Go instance"
        );
        instance.callbacks.report_of(Some(&"expired batches".into()), Error::new(ErrorKind::Lost, what));
    }

    // Locks come before the outbox, so that a unique follow-up finds its lock free. An error in releasing them is returned
    // only at the end, so that it does not hold up the other steps.
    let has_more_locks = session.locks().release_ended(time_per_step);
    let report = |error| instance.report_unless(&instance.exiting, error);
    let has_more_messages = session.outbox().forward(&mut queue.upkeep.forwarder(), time_per_step, report)?;
    let has_more_finished = session.finished().prune()?;

    let has_more = has_more_locks? || pruned.has_more || has_more_finished || has_more_messages;
    Ok(if has_more { Duration::ZERO } else { UPKEEP_EVERY })
}
