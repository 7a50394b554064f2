//! Writes a permanent error to standard error if no logger, callback or reader gets it. Otherwise a wrong password would
//! leave a program without a leader, and without a word.

use std::error::Error;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;
use std::{iter, thread};

use ::log::Level;

use super::MESSAGES;
use crate::base::abridge::{MAX_MESSAGE_CHARS, abridged};
use crate::base::{Instant, PerProcess, escape_controls, locked, must_defer};

/// How long a program has to take its channel, since the first error can come before `start()` has returned.
const TIME_TO_LISTEN: Duration = Duration::from_millis(100);
/// How many lines a process writes. Causes whose text differs each time must not flood its output.
const MOST_LINES: usize = 10;

/// The causes that this process has written.
static WRITTEN: LazyLock<PerProcess<Mutex<Vec<String>>>> = LazyLock::new(PerProcess::default);

/// Knows whether the program listens for one instance's errors. Clones share that.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnheardErrors {
    has_listener: Arc<AtomicBool>,
}

impl UnheardErrors {
    /// Notes that the program has a callback or a reader for errors.
    pub(crate) fn note_listener(&self) {
        self.has_listener.store(true, Ordering::Relaxed);
    }

    /// Writes the error on the log's thread, unless somebody hears of it or its cause was written before. `target` is the
    /// one under which it is logged as a warning.
    pub(crate) fn write(&self, target: &'static str, error: &(dyn Error + 'static)) {
        if self.has_listener.load(Ordering::Relaxed) {
            return;
        }
        let message = error.to_string();
        // One wrong password fails several operations, each with a message of its own.
        let cause =
            iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string();
        let has_listener = Arc::clone(&self.has_listener);
        let decide_at = Instant::now() + TIME_TO_LISTEN;

        MESSAGES.push(message.len() + cause.len(), move || {
            // Without a thread for the log, this runs on the caller's. A permanent error comes again.
            if must_defer() {
                return;
            }
            let mut written = locked(WRITTEN.get());
            if written.contains(&cause)
                || written.len() >= MOST_LINES
                || ::log::log_enabled!(target: target, Level::Warn)
            {
                return;
            }
            thread::sleep(decide_at.time_left());
            if !has_listener.load(Ordering::Relaxed) {
                written.push(cause);
                let line =
                    format!("taskrunner: {}\n", escape_controls(&abridged(&message, MAX_MESSAGE_CHARS)));
                // Standard error may be closed, and there is nobody else to tell.
                io::stderr().write_all(line.as_bytes()).ok();
            }
        });
    }
}
