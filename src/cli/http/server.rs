//! The connections. One thread serves them all and never blocks on one, so slow clients hold up nobody.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::message::{Request, Response};
use super::workers::{PendingResponse, Work, Workers};
use crate::base::{Instant, named_thread};

/// How long a client may take to send its request and read an immediate response.
const CLIENT_LIMIT: Duration = Duration::from_secs(5);
/// How long a worker may take, and then how long the client may take to read its response.
const WORK_LIMIT: Duration = Duration::from_secs(30);
/// Beyond this, the clients that are closest to their deadlines are dropped.
const MAX_CLIENTS: usize = 64;
/// How long to wait after the system has refused a connection, as when too many files are open.
const REFUSED_PAUSE: Duration = Duration::from_millis(50);

/// Serves until it is dropped.
pub(crate) struct HttpServer {
    /// Closing it ends the thread.
    stop: Option<UnixStream>,
    thread: Option<JoinHandle<()>>,
}

pub(crate) enum Reply {
    Now(Response),
    /// Runs on a worker thread, and may block. If it takes too long, the client gets `on_timeout`.
    Later {
        work: Work,
        on_timeout: Response,
    },
}

struct Service {
    handler: Box<dyn Fn(Request) -> Reply + Send>,
    workers: Workers,
}

impl HttpServer {
    /// The most files that a server without workers has open. It accepts new clients before it drops the surplus.
    pub(crate) const MAX_OPEN_FILES: u64 = 2 * MAX_CLIENTS as u64 + 3;

    /// The handler must not block.
    pub(crate) fn start(
        listener: TcpListener,
        workers: usize,
        handler: impl Fn(Request) -> Reply + Send + 'static,
    ) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let (stop, stopped) = UnixStream::pair()?;
        let service = Service { handler: Box::new(handler), workers: Workers::start(workers)? };
        let serve = move || serve(&listener, &stopped, &service);
        let thread = named_thread("tr-http").spawn(serve)?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        drop(self.stop.take());
        // If it has panicked, the panic's message has been printed.
        self.thread.take().map(JoinHandle::join);
    }
}

fn serve(listener: &TcpListener, stop: &UnixStream, service: &Service) {
    let mut clients: Vec<HttpClient> = Vec::new();
    loop {
        let now = Instant::now();
        clients.retain_mut(|client| now < client.deadline || client.time_out());
        clients.sort_by_key(|client| client.deadline);
        clients.drain(..clients.len().saturating_sub(MAX_CLIENTS));
        let timeout = clients.first().map(|client| client.deadline.saturating_duration_since(now));
        let timeout = timeout.map(|it| Timespec::try_from(it).expect("a few seconds"));
        let mut polled = vec![PollFd::new(stop, PollFlags::IN), PollFd::new(listener, PollFlags::IN)];
        polled.extend(clients.iter().map(HttpClient::waits_for));
        // A signal can end it early. Then nothing is ready.
        poll(&mut polled, timeout.as_ref()).ok();
        let ready: Vec<_> = polled.iter().map(|it| !it.revents().is_empty()).collect();
        if ready[0] {
            return;
        }
        let mut is_ready = ready[2..].iter();
        clients
            .retain_mut(|client| !is_ready.next().expect("one for each client") || client.advance(service));
        // Connected clients come first, so accept only a limited number at a time.
        for _ in 0..MAX_CLIENTS {
            match listener.accept().and_then(|(stream, _)| HttpClient::new(stream)) {
                Ok(client) => clients.push(client),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => {
                    thread::sleep(REFUSED_PAUSE);
                    break;
                }
            }
        }
    }
}

/// A connection, which serves one request.
struct HttpClient {
    stream: TcpStream,
    deadline: Instant,
    phase: Phase,
    wants_body: bool,
}

enum Phase {
    /// Holds the request so far.
    Reading(Vec<u8>),
    /// Also holds what to send after a timeout.
    Working(PendingResponse, Vec<u8>),
    /// Holds what is left to send.
    Writing(Vec<u8>),
    /// The client closes first. Closing with unread input would reset the connection, and could lose the response.
    Closing,
}

impl HttpClient {
    fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        let deadline = Instant::now() + CLIENT_LIMIT;
        Ok(Self { stream, deadline, phase: Phase::Reading(Vec::new()), wants_body: true })
    }

    fn waits_for(&self) -> PollFd<'_> {
        match &self.phase {
            Phase::Reading(_) | Phase::Closing => PollFd::new(&self.stream, PollFlags::IN),
            Phase::Working(pending, _) => PollFd::new(&pending.done, PollFlags::IN),
            Phase::Writing(_) => PollFd::new(&self.stream, PollFlags::OUT),
        }
    }

    /// Returns whether the connection stays open, to report the timeout.
    fn time_out(&mut self) -> bool {
        let Phase::Working(_, on_timeout) = &self.phase else { return false };
        (self.phase, self.deadline) = (Phase::Writing(on_timeout.clone()), Instant::now() + CLIENT_LIMIT);
        true
    }

    /// Takes the next step. Returns whether there is another one.
    fn advance(&mut self, service: &Service) -> bool {
        self.step(service)
            .unwrap_or_else(|error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted))
    }

    fn step(&mut self, service: &Service) -> io::Result<bool> {
        let mut part = [0; 4096];
        let reply = match &mut self.phase {
            Phase::Reading(bytes) => {
                let read = self.stream.read(&mut part)?;
                bytes.extend_from_slice(&part[..read]);
                self.wants_body = !bytes.starts_with(b"HEAD ");
                match Request::parse(bytes) {
                    Ok(None) => return Ok(read > 0),
                    Ok(Some(request)) => (service.handler)(request),
                    Err(response) => Reply::Now(response),
                }
            }
            Phase::Working(pending, _) => {
                self.deadline = Instant::now() + WORK_LIMIT;
                Reply::Now(pending.take())
            }
            Phase::Writing(bytes) => {
                let sent = self.stream.write(bytes)?;
                bytes.drain(..sent);
                if bytes.is_empty() {
                    self.stream.shutdown(Shutdown::Write)?;
                    self.phase = Phase::Closing;
                    self.deadline = self.deadline.min(Instant::now() + CLIENT_LIMIT);
                }
                return Ok(true);
            }
            Phase::Closing => return Ok(self.stream.read(&mut part)? > 0),
        };
        let response = match reply {
            Reply::Now(response) => response,
            Reply::Later { work, on_timeout } => match service.workers.submit(work)? {
                Some(pending) => {
                    (self.phase, self.deadline) = (
                        Phase::Working(pending, on_timeout.encode(self.wants_body)),
                        Instant::now() + WORK_LIMIT,
                    );
                    return Ok(true);
                }
                None => Response::text("503 Service Unavailable", "too many requests at once; try again"),
            },
        };
        self.phase = Phase::Writing(response.encode(self.wants_body));
        // A response about the leadership must not wait for the next poll.
        self.step(service)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_whose_work_times_out_gets_the_handlers_fallback() -> io::Result<()> {
        let (_release, released) = crossbeam_channel::bounded::<()>(0);
        let handler = move |_| {
            let released = released.clone();
            let work = Box::new(move || Response::text("200 OK", format!("{:?}", released.recv())));
            Reply::Later { work, on_timeout: Response::redirect("./later") }
        };
        let service = Service { handler: Box::new(handler), workers: Workers::start(1)? };
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let mut browser = TcpStream::connect(listener.local_addr()?)?;
        browser.write_all(b"POST / HTTP/1.1\r\n\r\n")?;
        let mut client = HttpClient::new(listener.accept()?.0)?;
        client.stream.set_nonblocking(false)?;
        assert!(client.advance(&service) && client.time_out() && client.advance(&service));
        drop(client);
        assert!(io::read_to_string(browser)?.contains("Location: ./later\r\n"));
        Ok(())
    }
}
