//! Calls on sockets that do not block. Only [`poll`] waits.

use std::net::SocketAddr;
use std::time::Duration;
use std::{io, thread};

use rustix::event::{self, PollFd, PollFlags, Timespec};
use rustix::fd::{BorrowedFd, OwnedFd};
use rustix::io::Errno;
use rustix::net::{self, RecvFlags, Shutdown};

use super::{CONNECT_IN_PROGRESS, SEND_FLAGS, transfer_error};

/// The longest single poll: some systems refuse more than `i32::MAX` milliseconds.
const LONGEST_POLL: Duration = Duration::from_secs(24 * 60 * 60);

/// How far a connect has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Connecting {
    Done,
    /// Once the socket is writable, [`connect_result`] has the outcome.
    InProgress,
}

/// What to wait for. A socket that has failed, or that its peer has closed, is ready too.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Interest {
    Read,
    Write,
}

pub(crate) fn start_connect(socket: &OwnedFd, address: SocketAddr) -> io::Result<Connecting> {
    match net::connect(socket, &address) {
        Ok(()) => Ok(Connecting::Done),
        Err(CONNECT_IN_PROGRESS | Errno::INTR) => Ok(Connecting::InProgress),
        Err(errno) => Err(errno.into()),
    }
}

pub(crate) fn connect_result(socket: &OwnedFd) -> io::Result<()> {
    Ok(net::sockopt::socket_error(socket)??)
}

pub(crate) fn receive(socket: &OwnedFd, buffer: &mut [u8]) -> io::Result<usize> {
    let (count, _) = net::recv(socket, buffer, RecvFlags::empty()).map_err(transfer_error)?;
    Ok(count)
}

pub(crate) fn send(socket: &OwnedFd, bytes: &[u8]) -> io::Result<usize> {
    net::send(socket, bytes, SEND_FLAGS).map_err(transfer_error)
}

/// Sets whether closing a TCP socket resets its connection, and discards what the peer has not acknowledged. Otherwise the
/// system keeps sending that, even after the process has ended.
pub(crate) fn set_reset_on_close(socket: &OwnedFd, resets: bool) -> io::Result<()> {
    Ok(net::sockopt::set_socket_linger(socket, resets.then_some(Duration::ZERO))?)
}

pub(crate) fn shut_down(socket: &OwnedFd) -> io::Result<()> {
    Ok(net::shutdown(socket, Shutdown::Both)?)
}

/// Waits up to `limit` until one of the sockets is ready, and returns the position of the first that is. It may return early.
pub(crate) fn poll<'a>(
    sockets: impl IntoIterator<Item = (BorrowedFd<'a>, Interest)>,
    limit: Duration,
) -> io::Result<Option<usize>> {
    let limit = limit.min(LONGEST_POLL);
    let mut entries = Vec::from_iter(sockets.into_iter().map(|(socket, interest)| match interest {
        Interest::Read => PollFd::from_borrowed_fd(socket, PollFlags::IN),
        Interest::Write => PollFd::from_borrowed_fd(socket, PollFlags::OUT),
    }));
    // Windows refuses to poll an empty list.
    if entries.is_empty() {
        thread::sleep(limit);
        return Ok(None);
    }

    let timeout = Timespec::try_from(limit).expect("a day fits into a timespec");
    match event::poll(&mut entries, Some(&timeout)) {
        Ok(_) | Err(Errno::INTR) => {}
        Err(errno) => return Err(errno.into()),
    }
    Ok(entries.iter().position(|entry| !entry.revents().is_empty()))
}

#[cfg(test)]
mod tests {
    use super::super::{AsFd, socket_pair};
    use super::*;

    #[test]
    fn a_poll_says_which_socket_is_ready() -> io::Result<()> {
        let (silent, _peer) = socket_pair()?;
        let (closed, _) = socket_pair()?;
        let [silent, closed] = [&silent, &closed].map(|end| (end.as_fd(), Interest::Read));
        assert_eq!(poll([silent, closed], Duration::from_secs(30))?, Some(1));
        assert_eq!(poll([], Duration::ZERO)?, None);
        Ok(())
    }
}
