//! The messages that wake the driver, and the bounded channel that carries them.
//!
//! A caller learns that the driver has ended when its message is dropped, and with it the channel for the answer. An
//! ordinary channel keeps unread messages while any sender exists, so this one drops them itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::election::Election;
use crate::election::model::{Answer, Group};
use crate::election::runtime::commands::{Command, ElectionId};
use crate::election::store::ListenerEvent;
use crate::redis::CallError;

/// What wakes the driver's thread.
pub(super) enum DriverMessage {
    Add(Box<Election>),
    Command(ElectionId, Command),
    /// Stop all elections, and end with the last one.
    Stop,
    /// Answer, to show that all earlier messages have been handled.
    Ping(Sender<()>),
    /// Listen on this group's channel. Without the permission, try again after `retry_after`.
    Watch {
        group: Group,
        retry_after: Duration,
        watcher: Box<Watcher>,
    },
    /// The results of the batch that the I/O thread executed.
    Answers(Vec<Result<Answer, CallError>>),
    /// The I/O thread has panicked.
    IoCrashed,
    /// What the listener received, or why release notifications are not received any more.
    Listener(Result<ListenerEvent, CallError>),
}

/// Called with `Ok` when a notification has arrived or may have been missed, and with `Err` when the subscription is
/// refused. It runs on the driver's thread, so it must not wait.
pub(super) type Watcher = dyn Fn(Result<(), CallError>) + Send;

pub(super) struct MessageSender<T> {
    sender: Sender<T>,
    /// Only for dropping the messages that arrive after the driver has ended.
    unread: Receiver<T>,
    is_closed: Arc<AtomicBool>,
}

/// The driver's end. Dropping it closes the channel.
pub(super) struct MessageReceiver<T> {
    receiver: Receiver<T>,
    is_closed: Arc<AtomicBool>,
}

/// The driver has ended, and reads no more messages.
#[derive(Debug)]
pub(super) struct DriverEnded;

/// A channel with room for `capacity` messages.
pub(super) fn channel<T>(capacity: usize) -> (MessageSender<T>, MessageReceiver<T>) {
    let (sender, receiver) = bounded(capacity);
    let is_closed = Arc::new(AtomicBool::new(false));
    let sender = MessageSender { sender, unread: receiver.clone(), is_closed: Arc::clone(&is_closed) };
    (sender, MessageReceiver { receiver, is_closed })
}

impl<T> MessageSender<T> {
    /// Sends a message. Blocks until there is room, or the driver has ended.
    pub(super) fn send(&self, message: T) -> Result<(), DriverEnded> {
        // This cannot fail, because `unread` keeps the channel connected.
        self.sender.send(message).ok();
        self.drain_if_closed()
    }

    /// Sends a message, or drops it if the channel stays full for `limit`. That is still `Ok`: a caller that expects an
    /// answer notices the drop, because the channel for the answer disconnects.
    pub(super) fn send_timeout(&self, message: T, limit: Duration) -> Result<(), DriverEnded> {
        self.sender.send_timeout(message, limit).ok();
        self.drain_if_closed()
    }

    /// Drops all unread messages if the driver has ended. If it ends after this check, it drops them itself.
    fn drain_if_closed(&self) -> Result<(), DriverEnded> {
        if !self.is_closed.load(Ordering::SeqCst) {
            return Ok(());
        }
        self.unread.try_iter().for_each(drop);
        Err(DriverEnded)
    }
}

impl<T> Clone for MessageSender<T> {
    fn clone(&self) -> Self {
        Self {
            sender: self.sender.clone(),
            unread: self.unread.clone(),
            is_closed: Arc::clone(&self.is_closed),
        }
    }
}

impl<T> MessageReceiver<T> {
    pub(super) fn recv_timeout(&self, limit: Duration) -> Result<T, RecvTimeoutError> {
        self.receiver.recv_timeout(limit)
    }
}

impl<T> Drop for MessageReceiver<T> {
    /// Closes the channel, and drops all unread messages.
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.receiver.try_iter().for_each(drop);
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use servers::{CAP, rounds};

    #[test]
    fn nothing_stays_in_a_channel_that_is_closed_while_many_send() {
        for round in 0..rounds(64, 16) {
            // With little room some of them wait for it.
            let (sender, messages) = channel(1 + round % 8);
            let message = Arc::new(());
            thread::scope(|scope| {
                for _ in 0..4 {
                    let (sender, message) = (sender.clone(), Arc::clone(&message));
                    scope.spawn(move || while sender.send(Arc::clone(&message)).is_ok() {});
                }
                for _ in 0..round {
                    messages.recv_timeout(CAP).expect("they send");
                }
                drop(messages);
            });
            sender.send_timeout(Arc::clone(&message), Duration::ZERO).expect_err("it is closed");
            assert_eq!(Arc::strong_count(&message), 1, "round {round}: a message was kept");
        }
    }
}
