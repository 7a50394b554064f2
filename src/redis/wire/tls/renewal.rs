//! Reads files again for a new connection. Neither a bad file nor a file system that hangs fails that connection.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::base::{Instant, defer_on_this_thread, locked, log};
use crate::redis::connect::lookup::{Lookup, Lookups};
use crate::redis::deadline::Deadline;

/// A connection waits for a read for at most a quarter of its time.
const PARTS: usize = 4;

/// Nobody waits for a read that began this long ago, so one that hangs delays only the first connections.
const READ_LIMIT: Duration = Duration::from_millis(500);

/// A read that takes this long is logged.
const HANGS_AFTER: Duration = Duration::from_secs(5);

/// What was last read without a problem.
pub(super) struct LastGood<T> {
    value: Mutex<T>,
    /// Why the last read was not used. It has been logged.
    problem: Mutex<Option<String>>,
}

/// Runs one read at a time, on a thread.
pub(super) struct Reader {
    lookup: Lookup<()>,
    began: Mutex<Instant>,
    has_warned: AtomicBool,
}

impl<T: Clone> LastGood<T> {
    pub(super) fn new(value: T) -> Self {
        Self { value: Mutex::new(value), problem: Mutex::new(None) }
    }

    pub(super) fn get(&self) -> T {
        locked(&self.value).clone()
    }

    /// Takes the result of a read, which is `None` if nothing has changed. `what` names the value in the log.
    pub(super) fn update(&self, what: &str, renewed: Result<Option<T>, String>) {
        let last_problem = std::mem::replace(&mut *locked(&self.problem), renewed.as_ref().err().cloned());
        match renewed {
            Ok(None) => {}
            Ok(Some(value)) => {
                *locked(&self.value) = value;
                log::info!("reloaded {what}");
            }
            Err(problem) if last_problem.as_ref() == Some(&problem) => {}
            Err(problem) => {
                log::warn!("could not reload {what}, so the last good version stays in use: {problem}");
            }
        }
    }
}

impl Default for Reader {
    fn default() -> Self {
        // These reads are routine, so one that still runs does not fail a stop.
        let lookup = Lookup::new(&Lookups::default());
        Self { lookup, began: Mutex::new(Instant::now()), has_warned: AtomicBool::new(false) }
    }
}

impl Reader {
    /// Starts `read` unless one is running, and waits briefly. A read that ends later serves the next connection.
    pub(super) fn run(&self, read: impl FnOnce() + Send + 'static, deadline: &Deadline) {
        if !self.lookup.is_running() {
            self.lookup.forget_late_result();
            *locked(&self.began) = Instant::now();
            self.has_warned.store(false, Ordering::Relaxed);
        }
        let age = Instant::now().saturating_duration_since(*locked(&self.began));
        if age >= HANGS_AFTER && !self.has_warned.swap(true, Ordering::Relaxed) {
            log::warn!(
                "reloading the TLS files has taken over {HANGS_AFTER:?}, so their last good version stays in use; check their file system"
            );
        }

        let read = move || {
            let _defers = defer_on_this_thread();
            read();
            Ok(())
        };
        let deadline = deadline.share(PARTS).at_most(READ_LIMIT.saturating_sub(age));
        if let Err(error) = self.lookup.run("tr-tls-files", "reading the TLS files again", read, &deadline) {
            log::debug!("{error}; using their last good version");
        }
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::unbounded;

    use super::*;
    use crate::redis::Waker;

    const CAP: Duration = Duration::from_secs(60);

    #[test]
    fn a_read_that_hangs_leaves_the_call_its_time_and_is_not_started_twice() {
        let reader = Reader::default();
        let deadline = Deadline::new(Instant::now() + CAP, &Waker::default());
        let (release, released) = unbounded::<()>();
        let (started, starts) = unbounded();
        let run = |number: u32| {
            let started = started.clone();
            let released = released.clone();
            let read = move || {
                started.send(number).expect("the test listens");
                released.recv_timeout(CAP).ok();
            };
            reader.run(read, &deadline);
        };

        run(1);
        run(2);
        assert!(deadline.remaining().is_some());
        assert_eq!(starts.recv_timeout(CAP), Ok(1));

        drop(release);
        while reader.lookup.is_running() {
            deadline.pause(Duration::from_millis(1)).expect("the read ends");
        }
        run(3);
        assert_eq!(starts.recv_timeout(CAP), Ok(3), "a late read does not stand in for a new one");
    }
}
