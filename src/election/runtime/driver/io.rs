//! The thread that executes operations on the store, one batch at a time.

use crossbeam_channel::{Receiver, Sender, bounded};

use super::messages::{DriverMessage, MessageSender};
use super::send_queue::QueuedOperation;
use crate::base::Instant;
use crate::election::model::{Error, LeaseOperation};
use crate::election::runtime::commands::ElectionId;
use crate::election::runtime::thread::{ElectorId, Thread, ThreadRole};
use crate::election::store::Session;
use crate::redis::{Deadline, Waker};

/// The driver's end of the thread. Dropping it ends the thread after the batch in flight.
pub(super) struct IoThread {
    batches: Sender<(Vec<LeaseOperation>, Deadline)>,
    /// Interrupts the session's wait when a deadline is shortened.
    waker: Waker,
    in_flight: Option<BatchInFlight>,
}

struct BatchInFlight {
    operations: Vec<QueuedOperation>,
    /// Shared with the thread, which wakes when it is shortened.
    deadline: Deadline,
}

impl IoThread {
    /// Starts `tr-io`. Returns the driver's end of it, and the thread for a stop to join.
    pub(super) fn start(
        elector: ElectorId,
        mut session: Box<dyn Session>,
        driver: MessageSender<DriverMessage>,
    ) -> Result<(Self, Thread), Error> {
        let (sender, receiver) = bounded(1);
        let waker = session.waker();
        let thread = Thread::spawn(elector, ThreadRole::Engine, "tr-io", move || {
            execute_batches(&mut *session, receiver, &driver);
        })?;
        Ok((Self { batches: sender, waker, in_flight: None }, thread))
    }

    pub(super) fn is_busy(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Hands a batch to the thread, which must not be busy. The results arrive as [`DriverMessage::Answers`].
    pub(super) fn begin_batch(&mut self, operations: Vec<QueuedOperation>) {
        let deadline = Deadline::new(latest_deadline(&operations), &self.waker);
        let batch = operations.iter().map(|queued| queued.operation.clone()).collect();
        // This fails only if the thread has panicked, which it reports itself.
        self.batches.try_send((batch, deadline.clone())).ok();
        self.in_flight = Some(BatchInFlight { operations, deadline });
    }

    /// Marks the thread as free, and returns the operations of the batch that it has answered.
    pub(super) fn finish_batch(&mut self) -> Vec<QueuedOperation> {
        self.in_flight.take().map(|batch| batch.operations).unwrap_or_default()
    }

    /// Brings an operation's deadline forward to `until`, if it is in flight, so that a release need not wait long behind
    /// it. The batch ends sooner only if none of its other operations needs the time.
    pub(super) fn shorten(&mut self, election: ElectionId, op: u64, until: Instant) {
        let Some(batch) = &mut self.in_flight else { return };
        if let Some(queued) = batch.operations.iter_mut().find(|queued| queued.has_id(election, op)) {
            queued.until = queued.until.min(until);
            batch.deadline.shorten(latest_deadline(&batch.operations));
        }
    }
}

/// A batch may run until all of its operations have timed out.
fn latest_deadline(operations: &[QueuedOperation]) -> Instant {
    operations.iter().map(|queued| queued.until).max().unwrap_or(Instant::NEVER)
}

/// The thread's body. It returns when the driver has ended.
fn execute_batches(
    session: &mut dyn Session,
    batches: Receiver<(Vec<LeaseOperation>, Deadline)>,
    driver: &MessageSender<DriverMessage>,
) {
    let _panic_reporter = PanicReporter { driver };
    for (operations, deadline) in batches {
        let results = session.execute(&operations, &deadline);
        // If the driver has ended, so have the batches.
        driver.send(DriverMessage::Answers(results)).ok();
    }
}

/// Tells the driver if the I/O thread panics.
struct PanicReporter<'a> {
    driver: &'a MessageSender<DriverMessage>,
}

impl Drop for PanicReporter<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.driver.send(DriverMessage::IoCrashed).ok();
        }
    }
}
