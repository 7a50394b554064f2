//! A connection to one server, with or without TLS, on which every wait ends by the deadline of the call.
//!
//! The socket does not block, and every wait is a `poll`. A timeout of the socket itself would not do: it holds for each
//! read instead of the whole call, it is coarse, and another thread cannot shorten it.

use std::fmt;
use std::io::{self, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use redis::Value;

use super::resp::{ReplyReader, TLS_RECORD};
#[cfg(feature = "tls")]
use super::tls::TlsStream;
use crate::base::log;
use crate::base::os::{self, AsFd, Connecting, Interest, OwnedFd};
use crate::redis::deadline::Deadline;
use crate::redis::error::Misconfigured;

/// How long after a Unix socket's full backlog to try again: such a connect is refused instead of queued, and nothing
/// says when there is room.
const BACKLOG_PAUSE: Duration = Duration::from_millis(5);

/// TCP keepalive. Probes keep NAT gateways and load balancers from dropping an idle connection, and detect a dropped one
/// within a minute. The system's default is to start after two hours.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_PROBING: Duration = Duration::from_secs(25);

/// How often a waiting thread checks whether a [`Closer`] has closed its socket, where the system does not wake it.
const CLOSE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How much is read at once: the replies of a usual batch.
const READ_SIZE: usize = 16 << 10;
/// The same for the rest of a longer reply.
const LONG_READ_SIZE: usize = 64 << 10;

/// Connected to a server.
pub(in crate::redis) struct Stream {
    transport: Transport,
    replies: ReplyReader,
}

enum Transport {
    Plain(Socket),
    #[cfg(feature = "tls")]
    Tls(Box<TlsStream>),
}

impl Stream {
    /// Replies may have up to `longest_reply` bytes.
    pub(in crate::redis) fn new(socket: Socket, longest_reply: usize) -> Self {
        Self { transport: Transport::Plain(socket), replies: ReplyReader::new(longest_reply) }
    }

    #[cfg(feature = "tls")]
    pub(in crate::redis) fn with_tls(stream: TlsStream, longest_reply: usize) -> Self {
        Self { transport: Transport::Tls(Box::new(stream)), replies: ReplyReader::new(longest_reply) }
    }

    /// Accepts longer replies, or shorter ones, from now on.
    pub(in crate::redis) fn accept_replies_up_to(&mut self, longest: usize) {
        self.replies.longest = longest;
    }

    /// From now on, [packs](crate::redis::Request::pack_lists_at) the lists at this depth.
    pub(in crate::redis) fn pack_lists_at(&mut self, depth: Option<usize>) {
        self.replies.packed_depth = depth;
    }

    /// The address that a TCP connection was made to.
    pub(in crate::redis) fn peer(&mut self) -> Option<SocketAddr> {
        self.socket().peer
    }

    /// The socket, which becomes readable when a reply arrives.
    #[cfg(feature = "runner")]
    pub(in crate::redis) fn descriptor(&mut self) -> os::BorrowedFd<'_> {
        self.socket().descriptor.fd.as_fd()
    }

    pub(in crate::redis) fn closer(&mut self) -> Closer {
        Closer(Arc::downgrade(&self.socket().descriptor))
    }

    /// Sets whether the system discards undelivered bytes when the stream is dropped, or the process ends.
    pub(in crate::redis) fn discard_on_close(&mut self, discards: bool) {
        let socket = self.socket();
        // A Unix socket delivers at once.
        let Some(peer) = socket.peer else { return };
        // If the connection has failed, the next read or write reports that.
        if let Err(error) = os::set_reset_on_close(&socket.descriptor.fd, discards) {
            log::debug!("could not set SO_LINGER on the connection to {peer}: {error}");
        }
    }

    /// Sends all of it. With an error comes how many bytes the system took: of zero bytes nothing can arrive.
    pub(in crate::redis) fn send(
        &mut self,
        bytes: &[u8],
        deadline: &Deadline,
    ) -> Result<(), (usize, io::Error)> {
        self.socket().begin(deadline, true);
        let sent = match &mut self.transport {
            Transport::Plain(socket) => socket.write_all(bytes),
            #[cfg(feature = "tls")]
            Transport::Tls(stream) => stream.send(bytes),
        };
        sent.map_err(|error| (self.socket().sent, error))
    }

    /// The next reply. What the server pushes without being asked is skipped.
    pub(in crate::redis) fn receive(&mut self, deadline: &Deadline) -> io::Result<Value> {
        loop {
            match self.receive_any(deadline)? {
                Value::Push { .. } => {}
                value => return Ok(value),
            }
        }
    }

    /// The next reply or push.
    pub(in crate::redis) fn receive_any(&mut self, deadline: &Deadline) -> io::Result<Value> {
        loop {
            match self.replies.take() {
                Ok(Some(value)) => return Ok(value),
                Ok(None) => {}
                Err(TLS_RECORD) => {
                    return Err(Misconfigured::error(format!(
                        "the server sent {TLS_RECORD}: begin the URL with rediss://"
                    )));
                }
                Err(what) => {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        format!("the server sent {what}"),
                    ));
                }
            }
            self.socket().begin(deadline, true);
            match self.replies.len() < READ_SIZE {
                true => self.read_more::<READ_SIZE>()?,
                false => self.read_more::<LONG_READ_SIZE>()?,
            }
        }
    }

    /// Waits for bytes, and adds them to the replies. Not inlined, so that the buffer costs nothing while replies are there.
    #[inline(never)]
    fn read_more<const SIZE: usize>(&mut self) -> io::Result<()> {
        let mut buffer = [0; SIZE];
        match self.read(&mut buffer)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            count => {
                self.replies.add(&buffer[..count]);
                Ok(())
            }
        }
    }

    /// Whether the connection can be used again: it is open, and nothing arrived that nobody asked for.
    pub(in crate::redis) fn is_idle(&mut self, deadline: &Deadline) -> bool {
        self.socket().begin(deadline, false);
        // Over TLS more arrives than replies, which this read skips.
        !self.replies.has_bytes()
            && self.read(&mut [0; 1]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.transport {
            Transport::Plain(socket) => socket.read(buffer),
            #[cfg(feature = "tls")]
            Transport::Tls(stream) => stream.read(buffer),
        }
    }

    fn socket(&mut self) -> &mut Socket {
        match &mut self.transport {
            Transport::Plain(socket) => socket,
            #[cfg(feature = "tls")]
            Transport::Tls(stream) => stream.socket(),
        }
    }

    /// How many writes the system was asked for.
    #[cfg(test)]
    pub(in crate::redis) fn writes(&mut self) -> usize {
        self.socket().writes
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Stream")
    }
}

/// Closes a [`Stream`] from another thread, because its server is no longer the primary.
#[derive(Debug, Default)]
pub(in crate::redis) struct Closer(Weak<Descriptor>);

impl Closer {
    /// Whether the stream still exists.
    pub(in crate::redis) fn is_open(&self) -> bool {
        self.0.strong_count() > 0
    }

    /// Fails all further reads and writes of these streams, including those that wait now.
    pub(in crate::redis) fn close_all<'a>(closers: impl Iterator<Item = &'a Self>) {
        let descriptors: Vec<_> = closers.filter_map(|closer| closer.0.upgrade()).collect();
        // All are marked before any thread wakes: a leader that loses its subscription renews over another connection.
        for descriptor in &descriptors {
            descriptor.is_replaced.store(true, Ordering::Release);
        }
        for descriptor in descriptors {
            // It fails only if the connection has ended already.
            os::shut_down(&descriptor.fd).ok();
        }
    }
}

#[derive(Debug)]
struct Descriptor {
    fd: OwnedFd,
    /// Set by a [`Closer`].
    is_replaced: AtomicBool,
}

impl Descriptor {
    fn check_primary(&self) -> io::Result<()> {
        match self.is_replaced.load(Ordering::Acquire) {
            true => Err(io::Error::other("the Sentinels have named another server as the primary")),
            false => Ok(()),
        }
    }
}

/// A socket whose reads and writes end by the deadline of the call that they belong to.
#[derive(Debug)]
pub(in crate::redis) struct Socket {
    descriptor: Arc<Descriptor>,
    peer: Option<SocketAddr>,
    deadline: Deadline,
    /// Whether a read waits for bytes. If not, it fails with `WouldBlock`.
    waits: bool,
    /// How many bytes the system took since the call began.
    sent: usize,
    #[cfg(test)]
    writes: usize,
}

impl Socket {
    /// Uses a descriptor that is connected and does not block.
    pub(in crate::redis) fn new(fd: OwnedFd, deadline: &Deadline) -> Self {
        Self {
            descriptor: Arc::new(Descriptor { fd, is_replaced: AtomicBool::new(false) }),
            peer: None,
            deadline: deadline.clone(),
            waits: true,
            sent: 0,
            #[cfg(test)]
            writes: 0,
        }
    }

    pub(in crate::redis) fn connect_tcp(address: SocketAddr, deadline: &Deadline) -> io::Result<Self> {
        let fd = os::tcp_socket(address)?;
        // An idle connection would otherwise never notice that its server is gone.
        os::set_keepalive(&fd, KEEPALIVE_IDLE, KEEPALIVE_PROBING)?;
        if os::start_connect(&fd, address)? == Connecting::InProgress {
            deadline.wait(Some((fd.as_fd(), Interest::Write)))?;
            os::connect_result(&fd)?;
        }
        Ok(Self { peer: Some(address), ..Self::new(fd, deadline) })
    }

    pub(in crate::redis) fn connect_unix(path: &Path, deadline: &Deadline) -> io::Result<Self> {
        let fd = os::connect_unix(path, || deadline.pause(BACKLOG_PAUSE))?;
        Ok(Self::new(fd, deadline))
    }

    /// What is read and written next belongs to a call with this deadline.
    fn begin(&mut self, deadline: &Deadline, waits: bool) {
        self.deadline = deadline.clone();
        self.waits = waits;
        self.sent = 0;
    }

    /// Waits until the socket is ready or closed. It may return early.
    fn wait(&self, interest: Interest) -> io::Result<()> {
        let awaited = Some((self.descriptor.fd.as_fd(), interest));
        let has_closer = || Arc::weak_count(&self.descriptor) > 0;
        match !os::SHUTDOWN_ENDS_POLL && has_closer() {
            true => self.deadline.poll(awaited, CLOSE_CHECK_INTERVAL).map(drop),
            false => self.deadline.wait(awaited),
        }
    }

    fn check_time(&self) -> io::Result<()> {
        self.deadline.remaining().map(drop).ok_or_else(|| io::ErrorKind::TimedOut.into())
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            // The deadline counts for each read, so that it also bounds a server that sends without end.
            match self.waits {
                true => self.wait(Interest::Read)?,
                false => self.check_time()?,
            }
            self.descriptor.check_primary()?;
            match os::receive(&self.descriptor.fd, buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && self.waits => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            self.check_time()?;
            self.descriptor.check_primary()?;
            #[cfg(test)]
            {
                self.writes += 1;
            }
            match os::send(&self.descriptor.fd, bytes) {
                Ok(count) => {
                    self.sent += count;
                    return Ok(count);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.wait(Interest::Write)?,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// One write, so that a server that refuses the first part cannot close the connection before it got the rest.
    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut bytes = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
        for part in parts {
            bytes.extend_from_slice(part);
        }
        self.write(&bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use rustix::net;

    use super::*;
    use crate::base::Instant;
    use crate::redis::Waker;

    #[test]
    fn keepalive_gives_up_on_a_silent_peer_within_a_minute() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let deadline = Deadline::new(Instant::now() + Duration::from_secs(30), &Waker::default());
        let socket = Socket::connect_tcp(listener.local_addr()?, &deadline)?;
        let fd = &socket.descriptor.fd;
        assert!(net::sockopt::socket_keepalive(fd)?);
        let probing = net::sockopt::tcp_keepintvl(fd)? * net::sockopt::tcp_keepcnt(fd)?;
        assert!(net::sockopt::tcp_keepidle(fd)? + probing < Duration::from_secs(60));
        Ok(())
    }
}
