//! The socket between the supervisor and the keeper.

use std::io::{self, BufRead, BufReader, IoSlice, IoSliceMut, IsTerminal, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};

use super::protocol::{Message, Order};
use crate::base::named_thread;
use crate::cli::output;

/// If the keeper is suspended for long, orders are dropped rather than waited for.
const WRITE_LIMIT: Duration = Duration::from_millis(50);

/// The supervisor's end.
pub(crate) struct KeeperLink {
    socket: Arc<UnixStream>,
    /// Disconnects when the keeper ends.
    pub(crate) messages: Receiver<Message>,
}

impl KeeperLink {
    /// Lets the keeper start the command, with this input or else with ours. Its messages are printed after `prefix`.
    pub(crate) fn open(
        socket: UnixStream,
        input: Option<BorrowedFd<'_>>,
        prefix: String,
    ) -> io::Result<Self> {
        socket.set_write_timeout(Some(WRITE_LIMIT))?;
        let (sender, messages) = unbounded();
        let socket = Arc::new(socket);
        let reader = Arc::clone(&socket);
        named_thread("tr-keeper").spawn(move || {
            for line in BufReader::new(&*reader).lines().map_while(Result::ok) {
                match Message::parse(&line) {
                    Some(message) => _ = sender.send(message),
                    None => output::report(&format!("{prefix}{line}")),
                }
            }
        })?;
        send_input(&socket, input.unwrap_or(io::stdin().as_fd()))?;
        Ok(Self { socket, messages })
    }

    /// A dead keeper shows in [`messages`](Self::messages).
    pub(crate) fn send(&self, order: Order) {
        send_line(&self.socket, &order.to_string());
    }
}

/// The keeper's end.
pub(crate) struct SupervisorLink {
    socket: UnixStream,
    is_open: bool,
    /// The beginning of an order that has not arrived completely.
    received: Vec<u8>,
}

impl SupervisorLink {
    /// Takes the socket from standard input, and waits for the command's standard input.
    pub(crate) fn open() -> io::Result<(Self, Stdio)> {
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let input = receive_input(&socket)?;
        socket.set_nonblocking(true)?;
        Ok((Self { socket, is_open: true, received: Vec::new() }, input))
    }

    /// What to poll for orders. `None` once the supervisor is gone.
    pub(crate) fn file(&self) -> Option<BorrowedFd<'_>> {
        self.is_open.then(|| self.socket.as_fd())
    }

    /// The orders that have arrived. The supervisor's death counts as an order to stop.
    pub(crate) fn receive(&mut self) -> Vec<Order> {
        let read = self.socket.read_to_end(&mut self.received);
        self.is_open = read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        let end = self.received.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let lines: Vec<_> = self.received.drain(..end).collect();
        let last = (!self.is_open).then_some(Order::Stop);
        String::from_utf8_lossy(&lines).lines().filter_map(Order::parse).chain(last).collect()
    }

    /// Has the supervisor print a message. The keeper is in the background, so a terminal may refuse its own output.
    pub(crate) fn print(&self, message: &str) {
        send_line(&self.socket, message);
    }

    pub(crate) fn send(&self, message: &Message) {
        send_line(&self.socket, &message.to_string());
    }
}

/// A single write, so that a full socket drops whole lines.
fn send_line(mut socket: &UnixStream, line: &str) {
    socket.write_all(format!("{line}\n").as_bytes()).ok();
}

/// Passes standard input on to the keeper, for the command. A terminal is not passed on, because it belongs to the process
/// group in its foreground.
fn send_input(link: &UnixStream, input: BorrowedFd<'_>) -> io::Result<()> {
    let files = [input];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if !input.is_terminal() {
        ancillary.push(SendAncillaryMessage::ScmRights(&files));
    }
    sendmsg(link, &[IoSlice::new(b"i")], &mut ancillary, SendFlags::empty())?;
    Ok(())
}

/// Receives what is to be the command's standard input.
fn receive_input(supervisor: &UnixStream) -> io::Result<Stdio> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let received =
        recvmsg(supervisor, &mut [IoSliceMut::new(&mut byte)], &mut ancillary, RecvFlags::empty())?;
    if received.bytes == 0 {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the supervisor is gone"));
    }
    let received = ancillary.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    let Some(input) = received else { return Ok(Stdio::null()) };
    // macOS cannot set this flag in `recvmsg`. The keeper starts no process in between.
    fcntl_setfd(&input, FdFlags::CLOEXEC)?;
    Ok(input.into())
}
