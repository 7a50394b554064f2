//! What follows a request to learn which replicas have it. Apart from `check`, no other code builds `WAIT`.

use std::io;
use std::time::Duration;

use redis::{Cmd, Value, cmd};

use crate::base::{Instant, millis};
use crate::redis::deadline::Deadline;
use crate::redis::error::CallError;
use crate::redis::wire::stream::Stream;

/// How many replicas have the writes of a connection.
pub(crate) type Acknowledgements = Result<u32, CallError>;

/// The commands behind a request. They go to whichever server executes it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Wait<'a> {
    /// Whether `INFO replication` comes first.
    pub(super) lists_replicas: bool,
    /// With none, there is no `WAIT`.
    pub(super) replicas: u32,
    pub(super) limit: Duration,
    /// Whether the server has to be woken to notice an acknowledgement.
    pub(super) needs_nudges: bool,
    /// With this, the replies are read even if the request was refused, so that the connection can be kept.
    pub(super) own_deadline: Option<&'a Deadline>,
}

impl Wait<'_> {
    /// Waits until this many replicas have the connection's writes, but no longer than `limit`.
    pub(crate) fn new(replicas: u32, limit: Duration) -> Self {
        Self { replicas, limit, ..Self::default() }
    }

    pub(super) fn listing() -> Self {
        Self { lists_replicas: true, ..Self::default() }
    }

    pub(super) fn commands(self) -> impl Iterator<Item = Cmd> {
        // A time limit of 0 would mean none.
        let wait = || cmd("WAIT").arg(self.replicas).arg(millis(self.limit).max(1)).take();
        let listing = self.lists_replicas.then(|| cmd("INFO").arg("replication").take());
        listing.into_iter().chain((self.replicas > 0).then(wait))
    }

    /// Receives the reply to `WAIT`.
    pub(super) fn receive(self, stream: &mut Stream, deadline: &Deadline) -> io::Result<Value> {
        /// A command without words. Redis neither answers it nor checks a permission.
        const NUDGE: &[u8] = b"*0\r\n";
        const SHORTEST_PAUSE: Duration = Duration::from_millis(1);

        if !self.needs_nudges {
            return stream.receive(deadline);
        }
        let began = Instant::now();
        loop {
            match stream.receive(&deadline.at_most(SHORTEST_PAUSE.max(began.elapsed() / 4))) {
                Err(error) if error.kind() == io::ErrorKind::TimedOut && deadline.remaining().is_some() => {
                    stream.send(NUDGE, deadline).map_err(|(_, error)| error)?;
                }
                received => return received,
            }
        }
    }
}

/// Reads the reply to `WAIT`.
pub(super) fn acknowledgements(reply: Result<Value, CallError>) -> Acknowledgements {
    match reply? {
        Value::Int(count) => Ok(u32::try_from(count).unwrap_or(0)),
        _ => Ok(0),
    }
}

/// Of two replies to `WAIT`, the one with fewer replicas: each is about the commands that were executed before it.
pub(super) fn fewer_replicas(
    one: Option<Acknowledgements>,
    two: Option<Acknowledgements>,
) -> Option<Acknowledgements> {
    match (one, two) {
        (Some(Ok(one)), Some(Ok(two))) => Some(Ok(one.min(two))),
        (Some(Err(error)), _) | (_, Some(Err(error))) => Some(Err(error)),
        (one, two) => two.or(one),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;
    use crate::redis::deadline::Waker;
    use crate::redis::tests::{CAP, listen};
    use crate::redis::wire::stream::Socket;

    #[test]
    fn a_server_that_has_to_be_woken_gets_empty_commands_until_it_answers() {
        let (listener, _) = listen();
        let deadline = Deadline::new(Instant::now() + CAP, &Waker::default());
        let socket = Socket::connect_tcp(listener.local_addr().expect("an address"), &deadline);
        let mut stream = Stream::new(socket.expect("it connects"), 100);
        let (mut server, _) = listener.accept().expect("a client");

        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut nudges = [0; 8];
                server.read_exact(&mut nudges).expect("two nudges");
                assert_eq!(&nudges, b"*0\r\n*0\r\n");
                server.write_all(b":1\r\n").expect("it waits");
            });
            let wait = Wait { needs_nudges: true, ..Wait::new(1, CAP) };
            assert_eq!(wait.receive(&mut stream, &deadline).expect("a reply"), Value::Int(1));
            drop(stream);
        });
    }
}
