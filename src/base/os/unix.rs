//! Linux and macOS.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SendFlags, SocketAddrUnix, SocketType, sockopt};
use rustix::time::{ClockId, clock_gettime};

/// One end of a [`socket_pair`].
pub(crate) type PairEnd = std::os::unix::net::UnixStream;

pub(crate) const HAS_UNIX_SOCKETS: bool = true;

/// Whether the system downloads a root certificate only when its own TLS library needs it.
#[cfg(feature = "tls")]
pub(crate) const INSTALLS_ROOTS_ON_DEMAND: bool = false;

/// Whether shutting a socket down ends another thread's poll of it.
pub(crate) const SHUTDOWN_ENDS_POLL: bool = true;

pub(super) const CONNECT_IN_PROGRESS: Errno = Errno::INPROGRESS;

#[cfg(feature = "runner")]
pub(super) const OUT_OF_DESCRIPTORS: [Errno; 2] = [Errno::MFILE, Errno::NFILE];

/// No SIGPIPE for a connection that the server closed; Apple's systems have a socket option for that.
#[cfg(not(target_vendor = "apple"))]
pub(super) const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL;
#[cfg(target_vendor = "apple")]
pub(super) const SEND_FLAGS: SendFlags = SendFlags::empty();

/// CLOCK_BOOTTIME goes on during a suspend, as the lease's expiry does; CLOCK_MONOTONIC does not.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
/// On macOS CLOCK_MONOTONIC counts the time asleep; elsewhere a suspend is not covered.
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

const KEEPALIVE_PROBES: u32 = 5;

/// The time since the machine's start, including suspends.
#[inline]
pub(crate) fn read_clock() -> Duration {
    let now = clock_gettime(CLOCK);
    // Neither part is negative.
    Duration::new(now.tv_sec.unsigned_abs(), now.tv_nsec.unsigned_abs() as u32)
}

/// Two sockets that are connected to each other. They block.
pub(crate) fn socket_pair() -> io::Result<(PairEnd, PairEnd)> {
    PairEnd::pair()
}

/// A socket for connecting to this address. It does not block, and sends each write at once.
pub(crate) fn tcp_socket(address: SocketAddr) -> io::Result<OwnedFd> {
    let socket = socket(if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 })?;
    sockopt::set_tcp_nodelay(&socket, true)?;
    Ok(socket)
}

/// Probes the peer after a silence of `idle`, and fails the connection if no answer comes within `probing`.
pub(crate) fn set_keepalive(socket: &OwnedFd, idle: Duration, probing: Duration) -> io::Result<()> {
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, idle)?;
    sockopt::set_tcp_keepintvl(socket, probing / KEEPALIVE_PROBES)?;
    Ok(sockopt::set_tcp_keepcnt(socket, KEEPALIVE_PROBES)?)
}

/// Whether a Unix socket can have this path.
pub(crate) fn is_valid_socket_path(path: &Path) -> bool {
    SocketAddrUnix::new(path).is_ok()
}

/// Connects to a Unix socket. While its backlog is full, this calls `pause` and tries again.
pub(crate) fn connect_unix(path: &Path, pause: impl Fn() -> io::Result<()>) -> io::Result<OwnedFd> {
    let address = SocketAddrUnix::new(path)?;
    let socket = socket(AddressFamily::UNIX)?;
    loop {
        match net::connect(&socket, &address) {
            Ok(()) => return Ok(socket),
            Err(Errno::AGAIN | Errno::INTR) => pause()?,
            Err(errno) => return Err(errno.into()),
        }
    }
}

/// The error of a send or receive.
pub(super) fn transfer_error(errno: Errno) -> io::Error {
    errno.into()
}

/// A socket that does not block, and that a child process does not inherit.
#[cfg(not(target_vendor = "apple"))]
fn socket(family: AddressFamily) -> Result<OwnedFd, Errno> {
    use rustix::net::SocketFlags;
    net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)
}

#[cfg(target_vendor = "apple")]
fn socket(family: AddressFamily) -> Result<OwnedFd, Errno> {
    let socket = net::socket(family, SocketType::STREAM, None)?;
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    rustix::io::ioctl_fionbio(&socket, true)?;
    sockopt::set_socket_nosigpipe(&socket, true)?;
    Ok(socket)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Seen elsewhere: the clock stood still while the machine was suspended, and a leader woke with a lease long gone.
    #[test]
    fn the_clock_is_the_one_that_counts_a_suspend() {
        // No test can suspend its machine: where that never was, the clocks read the same.
        assert_eq!(CLOCK, ClockId::Boottime);
        let boot = || Duration::try_from(clock_gettime(ClockId::Boottime)).expect("it is not negative");
        let readings = [boot(), read_clock(), boot()];
        assert!(readings.is_sorted(), "{readings:?}");
    }
}
