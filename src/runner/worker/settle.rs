//! Telling the server about runs, mostly how they have ended, in batches. Each kind of [`Operation`] has its own queue,
//! so that one that fails delays no other.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, select};

use super::instance::Instance;
#[cfg(doc)]
use super::operations::Operation;
use super::operations::{BATCH, OperationContext, report_left_in_stream};
use super::queue::QueueState;
use super::retry_queue::{AnyRetryQueue, RetryQueue};
use super::settlement::{
    Acknowledgement, EndedTask, GivenUpTask, GrowingTask, Reassignment, ScheduledRetry, Settlement,
    StartedTask,
};
use super::upkeep::finish_at_stop;
use crate::clock::Instant;
use crate::runner::model::{Effects, Ending, UniqueLock};
use crate::runner::store::BoundedConnection;

/// How many settlements can wait for the thread `tr-settle`. If there are more, the workers wait.
pub(crate) const MAX_UNRECEIVED: usize = 4 * BATCH;

/// How many tasks may wait for a full server, and with how many bytes of results and follow-ups, before no more are fetched.
const MAX_GROWING: usize = BATCH;
const MAX_GROWING_BYTES: usize = 16 << 20;

/// Informs the server of how runs have ended, until `exiting` is set.
pub(crate) fn settle(
    instance: &Instance,
    queue: &QueueState,
    settlements: &Receiver<Settlement>,
    connection: &mut BoundedConnection,
) {
    let mut settler = Settler { deletes_entries: queue.store.options.delete_on_ack, ..Settler::default() };
    let mut context = OperationContext {
        instance,
        queue,
        connection,
        is_flushing: false,
        is_delete_failing: false,
        undeleted: Vec::new(),
        unreleased: Vec::new(),
    };
    while settler.receive(instance, settlements) {
        context.is_flushing = !settler.flushes.is_empty();
        for index in 0..settler.queues().len() {
            queue.unsettled.store(settler.unsettled(), Ordering::Relaxed);
            settler.queues()[index].send(&mut context);
            context.undeleted.drain(..).for_each(|id| settler.deletions.push(id));
            context.unreleased.drain(..).for_each(|lock| settler.locks.push(lock));
        }
        queue.unsettled.store(settler.unsettled(), Ordering::Relaxed);
        queue.waits_for_memory.store(settler.check_growing(), Ordering::Relaxed);
        settler.confirm_flushes(&mut context);
    }
}

/// What waits to be settled.
#[derive(Default)]
struct Settler {
    starts: RetryQueue<StartedTask>,
    acknowledgements: RetryQueue<Acknowledgement>,
    endings: RetryQueue<EndedTask>,
    growing: RetryQueue<GrowingTask>,
    /// Acknowledged entries that could not be deleted.
    deletions: RetryQueue<Arc<str>>,
    locks: RetryQueue<UniqueLock>,
    retries: RetryQueue<ScheduledRetry>,
    dead_letters: RetryQueue<GivenUpTask>,
    reassignments: RetryQueue<Reassignment>,
    /// Who waits until everything is settled.
    flushes: Vec<Sender<()>>,
    deletes_entries: bool,
}

impl Settler {
    /// In the order in which they are sent. The end of a short task charges its start, too.
    fn queues(&mut self) -> [&mut dyn AnyRetryQueue; 9] {
        let Self {
            starts,
            acknowledgements,
            endings,
            growing,
            deletions,
            locks,
            retries,
            dead_letters,
            reassignments,
            ..
        } = self;
        [acknowledgements, endings, starts, growing, deletions, locks, retries, dead_letters, reassignments]
    }

    /// Waits until there is something to do, and receives settlements. Returns false at the end.
    fn receive(&mut self, instance: &Instance, settlements: &Receiver<Settlement>) -> bool {
        let now = Instant::now();
        let pause = self.queues().iter().filter_map(|queue| queue.pause(now)).min().unwrap_or(Duration::MAX);
        if !pause.is_zero() {
            let never = crossbeam_channel::never();
            let incoming = if self.room() > 0 { settlements } else { &never };
            select! {
                recv(incoming) -> settlement => match settlement {
                    Ok(settlement) => self.enqueue(settlement),
                    Err(_) => return false,
                },
                recv(crossbeam_channel::after(pause)) -> _ => {}
                recv(instance.exiting.receiver()) -> _ => return false,
            }
        }
        settlements.try_iter().take(self.room()).for_each(|settlement| self.enqueue(settlement));
        !instance.exiting.is_set()
    }

    /// How many more settlements to receive. The others stay in the channel, and once that is full, the workers wait.
    fn room(&mut self) -> usize {
        self.queues().iter().map(|queue| queue.room()).min().unwrap_or(0)
    }

    fn unsettled(&mut self) -> usize {
        self.queues().iter().map(|queue| queue.entries()).sum()
    }

    fn enqueue(&mut self, settlement: Settlement) {
        match settlement {
            Settlement::Charge(task) => self.starts.push(task),
            Settlement::Acknowledge(acknowledgement) => self.acknowledgements.push(acknowledgement),
            Settlement::End(task) if task.is_growing(self.deletes_entries) => {
                self.growing.push(GrowingTask(*task));
            }
            Settlement::End(task) => self.endings.push(*task),
            Settlement::Retry(retry) => self.retries.push(*retry),
            Settlement::DeadLetter(task) => self.dead_letters.push(*task),
            Settlement::Reassign(reassignment) => self.reassignments.push(reassignment),
            Settlement::Flush(done) => {
                self.flushes.push(done);
                // Whoever waits may have little time.
                self.queues().into_iter().for_each(|queue| queue.retry_now(Instant::now()));
            }
        }
    }

    /// While the server refuses growing tasks, ends the cancelled ones. Returns whether too many others are left.
    fn check_growing(&mut self) -> bool {
        let Some(waiting) = self.growing.refused() else { return false };
        for GrowingTask(task) in std::mem::take(waiting) {
            match task.entry.cancelled_at() {
                Some(_) => self.endings.push(EndedTask {
                    ending: Ending::Cancelled,
                    effects: Effects::of_failure(task.effects.result_ms, String::new()),
                    ..task
                }),
                None => waiting.push_back(GrowingTask(task)),
            }
        }
        waiting.len() >= MAX_GROWING
            || waiting.iter().map(|task| task.0.effects.size()).sum::<usize>() >= MAX_GROWING_BYTES
    }

    /// Replies to flushes if everything is settled. Only a stop flushes, so it does not wait for deletions and locks
    /// that the server refuses: the entries stay in the stream, and the locks expire.
    fn confirm_flushes(&mut self, context: &mut OperationContext<'_>) {
        if !self.flushes.is_empty() && self.queues().iter().all(|queue| queue.is_flushed()) {
            report_left_in_stream(context, self.deletions.clear());
            finish_at_stop(context.instance, context.queue, context.connection);
            self.flushes.drain(..).for_each(|done| _ = done.try_send(()));
        }
    }
}
