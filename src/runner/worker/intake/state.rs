//! What the threads of intake share, and the events that change it.
//!
//! *Fetchers* read new entries, a queue's *watcher* waits for them while it is empty, and its *reclaimer* takes over
//! pending ones. The *gate* holds the reasons for which the queue takes in nothing. A task is *refused* if an instance
//! could not read its payload. A method that is named after an event records that the event has happened.

use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::throughput::Throughput;
use crate::base::{locked, log};
use crate::redis::CallError;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::Entry;
use crate::runner::shared::callbacks::CallbackQueue;
use crate::runner::shared::wakeups::{Wakeup, Wakeups};
use crate::runner::store::{BatchSizer, BoundedConnection, QueueStore, Topic};
use crate::runner::worker::instance::settler_load::SettlerLoad;

/// What an instance's fetchers share.
#[derive(Default)]
pub(crate) struct Fetchers {
    /// Wakes one that sleeps because it has no queue to read.
    pub(super) wakeup: Wakeup,
    /// Wakes the [assistant](super::fetch::assist).
    pub(super) assistant: Wakeup,
    /// How many are in a read that blocks.
    pub(super) blocked: AtomicU32,
    throughput: Mutex<Throughput>,
}

impl Fetchers {
    /// A task has ended in a queue with a cap on its workers, so that queue has room again.
    pub(crate) fn capped_task_ended(&self) {
        self.wakeup.wake();
    }

    pub(super) fn throughput(&self) -> MutexGuard<'_, Throughput> {
        locked(&self.throughput)
    }
}

/// Whether one queue may be read, and what it probably has.
pub(crate) struct QueueIntake {
    store: Arc<QueueStore>,
    gate: Mutex<Gate>,
    /// An operator has paused the queue. Workers check this for each task, so it is outside the gate's lock.
    is_paused: AtomicBool,
    /// A read would probably find no new entries.
    is_empty: AtomicBool,
    /// There may be entries that were handed back. They are older than new ones, and so run first.
    has_returned: AtomicBool,
    /// A limit has held back a task that another instance could not read.
    expects_refusals: AtomicBool,
    /// Whether this instance has seen the consumer group.
    has_group: AtomicBool,
    /// When the last possible outage that was logged began, in Unix ms.
    logged_outage: AtomicU64,
    fetch_sizes: Mutex<BatchSizer>,
    /// The queue's wakeups. [`Topic::EntriesReturned`] wakes its reclaimer.
    wakeups: Wakeups,
    pub(super) watcher: Wakeup,
}

/// Why a queue takes in no entries, apart from a pause. Several reasons can apply at once.
#[derive(Default)]
struct Gate {
    settler: SettlerLoad,
    /// The server has been asked whether the queue is paused.
    has_read_pause: bool,
    /// Acknowledging has been checked since the start or the last error. If it fails, every task would run twice.
    can_acknowledge: bool,
    /// A read has not found the consumer group.
    lacks_group: bool,
    /// Entries are on their way back to the server, and a fetch would overtake them.
    is_returning: bool,
}

/// What the other parts report and ask.
impl QueueIntake {
    /// `batch` is the most entries that one fetch asks for.
    pub(crate) fn new(store: Arc<QueueStore>, wakeups: Wakeups, batch: u32) -> Self {
        Self {
            store,
            gate: Mutex::default(),
            is_paused: AtomicBool::new(false),
            is_empty: AtomicBool::new(false),
            has_returned: AtomicBool::new(false),
            expects_refusals: AtomicBool::new(false),
            has_group: AtomicBool::new(false),
            logged_outage: AtomicU64::new(0),
            fetch_sizes: Mutex::new(BatchSizer::new(batch)),
            wakeups,
            watcher: Wakeup::default(),
        }
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::SeqCst)
    }

    /// Records whether the server shows the queue as paused. A change is logged, and wakes the reclaimer.
    pub(crate) fn pause_read(&self, is_paused: bool) {
        let mut gate = self.gate();
        gate.has_read_pause = true;
        let has_changed = self.is_paused.swap(is_paused, Ordering::SeqCst) != is_paused;
        drop(gate);
        if has_changed {
            self.log_pause();
            // A pause makes the reclaimer hand back the waiting entries. After a resume they are claimed first.
            self.has_returned.store(true, Ordering::Relaxed);
            self.wake_reclaimer();
        }
    }

    /// Stops intake until a check shows that acknowledging works again.
    pub(crate) fn acknowledgement_failed(&self) {
        self.gate().can_acknowledge = false;
    }

    /// The settler has counted the outcomes that wait to be stored. Intake stops while there are too many.
    pub(crate) fn unsettled_counted(&self, load: SettlerLoad, fetchers: &Fetchers) {
        let has_changed = mem::replace(&mut self.gate().settler, load) != load;
        if has_changed && load == SettlerLoad::Normal {
            fetchers.wakeup.wake();
            self.wake_reclaimer();
        }
    }

    /// Speeds up the reclaimer's search for refused tasks, because a limit has held one back. Once admitted, that task
    /// can go to the wrong instance again and be refused within 100 ms.
    pub(crate) fn refused_task_held_back(&self) {
        self.expects_refusals.store(true, Ordering::Relaxed);
        self.wake_reclaimer();
    }

    /// A recovery has handed back entries, which this instance may claim too.
    pub(crate) fn entries_recovered(&self) {
        self.wake_reclaimer();
    }

    /// Wakes the reclaimer, because a suspect has started beside another. Once the new suspect has run for a while, the
    /// reclaimer must tell the server not to blame it for a crash.
    pub(crate) fn suspect_started_in_company(&self) {
        self.wake_reclaimer();
    }
}

/// What the threads of intake tell each other.
impl QueueIntake {
    /// Whether entries may be fetched and claimed, once [`prepare`](Self::prepare) has succeeded.
    pub(super) fn takes_entries(&self) -> bool {
        self.keeps_priority() && !self.is_settler_busy()
    }

    /// Whether lower queues wait for this one under strict priority. A pause and a stuck settler can last, whereas this
    /// instance's own calls clear the other reasons.
    pub(super) fn keeps_priority(&self) -> bool {
        !self.is_paused() && self.gate().settler != SettlerLoad::Stuck
    }

    /// Whether too many outcomes wait to be stored.
    pub(super) fn is_settler_busy(&self) -> bool {
        self.gate().settler != SettlerLoad::Normal
    }

    /// Whether a read would probably find no new entries.
    pub(super) fn is_empty(&self) -> bool {
        self.is_empty.load(Ordering::Relaxed)
    }

    /// Whether its next entries are new ones that may be read at once: no returned ones go first, and its settler keeps up.
    pub(super) fn offers_new(&self) -> bool {
        !self.has_returned() && !self.is_settler_busy()
    }

    /// Whether entries that were handed back may be waiting on the server.
    pub(super) fn has_returned(&self) -> bool {
        self.has_returned.load(Ordering::Relaxed)
    }

    /// Whether the reclaimer is handing entries back right now.
    pub(super) fn is_returning(&self) -> bool {
        self.gate().is_returning
    }

    /// Locks the estimate of how many entries fit into one reply, which the fetchers share.
    pub(super) fn fetch_sizes(&self) -> MutexGuard<'_, BatchSizer> {
        locked(&self.fetch_sizes)
    }

    /// A fetch has brought these entries, which also proves that the consumer group exists.
    pub(super) fn fetch_succeeded(&self, entries: &[Entry]) {
        self.has_group.store(true, Ordering::Release);
        self.fetch_sizes().record(entries.len(), entries.iter().map(Entry::size).sum());
    }

    /// Requires a check that acknowledging works before the next fetch, since whatever broke this fetch may break that
    /// too. Returns the error to report.
    pub(super) fn fetch_failed(&self, error: CallError) -> Error {
        self.gate().can_acknowledge = false;
        Error::call(format!("fetch from the stream {:?}", self.store.keys.stream), error)
    }

    /// Requires that the consumer group is created before the next fetch. The reclaimer may get to that first.
    pub(super) fn group_missed(&self) {
        self.gate().lacks_group = true;
        self.wake_reclaimer();
    }

    /// An empty queue is left to its watcher, if it has one. Any other is read in its turn.
    pub(super) fn set_empty(&self, is_empty: bool) {
        self.is_empty.store(is_empty, Ordering::Relaxed);
        if is_empty {
            self.watcher.wake();
        }
    }

    /// A claim has told whether it left any returned entries on the server.
    pub(super) fn claim_succeeded(&self, has_more: bool) {
        self.has_returned.store(has_more, Ordering::Relaxed);
    }

    /// Stops assuming that returned entries wait, so that a claim that keeps failing does not hold up new entries.
    pub(super) fn claim_failed(&self) {
        self.has_returned.store(false, Ordering::Relaxed);
    }

    /// Entries are about to be handed back. The fetchers wait for that, and then claim them before any new ones.
    pub(super) fn return_began(&self) {
        self.gate().is_returning = true;
        self.has_returned.store(true, Ordering::Relaxed);
    }

    /// Lets the fetchers go on, if they had to wait for entries to be handed back.
    pub(super) fn return_ended(&self, fetchers: &Fetchers) {
        let was_in_flight = mem::take(&mut self.gate().is_returning);
        if was_in_flight {
            fetchers.wakeup.wake();
        }
    }

    /// Whether [`refused_task_held_back`](Self::refused_task_held_back) was reported since the last call.
    pub(super) fn take_expected_refusals(&self) -> bool {
        self.expects_refusals.swap(false, Ordering::Relaxed)
    }

    pub(super) fn wake_reclaimer(&self) {
        self.wakeups.wake(Topic::EntriesReturned);
    }

    /// Warns that reclaiming waits for `grace`, in which instances that an outage has silenced can send a heartbeat. It
    /// warns once for each outage, which `outage_began` (Unix ms) identifies.
    pub(super) fn log_outage_grace(&self, outage_began: u64, grace: Duration) {
        if self.logged_outage.swap(outage_began, Ordering::Relaxed) != outage_began {
            log::warn!(
                "group {:?}: no instance has served queue {:?} for a while, which may have been an outage of Redis; \
                 the tasks of silent instances wait {grace:?} before they are reclaimed, and so do tasks behind their limits",
                self.store.keys.group,
                self.store.name,
            );
        }
    }

    fn gate(&self) -> MutexGuard<'_, Gate> {
        locked(&self.gate)
    }

    fn log_pause(&self) {
        let store = &self.store;
        let state = if self.is_paused() { "paused" } else { "resumed" };
        log::info!("group {:?}: queue {:?} is {state}", store.keys.group, store.name);
    }
}

/// The calls that make a queue ready to be read.
impl QueueIntake {
    /// Makes the checks that must succeed before entries are taken. Usually none is due.
    ///
    /// At the start and after an error, it checks that acknowledging works: otherwise, as on a server at `maxclients`,
    /// every task would run twice. At the start it also reads whether the queue is paused.
    ///
    /// A fetcher prepares its queues in turn. Their reclaimers do so at the same time, which leaves it little to do.
    pub(super) fn prepare(
        &self,
        shared: &mut BoundedConnection,
        callbacks: &CallbackQueue,
    ) -> Result<(), Error> {
        if self.gate().lacks_group {
            self.create_group(shared, callbacks)?;
        }
        if !self.gate().can_acknowledge {
            let checked = self.store.session(shared).endings().check_acknowledge();
            checked.map_err(|error| self.fetch_failed(error))?;
            self.gate().can_acknowledge = true;
        }
        if !self.gate().has_read_pause {
            self.read_first_pause(shared)?;
        }
        Ok(())
    }

    /// Asks whether the queue is paused, so that an instance that starts during a pause fetches nothing.
    fn read_first_pause(&self, connection: &mut BoundedConnection) -> Result<(), Error> {
        let is_paused = match self.store.session(connection).consumer_group().is_paused() {
            // The Redis user may lack permission for the key, which the heartbeat thread reports.
            Err(error) if !error.may_pass() => false,
            result => result?,
        };

        self.first_pause_read(is_paused);
        Ok(())
    }

    /// Records the answer, unless another thread has already done so: that one's may be newer.
    fn first_pause_read(&self, is_paused: bool) {
        let mut gate = self.gate();
        if !mem::replace(&mut gate.has_read_pause, true) && is_paused {
            self.is_paused.store(true, Ordering::SeqCst);
            drop(gate);
            self.log_pause();
        }
    }

    /// Creates the stream and the consumer group, if they do not exist. If this instance has seen the group before and
    /// now had to create it, the group was lost, which is reported.
    pub(super) fn create_group(
        &self,
        connection: &mut BoundedConnection,
        callbacks: &CallbackQueue,
    ) -> Result<(), Error> {
        // Read first: another thread can see the new group before this one has the reply.
        let had_group = self.has_group.load(Ordering::Acquire);
        let is_created = self.store.session(connection).consumer_group().create();
        // Even after a failure: the group may exist all the same, and only a read tells.
        self.gate().lacks_group = false;
        if !is_created? {
            return Ok(());
        }

        if had_group {
            let stream = &self.store.keys.stream;
            let group = &self.store.keys.group;
            let what = format!(
                "the group {group:?} of the stream {stream:?} was deleted or lost in a restart, and was created again: all entries left in the \
                 stream are delivered again, including those that run or, in a queue that keeps them, are done, and \
                 their attempts are counted from 1; do not delete the group of a queue in use",
            );
            callbacks.report(Error::new(ErrorKind::Lost, what));
        }
        self.has_group.store(true, Ordering::Release);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::RedisStore;
    use crate::runner::settings::Queue;

    /// Nothing here connects.
    fn intake() -> QueueIntake {
        let redis = RedisStore::open("redis://127.0.0.1:1").expect("a good URL");
        let store = QueueStore::new(redis, "g", &Queue::default()).expect("good names");
        QueueIntake::new(Arc::new(store), Wakeups::default(), 1)
    }

    #[test]
    fn a_resume_does_not_open_the_gate_while_the_server_is_full() {
        let intake = intake();
        intake.unsettled_counted(SettlerLoad::Stuck, &Fetchers::default());
        intake.pause_read(true);
        intake.pause_read(false);
        assert!(!intake.keeps_priority());

        intake.unsettled_counted(SettlerLoad::CatchingUp, &Fetchers::default());
        assert!(intake.keeps_priority() && !intake.takes_entries());
    }

    #[test]
    fn a_slow_first_read_of_the_pause_does_not_undo_a_later_one() {
        let first = intake();
        first.first_pause_read(true);
        assert!(first.is_paused());

        for is_paused in [true, false] {
            let overtaken = intake();
            overtaken.pause_read(is_paused);
            overtaken.first_pause_read(!is_paused);
            assert_eq!(overtaken.is_paused(), is_paused);
        }
    }
}
