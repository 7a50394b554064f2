//! The thread `tr-settle`, which writes the workers' [`Settlement`]s to the server in batches.
//!
//! Each kind of settlement is an [`Operation`](operation::Operation) with its own [`OperationQueue`], so that one that fails
//! or is slow delays no other. The settler takes in all that arrives, and fetching pauses while any of those queues is full.
//!
//! | file | what it sends |
//! |---|---|
//! | [`acknowledge`] | the acknowledgement of an untracked task, and the deletions and lock releases that are left over |
//! | [`end`] | the end of a tracked task, with all that follows from it |
//! | [`charge`] | the start of a task with a fast rate limit |
//! | [`retry`] | the retry of a failed task |
//! | [`dead_letter`] | a task that was given up |
//! | [`reassign`] | an entry that is handed back |
//!
//! This part imports only `holding`, and never calls a handler. The others reach it through its [`inbox`]. It tells intake when
//! tasks cannot end, and upkeep which chores they have left.
//!
//! A task is *tracked* if its end takes a script, for example to write its *effects*: its result and follow-up tasks. It is
//! *growing* if those need more memory than its entry frees, so that a server that is out of memory refuses them. To *charge*
//! a start is to count it against a rate limit. A *flush* is a stop's request for a reply once everything is settled.
//!
//! "Workflows on a full Redis" in src/guide/options.md says which tasks are growing, and when fetching stops.

mod acknowledge;
mod charge;
mod dead_letter;
mod end;
pub(super) mod inbox;
mod operation;
mod operation_queue;
mod reassign;
mod retry;
pub(super) mod settlement;

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, select};

use self::acknowledge::{GATHER_FOR, Received, report_left_in_stream};
use self::end::{GrowingTask, is_growing};
use self::operation::{BATCH, CAPACITY, OperationContext, UndeletedId};
use self::operation_queue::{AnyOperationQueue, OperationQueue};
use self::settlement::{
    Acknowledgement, EndedTask, GivenUpTask, Reassignment, ScheduledRetry, Settlement, StartedTask,
};
use super::instance::Instance;
use super::instance::queue::QueueState;
use super::instance::settler_load::SettlerLoad;
use crate::base::Instant;
use crate::runner::model::{Effects, Ending, UniqueLock};
use crate::runner::store::BoundedConnection;

/// How many settlements can wait in the channel to the settler. When it is full, the workers wait.
pub(crate) const MAX_UNRECEIVED: usize = 4 * BATCH;

/// Fetching pauses once this many tasks wait for a full server, or their results and follow-ups have this many bytes.
const MAX_GROWING: usize = BATCH;
const MAX_GROWING_BYTES: usize = 16 << 20;

/// Receives a queue's settlements and writes them to the server, until `exiting` is set.
pub(crate) fn run(
    instance: &Instance,
    queue: &QueueState,
    settlements: &Receiver<Settlement>,
    connection: &mut BoundedConnection,
) {
    let mut settler = Settler { deletes_entries: queue.store.options.delete_on_ack, ..Settler::default() };
    let mut context = OperationContext::new(instance, queue, connection);

    while settler.receive(instance, settlements) {
        settler.send_all(&mut context);

        // Growing tasks pile up while the server is out of memory.
        settler.end_cancelled_growing();
        queue.intake.unsettled_counted(settler.load(), &instance.fetchers);

        settler.confirm_flushes(&mut context);
    }
}

/// The operations that wait to be sent, by kind.
#[derive(Default)]
struct Settler {
    acknowledgements: OperationQueue<Acknowledgement>,
    endings: OperationQueue<EndedTask>,
    starts: OperationQueue<StartedTask>,
    growing: OperationQueue<GrowingTask>,
    deletions: OperationQueue<UndeletedId>,
    locks: OperationQueue<UniqueLock>,
    retries: OperationQueue<ScheduledRetry>,
    dead_letters: OperationQueue<GivenUpTask>,
    reassignments: OperationQueue<Reassignment>,
    /// The threads that wait until everything is settled.
    flushes: Vec<Sender<()>>,
    /// Whether the queue deletes the entries that it acknowledges.
    deletes_entries: bool,
    /// What the last [`receive`](Self::receive) has taken in.
    received: Received,
}

impl Settler {
    /// The operation queues, in the order in which they are sent.
    ///
    /// Endings precede starts, since a task's end also charges its start to its rate limit, which can save that call.
    fn queues(&mut self) -> [&mut dyn AnyOperationQueue; 9] {
        [
            &mut self.acknowledgements,
            &mut self.endings,
            &mut self.starts,
            &mut self.growing,
            &mut self.deletions,
            &mut self.locks,
            &mut self.retries,
            &mut self.dead_letters,
            &mut self.reassignments,
        ]
    }

    /// Waits until a settlement arrives or an operation queue is due to send, and takes in the settlements that have
    /// arrived. Returns false when the thread should end.
    fn receive(&mut self, instance: &Instance, settlements: &Receiver<Settlement>) -> bool {
        let before = std::mem::take(&mut self.received);
        let pause = self.time_until_next_call(Instant::now());
        if !pause.is_zero() {
            select! {
                recv(settlements) -> settlement => match settlement {
                    Ok(settlement) => self.enqueue(settlement),
                    Err(_) => return false,
                },
                recv(crossbeam_channel::after(pause)) -> _ => {}
                recv(instance.exiting.receiver()) -> _ => return false,
            }
        }

        self.enqueue_arrived(settlements);
        if self.deletes_entries && self.received.should_gather(before) {
            instance.exiting.wait(GATHER_FOR);
            self.enqueue_arrived(settlements);
        }
        !instance.exiting.is_set()
    }

    /// Takes in as many settlements as fit into one call if all are acknowledgements.
    fn enqueue_arrived(&mut self, settlements: &Receiver<Settlement>) {
        let room = CAPACITY - self.received.acknowledgements - self.received.others;
        for settlement in settlements.try_iter().take(room) {
            self.enqueue(settlement);
        }
    }

    /// How long until any operation queue can send. `Duration::MAX` if all are empty.
    fn time_until_next_call(&mut self, now: Instant) -> Duration {
        self.queues().iter().filter_map(|queue| queue.remaining_pause(now)).min().unwrap_or(Duration::MAX)
    }

    /// Adds a settlement to the operation queue of its kind. A flush is kept for `confirm_flushes` instead.
    fn enqueue(&mut self, settlement: Settlement) {
        match settlement {
            Settlement::Acknowledge(_) => self.received.acknowledgements += 1,
            _ => self.received.others += 1,
        }
        match settlement {
            Settlement::Charge(task) => self.starts.push(task),
            Settlement::Acknowledge(acknowledgement) => self.acknowledgements.push(acknowledgement),
            Settlement::End(task) if is_growing(&task, self.deletes_entries) => {
                self.growing.push(GrowingTask(*task));
            }
            Settlement::End(task) => self.endings.push(*task),
            Settlement::Retry(retry) => self.retries.push(*retry),
            Settlement::DeadLetter(task) => self.dead_letters.push(*task),
            Settlement::Reassign(reassignment) => self.reassignments.push(reassignment),
            Settlement::Unlock(lock) => self.locks.push(lock),
            Settlement::Flush(done) => {
                self.flushes.push(done);
                // The stop may have too little time to wait for a backoff.
                for queue in self.queues() {
                    queue.end_pause(Instant::now());
                }
            }
        }
    }

    /// Gives each operation queue one time slice to send. Items may remain afterwards.
    fn send_all(&mut self, context: &mut OperationContext<'_>) {
        context.is_flushing = !self.flushes.is_empty();

        // This uses an index, since an iterator would borrow `self` for the whole loop.
        for index in 0..self.queues().len() {
            // Sending may block on the server, so the other threads get the current count first.
            self.publish_unsettled(context.queue);
            self.queues()[index].send(context);

            // What those calls have left undone becomes operations of its own.
            for id in context.undeleted.drain(..) {
                self.deletions.push(id);
            }
            for lock in context.unreleased.drain(..) {
                self.locks.push(lock);
            }
        }
        self.publish_unsettled(context.queue);
    }

    /// Lets the other threads see how many entries wait here.
    fn publish_unsettled(&mut self, state: &QueueState) {
        let unsettled = self.queues().iter().map(|queue| queue.pending_entries()).sum();
        state.settler.backlog_counted(unsettled);
    }

    /// While the server refuses [`GrowingTask`]s, moves the cancelled ones to the ordinary endings. They lose their effects,
    /// and so need no memory.
    fn end_cancelled_growing(&mut self) {
        let Some(refused) = self.growing.refused() else { return };

        for GrowingTask(task) in std::mem::take(refused) {
            if task.entry.cancelled_at().is_some() {
                let effects = Effects::of_failure(task.effects.result_ms, String::new());
                self.endings.push(EndedTask { ending: Ending::Cancelled, effects, ..task });
            } else {
                refused.push_back(GrowingTask(task));
            }
        }
    }

    /// The load of the operation queue that is worst off.
    fn load(&mut self) -> SettlerLoad {
        if self.has_too_many_growing() {
            return SettlerLoad::Stuck;
        }
        self.queues().iter().map(|queue| queue.load()).max().unwrap_or(SettlerLoad::Normal)
    }

    /// Whether fetching must pause, because too many refused [`GrowingTask`]s wait for memory.
    fn has_too_many_growing(&mut self) -> bool {
        let Some(refused) = self.growing.refused() else { return false };

        let sizes = refused.iter().map(|GrowingTask(task)| task.effects.size());
        refused.len() >= MAX_GROWING || sizes.sum::<usize>() >= MAX_GROWING_BYTES
    }

    /// Replies to the flushes once everything is settled.
    ///
    /// Only a stop flushes, so this does not wait for deletions and locks that the server refuses: the entries stay in the
    /// stream, and the locks expire.
    fn confirm_flushes(&mut self, context: &mut OperationContext<'_>) {
        if self.flushes.is_empty() || !self.queues().iter().all(|queue| queue.is_flushed()) {
            return;
        }

        let undeleted_count = self.deletions.clear();
        report_left_in_stream(context, undeleted_count);

        // This may be the queue's last instance, so it forwards the follow-ups and releases the locks that
        // upkeep would see to later.
        let OperationContext { instance, queue, .. } = *context;
        let report = |error| instance.report_unless(&instance.exiting, error);
        if let Err(error) = queue.upkeep.last_tasks_settled(&queue.store, context.connection, report) {
            report(error);
        }

        for done in self.flushes.drain(..) {
            // The caller may have timed out.
            done.try_send(()).ok();
        }
    }
}
