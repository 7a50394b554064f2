//! Ends a blocking call with its term.

use std::io;
use std::time::Duration;

use crossbeam_channel::Receiver;

use super::Leadership;
use crate::base::{CallOwner, log};
use crate::election::model::{Error, Group};

/// # Blocking calls
impl Leadership {
    /// Makes a blocking call, such as `accept`, a read or a query, and wakes it with `interrupt` when the term ends.
    ///
    /// `call` runs on this thread. When the term ends, another thread calls `interrupt`, and repeats
    /// that every 100 ms until `call` returns. `interrupt` never runs after this method has returned.
    ///
    /// **But its effect can arrive later**: a cancellation may still be on its way, or a wake-up may stay
    /// queued. So wake only what belongs to this term, and clean up on another connection.
    ///
    /// The inner result is that of `call`. **A success is always returned**, even after the term, since it may hold a
    /// message that was just taken. But after a `shutdown`, `read_line` and `read_to_end` succeed with partial data.
    ///
    /// - An interrupt that comes before `call` blocks can be lost, so the call ends 100 ms later. Keep the
    ///   safety margin and the grace period above that.
    /// - Waiting here is no sign of life to a [`heartbeat`](crate::election::Builder::heartbeat).
    /// - This method waits for a running `interrupt`, so give its I/O a timeout. One that takes over a second is logged
    ///   once it or `call` has returned. If neither does, the job is reported as an overrun.
    /// - If `interrupt` panics, that is logged, and it is still repeated. A panic of `call` reaches the caller.
    /// - Each use starts a thread. If you make thousands of calls a second, wrap their whole loop, but
    ///   only if what you wake ends with the term.
    /// - Uses can be nested.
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
    /// A TCP server that only the leader serves. A connection to its own port wakes `accept`, and `shutdown` wakes a read or a
    /// write. It sets no heartbeat, which an idle server would miss.
    ///
    /// ```
    /// use std::io::{self, Read, Write};
    /// use std::net::{Shutdown, TcpListener, TcpStream};
    /// use std::{sync::mpsc, time::Duration};
    /// use taskrunner::election::{Elector, Leadership, MemoryStore, WorkResult};
    ///
    /// fn serve(listener: TcpListener, leadership: &Leadership) -> WorkResult {
    ///     let address = listener.local_addr()?;
    ///     let wake = || _ = TcpStream::connect_timeout(&address, Duration::from_millis(100));
    ///     loop {
    ///         // The first `?` passes on the end of the term, and the second an error of `accept`.
    ///         // The connection of `wake` arrives like a client, but `spawn` starts nothing once the term has ended.
    ///         let (client, _) = leadership.interruptible(|| listener.accept(), wake)??;
    ///         leadership.spawn(move |leadership| echo(&client, &leadership));
    ///     }
    /// }
    ///
    /// fn echo(client: &TcpStream, leadership: &Leadership) -> WorkResult {
    ///     let (mut reader, mut writer) = (client, client);
    ///     let copy = || io::copy(&mut reader, &mut writer);
    ///     if let Err(error) = leadership.interruptible(copy, || _ = client.shutdown(Shutdown::Both))? {
    ///         eprintln!("lost a client: {error}"); // Returning this error would cause a handover.
    ///     }
    ///     Ok(())
    /// }
    ///
    /// let (listening, addresses) = mpsc::channel();
    /// let elector = Elector::builder(MemoryStore::new(), "echo")
    ///     .lead(move |leadership| {
    ///         let listener = TcpListener::bind("127.0.0.1:0")?; // Open only during the term.
    ///         listening.send(listener.local_addr()?)?;
    ///         serve(listener, &leadership)
    ///     })
    ///     .start()?;
    ///
    /// let mut client = TcpStream::connect(addresses.recv_timeout(Duration::from_secs(10))?)?;
    /// let mut reply = [0; 4];
    /// client.write_all(b"ping")?;
    /// client.read_exact(&mut reply)?;
    /// assert_eq!(&reply, b"ping");
    ///
    /// elector.stop()?; // Closes the port and every connection.
    /// assert_eq!(client.read(&mut reply)?, 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// A read that the end of the term interrupts:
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
    #[doc(alias = "cancel")]
    pub fn interruptible<T, E>(
        &self,
        call: impl FnOnce() -> Result<T, E>,
        interrupt: impl FnMut() + Send,
    ) -> Result<Result<T, E>, Error> {
        self.shared.blocking_calls(self.token).run(self, call, interrupt)
    }
}

impl CallOwner for Leadership {
    type Error = Error;

    fn check_running(&self) -> Result<(), Error> {
        self.check()
    }

    fn end_signal(&self) -> &Receiver<()> {
        // Unlike `lost()`, this tells a run of `every` nothing yet.
        self.note_wait_by_service_start();
        &self.lost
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
