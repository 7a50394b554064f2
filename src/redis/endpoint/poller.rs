//! A thread that repeats one short operation until it is dropped.

use std::io;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::base::{Instant, defer_on_this_thread, log};
use crate::redis::deadline::{Deadline, Waker};

/// A thread that polls. Dropping this interrupts the thread and joins it.
#[derive(Debug)]
pub(in crate::redis) struct Poller {
    /// Ends every wait of the thread when it is shortened.
    end: Deadline,
    /// `None` once it is joined.
    thread: Option<JoinHandle<()>>,
}

impl Poller {
    /// Calls `poll` after `pause`, and again after each pause that it returns.
    pub(in crate::redis) fn start(
        name: &str,
        mut pause: Duration,
        mut poll: impl FnMut(&Deadline) -> Duration + Send + 'static,
    ) -> io::Result<Self> {
        let end = Deadline::new(Instant::NEVER, &Waker::new()?);
        let deadline = end.clone();
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            let _defers = defer_on_this_thread();
            while deadline.pause(pause).is_ok() {
                pause = poll(&deadline);
            }
        })?;
        Ok(Self { end, thread: Some(thread) })
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        self.end.shorten(Instant::now());
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            log::error!("a thread that polls a Sentinel has panicked");
        }
    }
}
