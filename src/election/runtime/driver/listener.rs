//! The thread that receives release notifications. They only save time: without it, takeovers come at the lease's end.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TryRecvError, unbounded};

use super::messages::{DriverEnded, DriverMessage, MessageSender};
use super::reconnects::Reconnects;
use crate::base::{Instant, locked, log};
use crate::election::model::{Error, Group};
use crate::election::runtime::thread::{ElectorId, Thread, ThreadRole};
use crate::election::store::{Listener, ListenerEvent};
use crate::redis::{CallError, Deadline, Waker};

/// How much later than the next term a notification may arrive. It travels on another connection, and the successor gets
/// a head start.
const LATE_NOTIFICATION: Duration = Duration::from_millis(100);

/// What the driver tells the thread.
enum ListenerCommand {
    /// Always the first command.
    Listen {
        group: Group,
        retry_after: Duration,
    },
    Reconnect,
    End,
}

/// The driver's end of the thread.
pub(super) struct ListenerThread {
    commands: Sender<ListenerCommand>,
    wait: Arc<InterruptibleWait>,
    /// Whether the thread reconnects without backing off.
    is_urgent: Arc<AtomicBool>,
    /// When to replace the connection, unless something arrives on it first. Never if no notification is missing.
    pub(super) reconnect_at: Instant,
}

/// The wait that the thread is in, so that commands can interrupt it.
struct InterruptibleWait {
    deadline: Mutex<Deadline>,
    waker: Waker,
}

impl InterruptibleWait {
    fn new(waker: Waker) -> Self {
        Self { deadline: Mutex::new(Deadline::new(Instant::NEVER, &waker)), waker }
    }

    /// Begins a wait, and returns its deadline. That never passes, unless a later command interrupts the wait.
    fn begin(&self) -> Deadline {
        let deadline = Deadline::new(Instant::NEVER, &self.waker);
        *locked(&self.deadline) = deadline.clone();
        deadline
    }

    /// Ends the thread's wait, so that it reads the command that was just sent. Does nothing if the thread has already
    /// taken the command: its present wait may be the very connect that the command asked for.
    fn interrupt_if_unread(&self, commands: &Sender<ListenerCommand>) {
        // Locked first, so that the thread cannot begin a new wait between the check and the interruption.
        let deadline = locked(&self.deadline);
        if !commands.is_empty() {
            deadline.shorten(Instant::now());
        }
    }
}

impl ListenerThread {
    /// Starts `tr-releases`, which is idle until `listen` is called. Returns the driver's end of it, and the thread for
    /// a stop to join.
    pub(super) fn start(
        elector: ElectorId,
        listener: Box<dyn Listener>,
        driver: MessageSender<DriverMessage>,
    ) -> Result<(Self, Thread), Error> {
        let wait = Arc::new(InterruptibleWait::new(listener.waker()));
        let (commands, receiver) = unbounded();
        let is_urgent = Arc::default();
        let body = ListenerLoop {
            listener,
            wait: Arc::clone(&wait),
            is_urgent: Arc::clone(&is_urgent),
            commands: receiver,
            driver,
        };
        let thread = Thread::spawn(elector, ThreadRole::Engine, "tr-releases", move || {
            // This pattern always matches: `run` returns only when the driver has ended.
            let Err(DriverEnded) = body.run();
        })?;
        Ok((Self { commands, wait, is_urgent, reconnect_at: Instant::NEVER }, thread))
    }

    /// Listens for the releases in a group. If that is not permitted, the thread tries again after `retry_after`.
    pub(super) fn listen(&self, group: &Group, retry_after: Duration) {
        self.send(ListenerCommand::Listen { group: group.clone(), retry_after });
    }

    /// Says whether to reconnect without backing off. A leader needs that in an outage: the new subscription tells it
    /// that the store is back, perhaps without its lease.
    pub(super) fn set_urgent(&self, is_urgent: bool) {
        self.is_urgent.store(is_urgent, Ordering::Relaxed);
    }

    /// Plans a reconnect, because a notification is missing and the connection may be half open.
    pub(super) fn missed_notification(&mut self, now: Instant) {
        self.reconnect_at = self.reconnect_at.min(now + LATE_NOTIFICATION);
    }

    /// Cancels a planned reconnect, because the connection has proved to be alive, or is being replaced anyway.
    pub(super) fn cancel_reconnect(&mut self) {
        self.reconnect_at = Instant::NEVER;
    }

    pub(super) fn reconnect_if_due(&mut self, now: Instant) {
        if now >= self.reconnect_at {
            self.reconnect_at = Instant::NEVER;
            self.send(ListenerCommand::Reconnect);
        }
    }

    /// Sends the thread a command, and wakes it.
    fn send(&self, command: ListenerCommand) {
        // This fails only after a panic of the thread, which is logged.
        self.commands.send(command).ok();
        self.wait.interrupt_if_unread(&self.commands);
    }
}

impl Drop for ListenerThread {
    /// Ends the thread, whatever it waits for.
    fn drop(&mut self) {
        self.send(ListenerCommand::End);
    }
}

/// What the thread owns.
struct ListenerLoop {
    listener: Box<dyn Listener>,
    wait: Arc<InterruptibleWait>,
    is_urgent: Arc<AtomicBool>,
    commands: Receiver<ListenerCommand>,
    driver: MessageSender<DriverMessage>,
}

impl ListenerLoop {
    /// Waits for the command that names the group, and then passes notifications and errors to the driver. After an
    /// error, the thread pauses. Unless the error is permanent, the backoff follows the length of the outage.
    fn run(mut self) -> Result<Infallible, DriverEnded> {
        let Ok(ListenerCommand::Listen { group, retry_after }) = self.commands.recv() else {
            return Err(DriverEnded);
        };
        let mut backoff = Reconnects::at_start(Instant::now());

        loop {
            let deadline = self.begin_wait()?;
            // `next` connects first if there is no connection, as at the start and after every error.
            match self.listener.next(&group, &deadline) {
                // A command has interrupted the wait. `begin_wait` will apply it.
                Ok(ListenerEvent::Nothing) => {}
                Ok(event) => {
                    backoff.connection_works(Instant::now());
                    self.driver.send(DriverMessage::Listener(Ok(event)))?;
                }
                Err(error) => {
                    log::debug!("release notifications: {error}");
                    backoff.connection_failed(Instant::now());
                    let pause = self.pause_after(&error, backoff, retry_after);
                    self.driver.send(DriverMessage::Listener(Err(error)))?;
                    self.sleep(pause)?;
                }
            }
        }
    }

    /// Applies all unread commands, and returns a deadline that passes when the next one arrives.
    fn begin_wait(&mut self) -> Result<Deadline, DriverEnded> {
        loop {
            // The wait begins before the channel is checked, so that no command can slip in between.
            let deadline = self.wait.begin();
            match self.commands.try_recv() {
                Ok(command) => self.apply(&command)?,
                Err(TryRecvError::Empty) => return Ok(deadline),
                Err(TryRecvError::Disconnected) => return Err(DriverEnded),
            }
        }
    }

    /// Carries out a command. `Err` means that the thread must end.
    fn apply(&mut self, command: &ListenerCommand) -> Result<(), DriverEnded> {
        match command {
            // The thread listens to one group for its whole life, and `run` has taken that from the first command.
            ListenerCommand::Listen { .. } => {}
            ListenerCommand::Reconnect => self.listener.reset(),
            ListenerCommand::End => return Err(DriverEnded),
        }
        Ok(())
    }

    /// How long to wait after this error before connecting again. A permanent error, such as a missing permission, lasts
    /// until a person acts, so it gets the long pause `retry_after`. So does a refused login. The other pauses have a
    /// random jitter.
    fn pause_after(&self, error: &CallError, backoff: Reconnects, retry_after: Duration) -> Duration {
        if error.needs_long_pause() {
            retry_after
        } else if self.is_urgent.load(Ordering::Relaxed) {
            // This instance leads, and must find out at once if the store returns without its lease.
            Reconnects::shortest_pause(rand::random())
        } else {
            backoff.pause(Instant::now(), rand::random())
        }
    }

    /// Sleeps, and applies the commands that arrive meanwhile.
    fn sleep(&mut self, pause: Duration) -> Result<(), DriverEnded> {
        let until = Instant::now() + pause;
        loop {
            match self.commands.recv_timeout(until.time_left()) {
                Ok(command) => self.apply(&command)?,
                Err(RecvTimeoutError::Timeout) => return Ok(()),
                Err(RecvTimeoutError::Disconnected) => return Err(DriverEnded),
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
            let error = CallError::not_sent("the listening thread has panicked");
            self.driver.send(DriverMessage::Listener(Err(error))).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use servers::CAP;

    use super::*;
    use crate::election::runtime::driver::messages;

    struct PanickingListener;

    impl Listener for PanickingListener {
        fn next(&mut self, _: &Group, _: &Deadline) -> Result<ListenerEvent, CallError> {
            panic!("as planned")
        }

        fn reset(&mut self) {}

        fn waker(&self) -> Waker {
            Waker::new().expect("a waker")
        }
    }

    #[test]
    fn the_driver_learns_that_a_panic_has_ended_the_notifications() {
        let (sender, messages) = messages::channel(1);
        let started = ListenerThread::start(ElectorId::new(), Box::new(PanickingListener), sender);
        let (listener, _thread) = started.expect("a thread");
        listener.listen(&Group::new("group").expect("a valid name"), CAP);
        assert!(matches!(messages.recv_timeout(CAP), Ok(DriverMessage::Listener(Err(_)))));
    }

    #[test]
    fn a_command_that_the_thread_has_already_taken_does_not_interrupt_it() {
        let wait = InterruptibleWait::new(Waker::new().expect("a waker"));
        let (commands, receiver) = unbounded();
        commands.send(ListenerCommand::Reconnect).expect("it is sent");
        receiver.recv().expect("it is taken");
        let connecting = wait.begin();
        wait.interrupt_if_unread(&commands);
        assert!(connecting.remaining().is_some());
        commands.send(ListenerCommand::End).expect("it is sent");
        wait.interrupt_if_unread(&commands);
        assert!(connecting.remaining().is_none());
    }
}
