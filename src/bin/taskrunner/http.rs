//! `--http`: whether this instance leads, and whether it is healthy, for programs in any language.
//!
//! One thread serves all clients and waits for none of them, so that slow ones hold up nobody.

mod job_metrics;

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use job_metrics::JobMetrics;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use taskrunner::election::{Elector, Role, RunLog};

use crate::lines::{JsonObject, one_line, unix_us};
use crate::output::{CliError, io_error};
use crate::secrets::redact;

/// How long a client may take for its request and for reading the answer.
const CLIENT_LIMIT: Duration = Duration::from_secs(5);
/// With more clients at once, the one that has been there for longest has to go.
const MAX_CLIENTS: usize = 64;
/// The longest request line with all headers.
const LONGEST_REQUEST: usize = 16 << 10;
/// How long to wait after the system has refused a connection, as when too many files are open.
const REFUSED_PAUSE: Duration = Duration::from_millis(50);

/// Answers until it is dropped.
pub(crate) struct HttpServer {
    /// Closing it ends the thread.
    stop: Option<UnixStream>,
    thread: Option<JoinHandle<()>>,
}

/// The address of `--http`, bound before the election begins, so that a wrong one prevents that.
pub(crate) struct BoundAddress {
    listener: TcpListener,
    runs: Option<RunLog>,
}

/// What the responses report on.
struct Subject {
    elector: Arc<Elector>,
    job: JobMetrics,
}

impl BoundAddress {
    pub(crate) fn new(address: &str) -> Result<Self, CliError> {
        let bind = || {
            let listener = TcpListener::bind(address)?;
            listener.set_nonblocking(true)?;
            if address.ends_with(":0") {
                log::warn!("--http: port 0 picks any free port; listening on {}", listener.local_addr()?);
            }
            Ok(Self { listener, runs: None })
        };
        bind().map_err(|error: io::Error| {
            CliError::Usage(format!("--http: cannot listen on {address:?}: {error}"))
        })
    }

    /// Adds the job's last success and next due time to `/metrics`.
    pub(crate) fn with_runs(self, runs: RunLog) -> Self {
        Self { runs: Some(runs), ..self }
    }

    pub(crate) fn serve(self, elector: Arc<Elector>) -> Result<HttpServer, CliError> {
        let start = || {
            let (stop, stopped) = UnixStream::pair()?;
            let job = self.runs.map(JobMetrics::watch).transpose()?.unwrap_or_default();
            let serve = move || serve(&self.listener, &stopped, &Subject { elector, job });
            let thread = thread::Builder::new().name("tr-http".to_owned()).spawn(serve)?;
            Ok(HttpServer { stop: Some(stop), thread: Some(thread) })
        };
        start().map_err(|error| io_error("cannot start the HTTP server", &error))
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        drop(self.stop.take());
        // If it has panicked, the panic's message has been printed.
        self.thread.take().map(JoinHandle::join);
    }
}

fn serve(listener: &TcpListener, stop: &UnixStream, subject: &Subject) {
    // The oldest first.
    let mut clients: Vec<HttpClient> = Vec::new();
    loop {
        let now = Instant::now();
        clients.retain(|client| now < client.until);
        let timeout = clients.first().map(|client| client.until - now);
        let timeout = timeout.map(|it| Timespec::try_from(it).expect("a few seconds"));
        let mut polled = vec![PollFd::new(stop, PollFlags::IN), PollFd::new(listener, PollFlags::IN)];
        polled.extend(clients.iter().map(|client| PollFd::new(&client.stream, client.waits_for())));
        // A signal can end it early. Then nothing is ready.
        poll(&mut polled, timeout.as_ref()).ok();
        let ready: Vec<_> = polled.iter().map(|it| !it.revents().is_empty()).collect();
        if ready[0] {
            return;
        }
        let mut is_ready = ready[2..].iter();
        clients.retain_mut(|client| !is_ready.next().expect("one for each client") || client.go_on(subject));
        // Those who are here already come first, so this takes only a limited number of new ones at a time.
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
        clients.drain(..clients.len().saturating_sub(MAX_CLIENTS));
    }
}

/// A connection, which serves one request.
struct HttpClient {
    stream: TcpStream,
    until: Instant,
    request: Vec<u8>,
    /// What is left to send, once the request is complete.
    answer: Option<Vec<u8>>,
}

impl HttpClient {
    fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self { stream, until: Instant::now() + CLIENT_LIMIT, request: Vec::new(), answer: None })
    }

    fn waits_for(&self) -> PollFlags {
        let sends = self.answer.as_ref().is_some_and(|answer| !answer.is_empty());
        if sends { PollFlags::OUT } else { PollFlags::IN }
    }

    /// Does the next step. Returns whether there is another one.
    fn go_on(&mut self, subject: &Subject) -> bool {
        match self.step(subject) {
            Ok(goes_on) => goes_on,
            Err(error) => matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted),
        }
    }

    fn step(&mut self, subject: &Subject) -> io::Result<bool> {
        let mut part = [0; 4096];
        match &mut self.answer {
            Some(answer) if !answer.is_empty() => {
                let sent = self.stream.write(answer)?;
                answer.drain(..sent);
                if answer.is_empty() {
                    self.stream.shutdown(Shutdown::Write)?;
                }
                Ok(true)
            }
            // The client closes first: if this side did, what is still unread here could destroy the answer on its way.
            Some(_) => Ok(self.stream.read(&mut part)? > 0),
            None => {
                let read = self.stream.read(&mut part)?;
                self.request.extend_from_slice(&part[..read]);
                self.answer = answer(&self.request, subject);
                // An answer about the leadership must not wait.
                if self.answer.is_some() { self.step(subject) } else { Ok(read > 0) }
            }
        }
    }
}

struct Response {
    status: &'static str,
    content_type: &'static str,
    body: String,
}

impl Response {
    fn text(status: &'static str, body: impl AsRef<str>) -> Self {
        Self { status, content_type: "text/plain", body: format!("{}\n", one_line(body.as_ref())) }
    }
}

/// The answer to a request, or `None` if the request is not complete yet.
fn answer(request: &[u8], subject: &Subject) -> Option<Vec<u8>> {
    let mut headers = [httparse::EMPTY_HEADER; 100];
    let mut parsed = httparse::Request::new(&mut headers);
    let Response { status, content_type, body } = match parsed.parse(request) {
        Ok(httparse::Status::Partial) if request.len() < LONGEST_REQUEST => return None,
        Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
            Response::text("431 Request Header Fields Too Large", "the request is too long")
        }
        Err(error) => Response::text("400 Bad Request", format!("this is no HTTP request: {error}")),
        Ok(httparse::Status::Complete(_)) if !matches!(parsed.method, Some("GET" | "HEAD")) => {
            Response::text("405 Method Not Allowed", "only GET and HEAD are answered")
        }
        Ok(httparse::Status::Complete(_)) => {
            let path = parsed.path.and_then(|path| path.split('?').next()).unwrap_or_default();
            answer_path(path, subject)
        }
    };
    let body = redact(body);
    let body_length = body.len();
    let body = if parsed.method == Some("HEAD") { "" } else { &body };
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {body_length}\r\n\
         Cache-Control: no-store\r\nConnection: close\r\n\r\n"
    );
    Some((head + body).into_bytes())
}

fn answer_path(path: &str, Subject { elector, job }: &Subject) -> Response {
    match path {
        "/" => Response { status: "200 OK", content_type: "application/json", body: state(elector) + "\n" },
        // Compared with the clock now, not when the request came in.
        "/leader" => match elector.leadership() {
            Some(leadership) => Response::text("200 OK", leadership.token().to_string()),
            None => Response::text("503 Service Unavailable", "this instance does not lead"),
        },
        "/livez" => match elector.health() {
            Ok(()) => Response::text("200 OK", "ok"),
            Err(error) => Response::text("503 Service Unavailable", error.to_string()),
        },
        "/metrics" => {
            let content_type = "text/plain; version=0.0.4";
            Response { status: "200 OK", content_type, body: elector.metrics() + &job.text() }
        }
        _ => Response::text("404 Not Found", "there are /, /leader, /livez and /metrics"),
    }
}

/// The state of this instance as a JSON object.
fn state(elector: &Elector) -> String {
    let status = elector.status();
    let role = match status.role {
        Role::Leader => "leader",
        Role::Releasing => "releasing",
        Role::Stopped => "stopped",
        _ => "follower",
    };
    let leads_for_ms = u64::try_from(status.remaining.as_millis()).unwrap_or(u64::MAX);
    let is_new = |(_, at): &(_, _)| status.failing_since.is_some_and(|since| *at >= since);
    let error = status.last_error.filter(is_new).map(|(error, _)| error.to_string());
    // A follower that asks in vain does not know who leads now.
    let leader = status.leader.filter(|_| status.failing_since.is_none() || status.token.is_some());
    JsonObject::new("group", elector.group())
        .field("id", elector.id())
        .field("role", role)
        .field("leader", leader.as_ref().map(|leader| leader.id.as_str()))
        .field("leader_name", leader.as_ref().and_then(|leader| leader.name()))
        .field("token", leader.as_ref().and_then(|leader| leader.token))
        .field("leads_for_ms", status.token.map(|_| leads_for_ms))
        .field("failing_since_us", status.failing_since.map(|since| unix_us(since.to_system_time())))
        .field("error", error)
        .end()
}
