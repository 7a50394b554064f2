//! A thread that repeats one short operation until it is dropped.

use std::io;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};

use crate::base::{Instant, defer_on_this_thread, log};
use crate::redis::connect::lookup::Lookups;
use crate::redis::deadline::{Deadline, Waker};

/// A thread that polls. Dropping this interrupts the thread and joins it.
#[derive(Debug)]
pub(in crate::redis) struct Poller {
    /// The look-ups that its polls have started.
    pub(super) lookups: Lookups,
    /// Ends every wait of the thread when it is shortened.
    end: Deadline,
    /// Ends a pause.
    wake: Sender<()>,
    /// `None` once it is joined.
    thread: Option<JoinHandle<()>>,
}

impl Poller {
    /// Calls `poll` after `pause`, and again after each pause that it returns.
    pub(in crate::redis) fn start(
        name: &str,
        lookups: Lookups,
        mut pause: Duration,
        mut poll: impl FnMut(&Deadline) -> Duration + Send + 'static,
    ) -> io::Result<Self> {
        let end = Deadline::new(Instant::NEVER, &Waker::new()?);
        let deadline = end.clone();
        let (wake, woken) = bounded(1);
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            let _defers = defer_on_this_thread();
            loop {
                // A timeout and a message both end the pause.
                woken.recv_timeout(pause).ok();
                if deadline.is_operation_over() {
                    break;
                }
                pause = poll(&deadline);
            }
        })?;
        Ok(Self { lookups, end, wake, thread: Some(thread) })
    }

    /// Ends the present pause, or skips the next one.
    pub(in crate::redis) fn poll_now(&self) {
        // A full channel means that somebody else has asked already.
        self.wake.try_send(()).ok();
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        self.end.shorten(Instant::now());
        self.poll_now();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            log::error!("a thread that polls a Sentinel has panicked");
        }
    }
}
