//! A TCP proxy that simulates a bad network.
//!
//! One thread moves all bytes. When a method returns, its change is in force: after `hold()` not one more byte is
//! forwarded, and [`Proxy::traffic`] has counted every byte that was sent before the call.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::sockopt::set_socket_linger;
use rustix::net::{AddressFamily, SocketType, connect, connect_unspec};

use super::server::{Server, free_port};
use super::{CAP, wait_until};

/// What happens to the bytes of one direction. Every flow keeps their order, and the end of a connection comes after
/// the bytes before it. A change also applies to the bytes that are still waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// Forwarded at once.
    Pass,
    /// Kept. The sockets stay open, and the sender can go on sending.
    Hold,
    /// Each chunk is forwarded this long after it came.
    Delay(Duration),
    /// One byte at a time, each this long after the one before.
    Trickle(Duration),
    /// Discarded.
    Discard,
    /// Forwarded at once, some chunks with changes. The random numbers follow from this seed.
    Mangle(u64),
}

/// The connections and bytes that have reached the proxy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// How many connections clients have made.
    pub connections: u64,
    /// How many of them exist now.
    pub open: usize,
    /// From the clients to the server.
    pub to_server: Count,
    /// From the server to the clients.
    pub to_client: Count,
    /// How many bytes from the clients have not been forwarded yet.
    pub held: usize,
    /// When the last byte came from a client.
    pub last_client_byte: Option<Instant>,
    /// The most round trips that have followed each other. A request follows every reply that was forwarded before it came, on
    /// any connection. So calls that overlap count once, which needs a [delay](Proxy::delay) to show.
    pub round_trips: u64,
}

/// The bytes of one direction as they arrived, whether or not they were forwarded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Count {
    pub bytes: u64,
    /// How often there were bytes to read: about the number of commands or of replies.
    pub chunks: u64,
}

/// The proxy. Dropping it closes its connections and ends its thread.
pub struct Proxy {
    port: u16,
    shared: Arc<Shared>,
    waker: UnixStream,
    thread: Option<JoinHandle<()>>,
}

impl Proxy {
    /// Starts a proxy to a server. It forwards everything.
    pub fn to(server: &Server) -> Self {
        Self::start(server.address())
    }

    /// Starts a proxy to an address, whether or not anybody listens there.
    pub fn start(target: SocketAddr) -> Self {
        let (port, listener) = (0..20)
            .find_map(|_| {
                let port = free_port();
                Some((port, listen(port).ok()?))
            })
            .expect("one of 20 free ports can be listened on");
        let (waker, woken) = UnixStream::pair().expect("a pair of sockets can be made");
        waker.set_nonblocking(true).expect("a socket can be non-blocking");
        woken.set_nonblocking(true).expect("a socket can be non-blocking");
        let shared = Arc::new(Shared::default());
        let pump = Pump {
            target,
            port,
            listener: Some(listener),
            woken,
            shared: Arc::clone(&shared),
            settings: Settings::default(),
            connections: Vec::new(),
            traffic: Traffic::default(),
            mangler: None,
        };
        let thread = thread::Builder::new()
            .name("fault-proxy".to_owned())
            .spawn(move || pump.run())
            .expect("a thread can be spawned");
        Self { port, shared, waker, thread: Some(thread) }
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }

    pub fn url(&self) -> String {
        format!("{}?ephemeral=true", self.plain_url())
    }

    /// The URL with default options.
    pub fn plain_url(&self) -> String {
        format!("redis://127.0.0.1:{}/", self.port)
    }

    /// Forwards everything in both directions, beginning with what was held.
    pub fn pass(&self) {
        self.set(Flow::Pass, Flow::Pass);
    }

    /// Forwards nothing, like a black hole: connections are accepted and stay open, but no byte arrives.
    pub fn hold(&self) {
        self.set(Flow::Hold, Flow::Hold);
    }

    /// Calls `cause`, and forwards everything until a client sends this text. Then it holds, beginning with that
    /// command, and returns. After a plain `hold`, the client could be stuck in an earlier command.
    #[track_caller]
    pub fn hold_from(&self, text: &'static str, cause: impl FnOnce()) {
        self.request(|settings| settings.hold_from = Some(text));
        cause();
        wait_until(|| self.shared.lock().settings.hold_from.is_none());
    }

    /// Holds commands, and forwards what the server sends.
    pub fn hold_requests(&self) {
        self.set(Flow::Hold, Flow::Pass);
    }

    /// Waits until a command with a script is held.
    #[track_caller]
    pub fn wait_for_held_script(&self) {
        // A handshake and the probe for EVALSHA are shorter than any call on a lease, even with a digest.
        wait_until(|| self.traffic().held > 200);
    }

    /// Forwards commands, which are executed, and holds their replies.
    pub fn hold_replies(&self) {
        self.set(Flow::Pass, Flow::Hold);
    }

    /// Delays each chunk by `delay` in both directions, so that a round trip takes twice that.
    pub fn delay(&self, delay: Duration) {
        self.set(Flow::Delay(delay), Flow::Delay(delay));
    }

    /// Forwards commands at once, and delays their replies by `delay`.
    pub fn delay_replies(&self, delay: Duration) {
        self.set(Flow::Pass, Flow::Delay(delay));
    }

    /// Forwards commands at once, and their replies byte by byte.
    pub fn trickle_replies(&self, every: Duration) {
        self.set(Flow::Pass, Flow::Trickle(every));
    }

    /// Forwards commands unchanged. In some replies bytes are changed, removed, repeated or added.
    pub fn mangle_replies(&self, seed: u64) {
        self.set(Flow::Pass, Flow::Mangle(seed));
    }

    /// Sets both directions.
    pub fn set(&self, to_server: Flow, to_client: Flow) {
        self.request(|settings| (settings.to_server, settings.to_client) = (to_server, to_client));
    }

    /// Sets both directions for the clients at this address, whatever is set for the others.
    pub fn set_from(&self, client: IpAddr, to_server: Flow, to_client: Flow) {
        self.request(|settings| {
            _ = Arc::make_mut(&mut settings.by_client).insert(client, (to_server, to_client));
        });
    }

    /// Resets the connections of the clients at this address.
    pub fn reset_from(&self, client: IpAddr) {
        self.request(|settings| settings.reset_from = Some(client));
    }

    /// Resets every connection, on both sides. Held bytes are lost; new connections are accepted.
    pub fn reset_all(&self) {
        self.request(|settings| settings.end = Some(End::Reset));
    }

    /// Closes every connection, on both sides. Held bytes are lost; new connections are accepted.
    pub fn close_all(&self) {
        self.request(|settings| settings.end = Some(End::Close));
    }

    /// Refuses new connections, or accepts them again. Existing ones are not affected.
    pub fn refuse(&self, refuse: bool) {
        self.request(|settings| settings.refuse = refuse);
    }

    /// Connects to another address from now on. Existing connections are not affected.
    pub fn retarget(&self, target: SocketAddr) {
        self.request(|settings| settings.target = Some(target));
    }

    /// The traffic so far, including bytes and connections that the proxy had not read yet.
    pub fn traffic(&self) -> Traffic {
        self.request(|_| {})
    }

    /// Changes the settings and waits until they are in force.
    fn request(&self, change: impl FnOnce(&mut Settings)) -> Traffic {
        let mut state = self.shared.lock();
        change(&mut state.settings);
        state.requested += 1;
        let number = state.requested;
        self.wake();
        let (state, timeout) = self
            .shared
            .applied
            .wait_timeout_while(state, CAP, |state| state.applied < number)
            .unwrap_or_else(PoisonError::into_inner);
        assert!(!timeout.timed_out(), "the proxy's thread does not answer");
        state.traffic
    }

    fn wake(&self) {
        // If the buffer is full, the thread will wake up anyway.
        (&self.waker).write_all(&[1]).ok();
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.lock().stop = true;
        self.wake();
        if let Some(thread) = self.thread.take() {
            // A panic of the thread was printed, and the request that waited for it has failed.
            thread.join().ok();
        }
    }
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    applied: Condvar,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
struct State {
    settings: Settings,
    requested: u64,
    applied: u64,
    stop: bool,
    traffic: Traffic,
}

#[derive(Clone)]
struct Settings {
    to_server: Flow,
    to_client: Flow,
    by_client: Arc<BTreeMap<IpAddr, (Flow, Flow)>>,
    /// Whose connections to reset; applied once.
    reset_from: Option<IpAddr>,
    refuse: bool,
    /// Where to connect instead of the address that the proxy was started with.
    target: Option<SocketAddr>,
    /// How to end the existing connections; applied once.
    end: Option<End>,
    /// The text from a client at which both directions are held; applied once.
    hold_from: Option<&'static str>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            to_server: Flow::Pass,
            to_client: Flow::Pass,
            by_client: Arc::default(),
            reset_from: None,
            refuse: false,
            target: None,
            end: None,
            hold_from: None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Close,
    Reset,
}

/// One direction of one connection.
#[derive(Default)]
struct Pipe {
    chunks: VecDeque<(Instant, VecDeque<u8>)>,
    /// How and when the sender ended the connection.
    end: Option<(Instant, End)>,
    /// When the last byte went out.
    sent: Option<Instant>,
    /// The receiver's buffer is full.
    full: bool,
    /// Nothing more will be sent.
    done: bool,
}

struct Connection {
    source: IpAddr,
    client: TcpStream,
    server: TcpStream,
    connecting: bool,
    to_server: Pipe,
    to_client: Pipe,
    /// What [`Traffic::round_trips`] will be, at least, once its last request is answered.
    round_trip: u64,
}

/// The state of the proxy's thread.
struct Pump {
    target: SocketAddr,
    port: u16,
    listener: Option<TcpListener>,
    woken: UnixStream,
    shared: Arc<Shared>,
    settings: Settings,
    connections: Vec<Connection>,
    traffic: Traffic,
    /// The seed and the random numbers of a [`Flow::Mangle`] to the clients.
    mangler: Option<(u64, StdRng)>,
}

impl Pump {
    fn run(mut self) {
        loop {
            let (number, stop) = {
                let mut state = self.shared.lock();
                self.settings = state.settings.clone();
                (state.settings.end, state.settings.reset_from) = (None, None);
                (state.requested, state.stop)
            };
            if stop {
                self.unlisten();
                return self.connections.drain(..).for_each(Connection::close);
            }
            if self.shared.lock().applied < number {
                self.apply(number);
            }
            if self.settings.hold_from.is_some_and(|text| self.has_unsent(text.as_bytes())) {
                let settings = &mut self.shared.lock().settings;
                (settings.to_server, settings.to_client, settings.hold_from) = (Flow::Hold, Flow::Hold, None);
                continue;
            }
            let next = self.forward();
            let timeout = next.map(|due| due.saturating_duration_since(Instant::now()));
            self.look(timeout, true);
        }
    }

    /// Whether a client has sent these bytes, and they are not forwarded yet.
    fn has_unsent(&mut self, wanted: &[u8]) -> bool {
        let mut chunks = self.connections.iter_mut().flat_map(|connection| &mut connection.to_server.chunks);
        chunks.any(|(_, bytes)| bytes.make_contiguous().windows(wanted.len()).any(|part| part == wanted))
    }

    /// Applies the settings and answers the request.
    fn apply(&mut self, number: u64) {
        // Bytes that were sent before the request count as such, so read them first; that forwards nothing. The limit
        // is for a client that sends faster than the proxy reads.
        for _ in 0..1000 {
            if !self.look(Some(Duration::ZERO), false) {
                break;
            }
        }
        match self.settings.end.take() {
            Some(End::Reset) => self.connections.drain(..).for_each(Connection::reset),
            Some(End::Close) => self.connections.drain(..).for_each(Connection::close),
            None => {}
        }
        let reset_from = self.settings.reset_from;
        self.connections.extract_if(.., |it| Some(it.source) == reset_from).for_each(Connection::reset);
        self.mangler = match (self.settings.to_client, self.mangler.take()) {
            (Flow::Mangle(seed), Some(mangler)) if mangler.0 == seed => Some(mangler),
            (Flow::Mangle(seed), _) => Some((seed, StdRng::seed_from_u64(seed))),
            _ => None,
        };
        if self.settings.refuse {
            self.unlisten();
        } else if self.listener.is_none() {
            let listener = listen(self.port).expect("the proxy's own port is free");
            self.listener = Some(listener);
        }
        self.traffic.open = self.connections.len();
        let waiting = self.connections.iter().flat_map(|connection| &connection.to_server.chunks);
        self.traffic.held = waiting.map(|(_, bytes)| bytes.len()).sum();
        let mut state = self.shared.lock();
        state.applied = number;
        state.traffic = self.traffic;
        self.shared.applied.notify_all();
    }

    /// Forwards what is due, and returns when the next bytes are due.
    fn forward(&mut self) -> Option<Instant> {
        let now = Instant::now();
        let settings = &self.settings;
        let mut next: Option<Instant> = None;
        self.connections.retain_mut(|connection| {
            let own = settings.by_client.get(&connection.source).copied();
            let (to_server, to_client) = own.unwrap_or((settings.to_server, settings.to_client));
            let mut due = connection.to_client.forward(&connection.client, to_client, now);
            if connection.to_client.sent == Some(now) {
                self.traffic.round_trips = self.traffic.round_trips.max(connection.round_trip);
            }
            if !connection.connecting {
                let other = connection.to_server.forward(&connection.server, to_server, now);
                due = earliest(due, other);
            }
            // A side that no longer receives does not send any more, either.
            connection.to_server.end_with(&connection.to_client, now);
            connection.to_client.end_with(&connection.to_server, now);
            next = earliest(next, due);
            !(connection.to_server.done && connection.to_client.done)
        });
        next
    }

    /// Waits for the sockets and reads what has arrived; returns whether anything has.
    fn look(&mut self, timeout: Option<Duration>, write: bool) -> bool {
        let read = |wanted| if wanted { PollFlags::IN } else { PollFlags::empty() };
        let room = |wanted| if wanted && write { PollFlags::OUT } else { PollFlags::empty() };
        let mut fds = vec![PollFd::new(&self.woken, PollFlags::IN)];
        if let Some(listener) = &self.listener {
            fds.push(PollFd::new(listener, PollFlags::IN));
        }
        let first = fds.len();
        let mut sides = Vec::new();
        for (index, connection) in self.connections.iter().enumerate() {
            let Connection { connecting, to_server, to_client, .. } = connection;
            let client = read(to_server.end.is_none()) | room(to_client.full);
            let server =
                read(to_client.end.is_none() && !connecting) | room(to_server.full) | room(*connecting);
            // `poll` always reports a closed socket, so leave out those of which nothing is wanted.
            for (stream, flags, side) in
                [(&connection.client, client, Side::Client), (&connection.server, server, Side::Server)]
            {
                if !flags.is_empty() {
                    fds.push(PollFd::new(stream, flags));
                    sides.push((index, side));
                }
            }
        }
        let timeout = timeout.map(|timeout| Timespec {
            tv_sec: timeout.as_secs().try_into().unwrap_or(1000),
            tv_nsec: timeout.subsec_nanos().into(),
        });
        match poll(&mut fds, timeout.as_ref()) {
            Ok(0) | Err(Errno::INTR) => return false,
            Ok(_) => {}
            Err(error) => panic!("poll: {error}"),
        }
        let ready: Vec<bool> = fds.iter().map(|fd| !fd.revents().is_empty()).collect();
        drop(fds);
        if ready[0] {
            while matches!(self.woken.read(&mut [0; 64]), Ok(1..)) {}
        }
        for (&(index, side), _) in sides.iter().zip(&ready[first..]).filter(|(_, ready)| **ready) {
            let mangler = self.mangler.as_mut().filter(|_| matches!(side, Side::Server));
            self.connections[index].take(side, &mut self.traffic, mangler.map(|(_, random)| random));
        }
        if first == 2 && ready[1] {
            self.accept();
        }
        ready[1..].contains(&true)
    }

    /// Closing the listener is not enough: see [`reset`].
    fn unlisten(&mut self) {
        if let Some(listener) = self.listener.take() {
            rustix::net::shutdown(&listener, rustix::net::Shutdown::Both).ok(); // Not every system supports this.
        }
    }

    fn accept(&mut self) {
        while let Some(Ok((client, source))) = self.listener.as_ref().map(TcpListener::accept) {
            self.traffic.connections += 1;
            client.set_nonblocking(true).expect("a socket can be non-blocking");
            client.set_nodelay(true).ok(); // Reading will show whether the client has disconnected.
            // Connecting must not delay the other connections: a server's backlog may be full.
            let target = self.settings.target.unwrap_or(self.target);
            let server = stream_socket(target).map(TcpStream::from).expect("a socket can be made");
            server.set_nonblocking(true).expect("a socket can be non-blocking");
            let mut connection = Connection {
                source: source.ip(),
                client,
                server,
                connecting: true,
                to_server: Pipe::default(),
                to_client: Pipe::default(),
                round_trip: 0,
            };
            match connect(&connection.server, &target) {
                Ok(()) | Err(Errno::INPROGRESS) => {}
                Err(_) => connection.fail(),
            }
            self.connections.push(connection);
        }
    }
}

#[derive(Clone, Copy)]
enum Side {
    Client,
    Server,
}

impl Connection {
    /// Reads what a socket has: bytes, its end, or the result of the connect.
    fn take(&mut self, side: Side, traffic: &mut Traffic, mangler: Option<&mut StdRng>) {
        let (stream, pipe, count) = match side {
            Side::Client => (&self.client, &mut self.to_server, &mut traffic.to_server),
            Side::Server => (&self.server, &mut self.to_client, &mut traffic.to_client),
        };
        if matches!(side, Side::Server) && self.connecting {
            match stream.take_error() {
                Ok(None) => {
                    self.connecting = false;
                    stream.set_nodelay(true).ok(); // As above.
                }
                _ => self.fail(),
            }
            return;
        }
        if pipe.end.is_some() {
            return;
        }
        let mut buffer = [0; 16 * 1024];
        let read = { stream }.read(&mut buffer);
        let now = Instant::now();
        match read {
            Ok(0) => pipe.end = Some((now, End::Close)),
            Ok(length) => {
                let mut chunk = buffer[..length].to_vec();
                if let Some(random) = mangler {
                    mangle(&mut chunk, random);
                }
                pipe.chunks.push_back((now, chunk.into()));
                count.bytes += length as u64;
                count.chunks += 1;
                if matches!(side, Side::Client) {
                    traffic.last_client_byte = Some(now);
                    self.round_trip = traffic.round_trips + 1;
                }
            }
            Err(error) if is_idle(&error) => {}
            Err(_) => pipe.end = Some((now, End::Reset)),
        }
    }

    /// The server cannot be reached. The client sees a reset, when the flow lets it through.
    fn fail(&mut self) {
        self.connecting = false;
        self.to_client.end.get_or_insert((Instant::now(), End::Reset));
        self.to_server.done = true;
    }

    fn reset(self) {
        reset(&self.client);
        reset(&self.server);
    }

    fn close(self) {
        for stream in [&self.client, &self.server] {
            stream.shutdown(Shutdown::Both).ok(); // The other side may have closed first.
        }
    }
}

impl Pipe {
    /// Writes what is due; returns when the next byte or the end of the connection is due.
    fn forward(&mut self, mut to: &TcpStream, flow: Flow, now: Instant) -> Option<Instant> {
        if flow == Flow::Discard {
            self.chunks.clear();
        }
        self.full = false;
        while let Some((arrived, bytes)) = self.chunks.front_mut().filter(|_| !self.done) {
            let (due, length) = match flow {
                Flow::Hold => return None,
                Flow::Delay(delay) => (*arrived + delay, bytes.len()),
                Flow::Trickle(every) => ((*arrived).max(self.sent.unwrap_or(*arrived)) + every, 1),
                Flow::Pass | Flow::Discard | Flow::Mangle(_) => (now, bytes.len()),
            };
            if due > now {
                return Some(due);
            }
            match to.write(&bytes.make_contiguous()[..length]) {
                Ok(written) => {
                    bytes.drain(..written);
                    self.sent = Some(now);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if is_idle(&error) => {
                    self.full = true;
                    return None;
                }
                Err(_) => {
                    self.done = true;
                    return None;
                }
            }
            if bytes.is_empty() {
                self.chunks.pop_front();
            }
        }
        let (ended, end) = self.end.filter(|_| !self.done)?;
        match flow {
            Flow::Hold => return None,
            Flow::Delay(delay) if ended + delay > now => return Some(ended + delay),
            _ => {}
        }
        self.done = true;
        match end {
            End::Close => {
                to.shutdown(Shutdown::Write).ok(); // The other side may have closed first.
            }
            End::Reset => reset(to),
        }
        None
    }

    /// Ends this direction if the other one shows that the connection is broken: a write failed, or a reset arrived.
    fn end_with(&mut self, other: &Self, now: Instant) {
        if !other.done {
            return;
        }
        match other.end {
            Some((_, End::Close)) if other.chunks.is_empty() => {}
            Some((_, End::Reset)) => self.done = true,
            _ => {
                self.end.get_or_insert((now, End::Reset));
            }
        }
    }
}

/// Bytes that have a meaning in a reply.
const SYNTAX: &[u8] = b"\r\n$*:>-_09x";

/// Leaves three of four chunks unchanged, so that the conversation goes on for a while.
fn mangle(chunk: &mut Vec<u8>, random: &mut StdRng) {
    let (one, other) = (random.random_range(0..chunk.len()), random.random_range(0..chunk.len()));
    let (from, to) = (one.min(other), one.max(other) + 1);
    match random.random_range(0..20) {
        0 => chunk[one] = random.random(),
        1 => chunk[one] ^= 1 << random.random_range(0..8),
        2 => drop(chunk.drain(from..to)),
        3 => drop(chunk.splice(from..from, chunk[from..to].to_vec())),
        4 => chunk.insert(one, SYNTAX[random.random_range(0..SYNTAX.len())]),
        _ => {}
    }
}

fn listen(port: u16) -> io::Result<TcpListener> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Resets a connection at once.
///
/// Dropping the socket is not enough. While another test starts a process, that process has a copy of every
/// descriptor for a moment, which keeps the connection open.
fn reset(stream: &TcpStream) {
    // A closed socket cannot be reset.
    set_socket_linger(stream, Some(Duration::ZERO)).ok();
    connect_unspec(stream).ok();
}

fn earliest(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}

/// A socket for the address. Processes that tests start meanwhile do not inherit it; otherwise they would keep the
/// connection open.
#[cfg(target_os = "linux")]
fn stream_socket(target: SocketAddr) -> Result<OwnedFd, Errno> {
    let flags = rustix::net::SocketFlags::CLOEXEC;
    rustix::net::socket_with(family(target), SocketType::STREAM, flags, None)
}

/// As on Linux, except for the moment between the two calls.
#[cfg(not(target_os = "linux"))]
fn stream_socket(target: SocketAddr) -> Result<OwnedFd, Errno> {
    let socket = rustix::net::socket(family(target), SocketType::STREAM, None)?;
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    Ok(socket)
}

fn family(target: SocketAddr) -> AddressFamily {
    if target.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 }
}

/// Whether the socket works and merely has nothing to do now.
fn is_idle(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}
