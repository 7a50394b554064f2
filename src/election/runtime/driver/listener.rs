//! The thread that receives release notifications. They only save time: without it, takeovers come at the lease's end.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TryRecvError, unbounded};

use super::reconnects::Reconnects;
use crate::base::{Instant, locked, log};
use crate::election::model::{Error, Group};
use crate::election::runtime::thread::{ElectorId, Thread, ThreadRole};
use crate::election::store::{Listener, ListenerEvent};
use crate::redis::{CallError, Deadline, ErrorClass, Waker};

/// How much later than the next term a notification may arrive. It travels on another connection, and the successor gets
/// a head start.
const LATE_NOTIFICATION: Duration = Duration::from_millis(100);

/// A connection that breaks sooner has not ended an outage.
const LASTING_CONNECTION: Duration = Duration::from_secs(1);

enum Change {
    /// Comes first.
    Listen(Group, Duration),
    Reconnect,
    End,
}

/// The driver's end of the thread.
pub(super) struct ListenerThread {
    changes: Sender<Change>,
    wait: Arc<Wait>,
    is_urgent: Arc<AtomicBool>,
    /// When to replace the connection, unless something arrives on it first. Never if no notification is missing.
    pub(super) reconnect_at: Instant,
}

/// The wait that the thread is in, so that changes can interrupt it.
struct Wait {
    deadline: Mutex<Deadline>,
    waker: Waker,
}

impl Wait {
    fn new(waker: Waker) -> Self {
        Self { deadline: Mutex::new(Deadline::new(Instant::NEVER, &waker)), waker }
    }

    /// Begins a wait without end. Changes that are sent from now on interrupt it.
    fn begin(&self) -> Deadline {
        let deadline = Deadline::new(Instant::NEVER, &self.waker);
        *locked(&self.deadline) = deadline.clone();
        deadline
    }

    /// Ends the wait, unless the thread has taken all changes: it may already be connecting because of the last one.
    fn interrupt_for(&self, changes: &Sender<Change>) {
        let deadline = locked(&self.deadline);
        if !changes.is_empty() {
            deadline.shorten(Instant::now());
        }
    }
}

impl ListenerThread {
    pub(super) fn start(
        elector: ElectorId,
        listener: Box<dyn Listener>,
        report: impl Fn(Result<ListenerEvent, CallError>) -> bool + Send + 'static,
    ) -> Result<(Self, Thread), Error> {
        let wait = Arc::new(Wait::new(listener.waker()));
        let (changes, of_thread) = unbounded();
        let is_urgent = Arc::default();
        let body = ListenerLoop {
            listener,
            wait: Arc::clone(&wait),
            is_urgent: Arc::clone(&is_urgent),
            changes: of_thread,
            report: Box::new(report),
        };
        let thread = Thread::spawn(elector, ThreadRole::Engine, "tr-releases", move || body.run())?;
        Ok((Self { changes, wait, is_urgent, reconnect_at: Instant::NEVER }, thread))
    }

    /// Listens for the releases in a group. Without the right to, it tries again after `retry_after`.
    pub(super) fn listen(&self, group: &Group, retry_after: Duration) {
        self.change(Change::Listen(group.clone(), retry_after));
    }

    /// Says whether to reconnect without backing off.
    pub(super) fn set_urgent(&self, is_urgent: bool) {
        self.is_urgent.store(is_urgent, Ordering::Relaxed);
    }

    /// Notes that a notification is missing, so the connection may be half open.
    pub(super) fn missed_notification(&mut self, now: Instant) {
        self.reconnect_at = self.reconnect_at.min(now + LATE_NOTIFICATION);
    }

    /// For when the thread has received something, or has lost its connection by itself.
    pub(super) fn cancel_reconnect(&mut self) {
        self.reconnect_at = Instant::NEVER;
    }

    pub(super) fn reconnect_if_due(&mut self, now: Instant) {
        if now >= self.reconnect_at {
            self.reconnect_at = Instant::NEVER;
            self.change(Change::Reconnect);
        }
    }

    fn change(&self, change: Change) {
        // This fails only after a panic of the thread, which is logged.
        self.changes.send(change).ok();
        self.wait.interrupt_for(&self.changes);
    }
}

impl Drop for ListenerThread {
    /// Ends the thread, whatever it waits for.
    fn drop(&mut self) {
        self.change(Change::End);
    }
}

/// Passes on what was received, or why nothing is received any more. Returns false if the driver has ended.
type ReportFunction = dyn Fn(Result<ListenerEvent, CallError>) -> bool + Send;

/// What the thread owns.
struct ListenerLoop {
    listener: Box<dyn Listener>,
    wait: Arc<Wait>,
    is_urgent: Arc<AtomicBool>,
    changes: Receiver<Change>,
    report: Box<ReportFunction>,
}

impl ListenerLoop {
    fn run(mut self) {
        let Ok(Change::Listen(group, retry_after)) = self.changes.recv() else { return };
        let mut reconnects = Reconnects::at_start(Instant::now());
        let mut listening_since = None;
        loop {
            // In this order: a change that comes after the look into the channel ends the wait.
            let deadline = self.wait.begin();
            match self.changes.try_recv() {
                Err(TryRecvError::Empty) => {}
                // It may have ended this wait.
                Ok(change) if self.apply(&change) => continue,
                Ok(_) | Err(TryRecvError::Disconnected) => return,
            }
            let event = match self.listener.next(&group, &deadline) {
                Ok(ListenerEvent::Nothing) => continue,
                Ok(event) => event,
                Err(error) => {
                    log::debug!("release notifications: {error}");
                    let now = Instant::now();
                    if listening_since.take().is_some_and(|since| now >= since + LASTING_CONNECTION) {
                        reconnects = Reconnects::after_loss(now);
                    }
                    let pause = match error.class() {
                        ErrorClass::Permanent => retry_after,
                        _ if self.is_urgent.load(Ordering::Relaxed) => {
                            Reconnects::shortest_pause(rand::random())
                        }
                        _ => reconnects.pause(now, rand::random()),
                    };
                    if !(self.report)(Err(error)) || !self.pause(pause) {
                        return;
                    }
                    continue;
                }
            };
            if matches!(event, ListenerEvent::Listening) {
                listening_since.get_or_insert_with(Instant::now);
            }
            if !(self.report)(Ok(event)) {
                return;
            }
        }
    }

    /// Returns false if the thread must end.
    fn apply(&mut self, change: &Change) -> bool {
        if matches!(change, Change::Reconnect) {
            self.listener.reset();
        }
        !matches!(change, Change::End)
    }

    /// Waits before the next connection; false if the thread must end.
    fn pause(&mut self, pause: Duration) -> bool {
        let until = Instant::now() + pause;
        loop {
            match self.changes.recv_timeout(until.time_left()) {
                Ok(change) if self.apply(&change) => {}
                Err(RecvTimeoutError::Timeout) => return true,
                Ok(_) | Err(RecvTimeoutError::Disconnected) => return false,
            }
        }
    }
}

impl Drop for ListenerLoop {
    /// Reports a panic of the thread, so that nobody waits for notifications that never come.
    fn drop(&mut self) {
        if std::thread::panicking() {
            log::error!(
                "the thread that receives release notifications has panicked; takeovers come at the lease's end only"
            );
            (self.report)(Err(CallError::not_sent("the listening thread has panicked")));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_the_thread_has_already_taken_does_not_interrupt_it() {
        let (wait, (changes, of_thread)) = (Wait::new(Waker::new().expect("a waker")), unbounded());
        changes.send(Change::Reconnect).expect("it is sent");
        of_thread.recv().expect("it is taken");
        let connecting = wait.begin();
        wait.interrupt_for(&changes);
        assert!(connecting.remaining().is_some());
        changes.send(Change::End).expect("it is sent");
        wait.interrupt_for(&changes);
        assert!(connecting.remaining().is_none());
    }
}
