//! Ends a blocking call with its term.

use std::io;
use std::time::Duration;

use crossbeam_channel::Receiver;

use super::Leadership;
use crate::base::{CallOwner, interruptible, log};
use crate::election::model::{Error, Group};

impl Leadership {
    /// Makes a blocking call, such as `accept`, a read or a query, and wakes it with `interrupt` when the term ends.
    ///
    /// `call` runs on this thread. When the term ends, another thread calls `interrupt`, and repeats that until `call`
    /// returns. The pauses in between grow from 2 ms to 100 ms. `interrupt` never runs after this method has returned.
    ///
    /// The inner result is that of `call`. **A success is always returned**, even after the term, since it may hold a
    /// message that was just taken. But after a `shutdown`, `read_line` and `read_to_end` succeed with partial data.
    ///
    /// - Waiting here is no sign of life to a [`heartbeat`](crate::election::Builder::heartbeat).
    /// - This method waits for a running `interrupt`, so give its I/O a timeout. One that takes over a second is logged
    ///   once it or `call` has returned. If neither does, the job is reported as an overrun.
    /// - If `interrupt` panics, that is logged, and it is repeated at least once a second. A panic of `call` reaches the caller.
    /// - Each use starts a thread. If you make thousands of calls a second, wrap their whole loop. Uses can be nested.
    ///
    /// [Jobs that block](crate::guide::blocking) has complete programs.
    ///
    /// # Errors
    ///
    /// - [`NotLeading`](crate::election::ErrorKind::NotLeading) if the term has already ended, so that `call` does not run,
    ///   or if `call` fails after the term's end. A job can pass that on with `?`, and does not count as failed.
    /// - [`System`](crate::election::ErrorKind::System) if the system refuses the thread. `call` does not run then.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::io::Read;
    /// use std::net::{Shutdown, TcpListener, TcpStream};
    /// use taskrunner::election::{ErrorKind, Leadership};
    ///
    /// let silent_peer = TcpListener::bind("127.0.0.1:0")?;
    /// let stream = TcpStream::connect(silent_peer.local_addr()?)?;
    /// let leadership = Leadership::for_test(1);
    /// let read = || {
    ///     leadership.step_down(); // Stands for a handover during the read.
    ///     (&stream).read_exact(&mut [0; 4])
    /// };
    /// let outcome = leadership.interruptible(read, || _ = stream.shutdown(Shutdown::Both));
    /// assert_eq!(outcome.unwrap_err().kind(), ErrorKind::NotLeading);
    /// # Ok::<(), std::io::Error>(())
    /// ```
    pub fn interruptible<T, E>(
        &self,
        call: impl FnOnce() -> Result<T, E>,
        interrupt: impl FnMut() + Send,
    ) -> Result<Result<T, E>, Error> {
        interruptible(self, call, interrupt)
    }
}

impl CallOwner for Leadership {
    type Error = Error;

    fn check_running(&self) -> Result<(), Error> {
        self.check()
    }

    fn end_signal(&self) -> &Receiver<()> {
        self.lost()
    }

    fn time_left(&self) -> Duration {
        self.remaining()
    }

    fn thread_refused(name: &str, error: io::Error) -> Error {
        Error::thread_refused(name, error)
    }

    fn warn(&self, message: &str) {
        log::warn!("group {:?}: {message}", self.group().map_or("test", Group::name));
    }
}
