//! Windows 10 from version 2004, and Windows Server from 2022. `unix.rs` says what each item is for.
//!
//! The tests run only under Wine, so the reasons here come from Microsoft's documentation.
//!
//! - **A failed connect** ends `WSAPoll` only since version 2004, which sets the minimum. Winsock also retries a refused
//!   connect (KB 175523), so the call limit may pass first. A timeout and a refusal are both transient, like every
//!   error of a socket on any system.
//! - **Timers** follow the system's tick, which is typically up to 15.6 ms, and a wait can end a tick early or late
//!   ("Wait Functions"). That can delay a renewal or `lost()`, but not `is_leader()`, which reads the clock. The default
//!   safety margin is 16 ticks. rustix rounds a poll's timeout up to a millisecond, so it never becomes zero.
//! - **Child processes** do not inherit the sockets that std and socket2 create: both pass `WSA_FLAG_NO_HANDLE_INHERIT`.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, Instant};

use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::net::SendFlags;
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};

pub(crate) type PairEnd = TcpStream;

/// The `redis` crate reads their URLs only on Unix.
pub(crate) const HAS_UNIX_SOCKETS: bool = false;

#[cfg(feature = "tls")]
pub(crate) const INSTALLS_ROOTS_ON_DEMAND: bool = true;

/// The page of `WSAPoll` promises an event when the peer shuts down, but not when we do.
pub(crate) const SHUTDOWN_ENDS_POLL: bool = false;

pub(super) const CONNECT_IN_PROGRESS: Errno = Errno::WOULDBLOCK;

#[cfg(feature = "runner")]
pub(super) const OUT_OF_DESCRIPTORS: [Errno; 2] = [Errno::MFILE, Errno::NOBUFS];

/// There is no SIGPIPE to turn off.
pub(super) const SEND_FLAGS: SendFlags = SendFlags::empty();

/// The clock's first reading. It is far from zero, which callers use for "long ago".
const FIRST_READING: Duration = Duration::from_secs(24 * 60 * 60);

/// The number that comes with `SIO_KEEPALIVE_VALS`, which socket2 uses.
const KEEPALIVE_PROBES: u32 = 10;

/// How long each of the two steps of connecting a pair may take. Neither waits, unless a firewall interferes.
const PAIRING_LIMIT: Duration = Duration::from_secs(2);
const ACCEPT_PAUSE: Duration = Duration::from_millis(1);

/// std reads `QueryPerformanceCounter`. That counts standby and hibernation, and setting the time does not affect it
/// ("Acquiring high-resolution time stamps").
pub(crate) fn read_clock() -> Duration {
    static FIRST_CALL: LazyLock<Instant> = LazyLock::new(Instant::now);
    FIRST_READING + FIRST_CALL.elapsed()
}

/// A connection over loopback, since Winsock has no `socketpair` and polls nothing but sockets.
pub(crate) fn socket_pair() -> io::Result<(PairEnd, PairEnd)> {
    pair_through(&TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?)
}

/// socket2 also starts Winsock, which rustix leaves to its caller.
pub(crate) fn tcp_socket(address: SocketAddr) -> io::Result<OwnedFd> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.set_tcp_nodelay(true)?;
    Ok(socket.into())
}

pub(crate) fn set_keepalive(socket: &OwnedFd, idle: Duration, probing: Duration) -> io::Result<()> {
    let keepalive = TcpKeepalive::new().with_time(idle).with_interval(probing / KEEPALIVE_PROBES);
    SockRef::from(socket).set_tcp_keepalive(&keepalive)
}

pub(crate) fn is_valid_socket_path(_: &Path) -> bool {
    false
}

pub(crate) fn connect_unix(_: &Path, _pause: impl Fn() -> io::Result<()>) -> io::Result<OwnedFd> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Winsock has a second number for a broken connection. Callers know only the kinds that Unix reports.
pub(super) fn transfer_error(errno: Errno) -> io::Error {
    match errno {
        Errno::CONNABORTED => io::Error::new(io::ErrorKind::ConnectionReset, errno),
        _ => errno.into(),
    }
}

fn pair_through(listener: &TcpListener) -> io::Result<(PairEnd, PairEnd)> {
    let connected = TcpStream::connect_timeout(&listener.local_addr()?, PAIRING_LIMIT)?;
    let accepted = accept_from(listener, connected.local_addr()?)?;
    // std passes no flag for an accepted socket, so this does not rely on the listener's.
    SockRef::from(&accepted).set_no_inherit(true)?;
    accepted.set_nonblocking(false)?;
    // A wake-up must not wait for the acknowledgement of the one before.
    accepted.set_nodelay(true)?;
    connected.set_nodelay(true)?;
    Ok((accepted, connected))
}

/// Accepts the connection from this address, and closes others.
///
/// Any local process can connect to the listener. But only one connection can exist between two addresses, so the one
/// from our own socket's address is ours.
fn accept_from(listener: &TcpListener, peer: SocketAddr) -> io::Result<TcpStream> {
    listener.set_nonblocking(true)?;
    let deadline = Instant::now() + PAIRING_LIMIT;
    loop {
        // Read before the attempt, so that a thread that was paused gets one more.
        let is_last_attempt = Instant::now() >= deadline;
        match listener.accept() {
            Ok((accepted, from)) if from == peer => return Ok(accepted),
            Ok(_) => {}
            // Another process has connected and left again.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => thread::sleep(ACCEPT_PAUSE),
            Err(error) => return Err(error),
        }
        if is_last_attempt {
            let message = "this process could not connect to itself; let the firewall allow 127.0.0.1";
            return Err(io::Error::new(io::ErrorKind::TimedOut, message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stranger_that_connects_first_is_not_part_of_a_pair() -> io::Result<()> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let _stranger = TcpStream::connect(listener.local_addr()?)?;
        let (accepted, connected) = pair_through(&listener)?;
        assert_eq!(accepted.peer_addr()?, connected.local_addr()?);
        Ok(())
    }

    #[test]
    fn pairing_gives_up_if_our_connection_never_arrives() -> io::Result<()> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let _stranger = TcpStream::connect(listener.local_addr()?)?;
        let error = accept_from(&listener, listener.local_addr()?).expect_err("nobody connects from there");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        Ok(())
    }
}
