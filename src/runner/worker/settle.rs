//! Telling the server how tasks have ended, in batches. Each kind of operation has its own queue, so that one that
//! fails delays no other.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, select};

use super::instance::Instance;
use super::queue::QueueState;
use super::retry_queue::{BATCH, RetryQueue};
use super::returns::hand_back;
use super::settlement::{FinishedTask, Reassignment, ScheduledRetry, Settlement};
use super::upkeep::forward_at_stop;
use crate::clock::Instant;
use crate::redis::CallError;
use crate::runner::error::{Error, ErrorKind, counted};
use crate::runner::model::{UniqueLock, is_retry_of_other_group};
use crate::runner::shared::held::HeldEntry;
use crate::runner::store::{
    Acknowledged, BoundedConnection, FinishRequest, Finished, PendingDeadLetter, RetryRequest,
    finished_per_call, retries_per_call,
};

/// How many settlements can wait for the thread `tr-settle`. If there are more, the workers wait.
pub(crate) const MAX_UNRECEIVED: usize = 2 * BATCH;
/// How many items most of its own queues keep while the server refuses them.
const MAX_WAITING: usize = 10_000;
/// How long operations that need a call for each entry can go on before the settler acknowledges again.
const SLOW_OPERATIONS_LIMIT: Duration = Duration::from_millis(50);

/// Informs the server of how entries have ended, until `ending` is set.
pub(crate) fn settle(
    instance: &Instance,
    queue: &QueueState,
    settlements: &Receiver<Settlement>,
    connection: &mut BoundedConnection,
) {
    let mut settler = Settler {
        instance,
        queue,
        connection,
        acknowledgements: RetryQueue::default(),
        finished: RetryQueue::default(),
        deletions: RetryQueue::default(),
        locks: RetryQueue::default(),
        retries: RetryQueue::default(),
        dead_letters: RetryQueue::default(),
        reassignments: RetryQueue::default(),
        flushes: Vec::new(),
    };
    while settler.receive(settlements) {
        settler.count_unsettled();
        settler.acknowledge();
        settler.finish();
        settler.count_unsettled();
        settler.delete();
        settler.release_locks();
        settler.schedule_retries();
        settler.move_dead_letters();
        settler.reassign();
        settler.count_unsettled();
        settler.confirm_flushes();
    }
}

/// What waits to be settled. Each kind of operation has its own queue, so that one which the server refuses does not
/// delay the others.
///
/// The workers wait if there is too much of one kind. But while the server refuses it, all kinds except acknowledgements drop
/// their oldest items.
struct Settler<'a> {
    instance: &'a Instance,
    queue: &'a QueueState,
    connection: &'a mut BoundedConnection,
    acknowledgements: RetryQueue<(HeldEntry, Option<UniqueLock>)>,
    finished: RetryQueue<FinishedTask>,
    /// Acknowledged entries that could not be deleted.
    deletions: RetryQueue<Arc<str>>,
    /// Locks that could not be released.
    locks: RetryQueue<UniqueLock>,
    retries: RetryQueue<ScheduledRetry>,
    dead_letters: RetryQueue<(HeldEntry, PendingDeadLetter)>,
    reassignments: RetryQueue<Reassignment>,
    /// Who waits until everything is settled.
    flushes: Vec<Sender<()>>,
}

impl Settler<'_> {
    /// Waits until there is something to do, and receives settlements. Returns false at the end.
    fn receive(&mut self, settlements: &Receiver<Settlement>) -> bool {
        let now = Instant::now();
        let pauses = [
            self.acknowledgements.pause(now),
            self.finished.pause(now),
            self.deletions.pause(now),
            self.locks.pause(now),
            self.retries.pause(now),
            self.dead_letters.pause(now),
            self.reassignments.pause(now),
        ];
        let pause = pauses.into_iter().flatten().min().unwrap_or(Duration::MAX);
        if !pause.is_zero() {
            let never = crossbeam_channel::never();
            let incoming = if self.has_room() { settlements } else { &never };
            select! {
                recv(incoming) -> settlement => match settlement {
                    Ok(settlement) => self.enqueue(settlement),
                    Err(_) => return false,
                },
                recv(crossbeam_channel::after(pause)) -> _ => {}
                recv(self.instance.ending.receiver()) -> _ => return false,
            }
        }
        while self.has_room()
            && let Ok(settlement) = settlements.try_recv()
        {
            self.enqueue(settlement);
        }
        !self.instance.ending.is_set()
    }

    /// Whether to receive more. If a full call of one kind waits already, settlements stay in the channel, and once that is
    /// full, the workers wait.
    fn has_room(&self) -> bool {
        self.acknowledgements.len() < BATCH
            && self.finished.has_room()
            && self.retries.has_room()
            && self.dead_letters.has_room()
            && self.reassignments.has_room()
            && self.locks.has_room()
    }

    fn enqueue(&mut self, settlement: Settlement) {
        match settlement {
            Settlement::Acknowledge { entry, lock } => self.acknowledgements.push((entry, lock)),
            Settlement::Finish(task) => {
                if let Some(oldest) = self.finished.push_bounded(MAX_WAITING, *task) {
                    oldest.entry.end_heartbeats();
                }
            }
            Settlement::Retry(retry) => {
                if let Some(oldest) = self.retries.push_bounded(MAX_WAITING, *retry) {
                    oldest.entry.end_heartbeats();
                }
            }
            Settlement::DeadLetter { entry, error, lock, result_ms } => {
                let dead_letter = PendingDeadLetter { error, lock, result_ms, copied_to: None };
                if let Some((oldest, _)) = self.dead_letters.push_bounded(BATCH, (entry, dead_letter)) {
                    oldest.end_heartbeats();
                }
            }
            Settlement::Reassign(reassignment) => {
                if let Some(oldest) = self.reassignments.push_bounded(MAX_WAITING, reassignment) {
                    oldest.entry.end_heartbeats();
                }
            }
            Settlement::Flush(done) => {
                self.flushes.push(done);
                // Whoever waits may have little time.
                let now = Instant::now();
                self.acknowledgements.retry_now(now);
                self.finished.retry_now(now);
                self.deletions.retry_now(now);
                self.retries.retry_now(now);
                self.dead_letters.retry_now(now);
                self.reassignments.retry_now(now);
            }
        }
    }

    /// Acknowledges entries, and in the same round trip deletes them and releases their locks, unless earlier ones wait
    /// for that. To repeat any of it does no harm.
    fn acknowledge(&mut self) {
        if !self.acknowledgements.is_ready(Instant::now()) {
            return;
        }
        let store = &self.queue.store;
        let deletes = store.options.delete_on_ack;
        let deletes_now = deletes && self.deletions.is_empty();
        let ids = self.acknowledgements.iter().map(|(entry, _)| &**entry.id());
        let unlocks_now = self.locks.is_empty();
        let locks =
            self.acknowledgements.iter().filter_map(|(_, lock)| lock.as_ref().filter(|_| unlocks_now));
        let entries = self.acknowledgements.iter().map(|(held, _)| held.entry());
        let ended = entries.filter(|entry| !is_retry_of_other_group(entry, &store.keys.group, deletes));
        let Acknowledged { deleted, unlocked } =
            match store.acknowledge(self.connection, ids, deletes_now, locks, ended) {
                Ok(acknowledged) => acknowledged,
                Err(error) => {
                    self.acknowledgements.failed(Instant::now());
                    self.queue.can_acknowledge.store(false, Ordering::Relaxed);
                    let tasks = counted(self.acknowledgements.len(), "task");
                    let action = format!("acknowledge {tasks} of the stream {:?}", store.keys.stream);
                    return self.report(Error::call(action, error));
                }
            };
        let acknowledged = self.acknowledgements.take(usize::MAX);
        self.acknowledgements.succeeded();
        acknowledged.iter().for_each(|(entry, _)| entry.end_heartbeats());
        if deletes && !matches!(deleted, Some(Ok(()))) {
            self.delete_later(acknowledged.iter().map(|(entry, _)| Arc::clone(entry.id())));
        }
        if let Some(Err(error)) = deleted {
            self.deletions.failed(Instant::now());
            self.report_not_deleted(acknowledged.len(), error);
        }
        let locks: Vec<_> = acknowledged.into_iter().filter_map(|(_, lock)| lock).collect();
        self.check_locks(locks, unlocked);
    }

    /// Ends tracked tasks, together with what follows from them.
    fn finish(&mut self) {
        if !self.finished.is_ready(Instant::now()) {
            return;
        }
        let count = finished_per_call(self.finished.iter().map(|task| &task.effects));
        let (store, tasks) = (&self.queue.store, self.finished.take(count));
        let requests = tasks.iter().map(|task| FinishRequest {
            entry: task.entry.entry(),
            consumer: &task.entry.batch.consumer,
            ending: task.ending,
            effects: &task.effects,
            lock: task.lock.as_ref(),
        });
        match store.finish(self.connection, requests.collect()) {
            Ok(Finished { unlocked, needs_upkeep }) => {
                if needs_upkeep {
                    self.instance.note_records(self.queue);
                }
                self.finished.succeeded();
                tasks.iter().for_each(|task| task.entry.end_heartbeats());
                self.check_locks(tasks.into_iter().filter_map(|task| task.lock).collect(), unlocked);
            }
            Err(error) => {
                self.finished.failed(Instant::now());
                self.queue.can_acknowledge.store(false, Ordering::Relaxed);
                let action = format!(
                    "acknowledge {} of the stream {:?}",
                    counted(tasks.len(), "task"),
                    store.keys.stream
                );
                tasks.into_iter().for_each(|task| self.finished.push(task));
                self.report(Error::call(action, error));
                let dropped = self.finished.take_dropped();
                self.report_dropped(dropped, "tasks that have ended stay pending and run again");
            }
        }
    }

    /// Deletes acknowledged entries that could not be deleted before.
    fn delete(&mut self) {
        if !self.deletions.is_ready(Instant::now()) {
            return;
        }
        let ids = self.deletions.take(BATCH);
        match self.queue.store.delete_entries(self.connection, &ids) {
            Ok(()) => self.deletions.succeeded(),
            Err(error) => {
                self.deletions.failed(Instant::now());
                self.report_not_deleted(ids.len(), error);
                self.delete_later(ids.into_iter());
            }
        }
    }

    fn delete_later(&mut self, ids: impl Iterator<Item = Arc<str>>) {
        ids.for_each(|id| _ = self.deletions.push_bounded(MAX_WAITING, id));
    }

    fn report_not_deleted(&mut self, count: usize, error: CallError) {
        let stream = &self.queue.store.keys.stream;
        let action = format!("delete {} that ended from the stream {stream:?}", counted(count, "task"));
        self.report(Error::call(action, error));
        let dropped = self.deletions.take_dropped();
        self.report_left_in_stream(dropped);
    }

    /// Reports acknowledged entries that this instance no longer tries to delete.
    fn report_left_in_stream(&self, count: usize) {
        if count > 0 {
            let what = format!(
                "{} that ended could not be deleted, and stay in the stream {:?}; trim it",
                counted(count, "task"),
                self.queue.store.keys.stream,
            );
            self.report(Error::new(ErrorKind::Lost, what));
        }
    }

    /// Releases locks that could not be released before. On a cluster they can be on different nodes, so that each
    /// needs a call of its own.
    fn release_locks(&mut self) {
        let end = Instant::now() + SLOW_OPERATIONS_LIMIT;
        // A flush does not wait for locks that could not be released: they expire.
        while self.locks.is_ready(Instant::now()) && (self.flushes.is_empty() || !self.locks.is_failing()) {
            let locks = self.locks.take(self.queue.store.locks_per_call().min(BATCH));
            let replies = self.queue.store.release_locks(self.connection, &locks);
            self.check_locks(locks, replies);
            if Instant::now() >= end {
                return;
            }
        }
    }

    /// Keeps the locks that are still to be released: those without a reply were not tried. A permanent error means
    /// that the key is not a lock of ours.
    fn check_locks(
        &mut self,
        locks: Vec<UniqueLock>,
        replies: impl IntoIterator<Item = Result<(), CallError>>,
    ) {
        let mut replies = replies.into_iter();
        let mut first_error = None;
        let (mut is_released, mut is_failed) = (false, false);
        for lock in locks {
            match replies.next() {
                None => _ = self.locks.push_bounded(MAX_WAITING, lock),
                Some(Ok(())) => is_released = true,
                Some(Err(error)) => {
                    let action = format!("release the lock {:?} of a unique task", lock.name);
                    let error = Error::call(action, error);
                    if error.kind() != ErrorKind::Permanent {
                        is_failed = true;
                        self.locks.push_bounded(MAX_WAITING, lock);
                    }
                    first_error.get_or_insert(error);
                }
            }
        }
        match (is_failed, is_released) {
            (true, _) => self.locks.failed(Instant::now()),
            (false, true) => self.locks.succeeded(),
            (false, false) => {}
        }
        // One is enough, since the others have the same cause.
        first_error.into_iter().for_each(|error| self.report(error));
        let dropped = self.locks.take_dropped();
        self.report_dropped(dropped, "locks stay until they expire");
    }

    /// Acknowledges entries whose tasks have failed, and keeps the tasks on the server until they are due.
    fn schedule_retries(&mut self) {
        if self.retries.is_empty() {
            return;
        }
        let end = Instant::now() + SLOW_OPERATIONS_LIMIT;
        while self.retries.is_ready(Instant::now()) && Instant::now() < end {
            let count = retries_per_call(self.retries.iter().map(|retry| retry.entry.entry()));
            let retries = self.retries.take(count);
            let Err(error) = schedule_retries(self.instance, self.queue, self.connection, &retries) else {
                self.retries.succeeded();
                retries.iter().for_each(|retry| retry.entry.end_heartbeats());
                continue;
            };
            if error.kind() == ErrorKind::Permanent {
                retries.iter().for_each(|retry| retry.entry.end_heartbeats());
            } else {
                self.retries.failed(Instant::now());
                retries.into_iter().for_each(|retry| self.retries.push(retry));
            }
            self.report(error);
            let dropped = self.retries.take_dropped();
            self.report_dropped(
                dropped,
                "failed tasks stay pending, and are tried again after the reclaim delay",
            );
        }
    }

    fn move_dead_letters(&mut self) {
        let end = Instant::now() + SLOW_OPERATIONS_LIMIT;
        while self.dead_letters.is_ready(Instant::now()) && Instant::now() < end {
            let Some((held, mut dead_letter)) = self.dead_letters.take(1).pop() else { return };
            let (store, consumer) = (&self.queue.store, &held.batch.consumer);
            match store.move_dead_letter(self.connection, held.entry(), consumer, &mut dead_letter) {
                Ok(moved_to) => {
                    self.dead_letters.succeeded();
                    if held.entry().tag().batch.is_some() {
                        self.instance.note_records(self.queue);
                    }
                    held.end_heartbeats();
                    if let Some(id) = moved_to {
                        self.instance.report_dead_letter(self.queue, &id, &dead_letter.error);
                    }
                    self.check_locks(dead_letter.lock.into_iter().collect(), []);
                }
                Err(error) if error.kind() == ErrorKind::Permanent => {
                    held.end_heartbeats();
                    self.report(error);
                }
                Err(error) => {
                    self.dead_letters.failed(Instant::now());
                    self.dead_letters.push((held, dead_letter));
                    self.report(error);
                    let dropped = self.dead_letters.take_dropped();
                    self.report_dropped(dropped, "tasks that were given up stay pending and are tried again");
                }
            }
        }
    }

    /// Hands entries back to the group.
    fn reassign(&mut self) {
        if !self.reassignments.is_ready(Instant::now()) {
            return;
        }
        let mut groups: HashMap<_, Vec<Reassignment>> = HashMap::new();
        for one in self.reassignments.take(BATCH) {
            let consumer = Arc::clone(&one.entry.batch.consumer);
            groups.entry((consumer, one.to.clone())).or_default().push(one);
        }
        let (mut failed, end) = (None, Instant::now() + SLOW_OPERATIONS_LIMIT);
        for ((consumer, to), group) in groups {
            if failed.is_some() || Instant::now() >= end {
                group.into_iter().for_each(|one| self.reassignments.push(one));
                continue;
            }
            let entries: Vec<_> = group.iter().map(|one| one.entry.entry().returned()).collect();
            match hand_back(self.instance, self.queue, self.connection, &consumer, &to, &entries) {
                Ok(()) => group.iter().for_each(|one| one.entry.end_heartbeats()),
                Err(error) => {
                    failed = Some((entries.len(), error));
                    group.into_iter().for_each(|one| self.reassignments.push(one));
                }
            }
        }
        let Some((count, error)) = failed else { return self.reassignments.succeeded() };
        self.reassignments.failed(Instant::now());
        let action = format!("hand {} back to the group", counted(count, "task"));
        self.report(Error::call(action, error));
        let dropped = self.reassignments.take_dropped();
        self.report_dropped(dropped, "failed tasks stay pending and may be run again");
    }

    fn report_dropped(&self, count: usize, consequence: &str) {
        if count > 0 {
            let what = format!("too much waits for the server, so {consequence} ({count} of them)");
            self.report(Error::new(ErrorKind::Transient, what));
        }
    }

    fn count_unsettled(&self) {
        let count = self.acknowledgements.len()
            + self.finished.len()
            + self.retries.len()
            + self.dead_letters.len()
            + self.reassignments.len();
        self.queue.unsettled.store(count, Ordering::Relaxed);
    }

    /// Replies to flushes if everything is settled. Only a stop flushes, so entries that could not be deleted by now
    /// stay in the stream.
    fn confirm_flushes(&mut self) {
        let is_settled = self.acknowledgements.is_empty()
            && self.finished.is_empty()
            && self.retries.is_empty()
            && self.dead_letters.is_empty()
            && self.reassignments.is_empty();
        if is_settled && !self.flushes.is_empty() {
            let left = self.deletions.take(usize::MAX).len() + self.deletions.take_dropped();
            self.report_left_in_stream(left);
            forward_at_stop(self.instance, self.queue, self.connection);
            self.flushes.drain(..).for_each(|done| _ = done.try_send(()));
        }
    }

    fn report(&self, error: Error) {
        self.instance.report_unless(&self.instance.ending, error);
    }
}

/// Acknowledges entries, and adds their tasks to those that wait for their next attempt.
fn schedule_retries(
    instance: &Instance,
    queue: &QueueState,
    connection: &mut BoundedConnection,
    retries: &[ScheduledRetry],
) -> Result<(), Error> {
    let requests = retries.iter().map(|retry| RetryRequest {
        entry: retry.entry.entry(),
        consumer: &retry.entry.batch.consumer,
        delay: retry.delay,
        counts: &retry.counts,
        lock: retry.lock.as_ref(),
        error: &retry.error,
    });
    let report = |error| instance.report_unless(&instance.ending, error);
    let deleted = queue.store.schedule_retries(connection, requests, report)?;
    deleted.iter().for_each(|id| instance.report_deleted(queue, id));
    Ok(())
}
