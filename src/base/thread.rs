//! Named threads, and a thread whose end others can wait for with a time limit.

use std::io;
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, bounded};

use super::fork::PerProcess;

/// Prepares a thread. Linux shows 15 bytes of the name.
pub(crate) fn named_thread(name: &str) -> thread::Builder {
    thread::Builder::new().name(name.to_owned())
}

#[derive(Debug)]
pub(crate) struct JoinableThread {
    /// `None` in a forked child, where the system may have given the same handle to another thread.
    handle: PerProcess<Option<JoinHandle<()>>>,
    ended: Receiver<()>,
}

impl JoinableThread {
    pub(crate) fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        let (end, ended) = bounded(0);
        let handle = named_thread(name).spawn(move || {
            let _end = end;
            body();
        })?;
        Ok(Self { handle: PerProcess::new(Some(handle)), ended })
    }

    /// A channel that disconnects when the thread's body has returned or panicked. Nothing is ever sent on it.
    pub(crate) fn ended(&self) -> &Receiver<()> {
        &self.ended
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ended.try_recv().is_err_and(|error| error.is_disconnected())
    }

    #[cfg(feature = "runner")]
    pub(crate) fn is_current(&self) -> bool {
        self.handle.get().as_ref().is_some_and(|handle| handle.thread().id() == thread::current().id())
    }

    /// Waits for the thread, which takes no time once it [has ended](Self::has_ended).
    pub(crate) fn join(mut self) {
        if let Some(handle) = self.handle.get_mut_or(|_| None).take() {
            // A panic was reported when it happened.
            handle.join().ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use servers::CAP;

    #[test]
    fn the_end_of_a_thread_shows_also_if_it_panics() {
        for panics in [false, true] {
            let (go, gone) = bounded::<()>(0);
            let body = move || {
                gone.recv().expect_err("nothing is sent");
                assert!(!panics, "as planned");
            };
            let thread = JoinableThread::spawn("tr-test", body).expect("a thread");
            assert!(!thread.has_ended());
            drop(go);
            assert!(thread.ended().recv_timeout(CAP).is_err_and(|error| error.is_disconnected()));
            assert!(thread.has_ended());
            thread.join();
        }
    }
}
