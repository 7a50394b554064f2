//! The threads that compute responses which have to wait for Redis.

use std::io::{self, Read};
use std::os::unix::net::UnixStream;

use crossbeam_channel::{Receiver, Sender, bounded, select};

use super::message::Response;
use crate::base::{caught, named_thread};

/// How many requests may wait for a thread.
const BACKLOG: usize = 32;

pub(super) type Work = Box<dyn FnOnce() -> Response + Send>;

/// The work, where its response goes, and a socket that is closed when it has ended.
type Assignment = (Work, Sender<Response>, UnixStream);

/// The threads end once this is dropped. Nothing joins them, so a long request cannot delay the program's exit.
pub(super) struct Workers {
    /// One for each thread, which takes work only while that is idle.
    threads: Vec<Sender<Assignment>>,
    backlog: Sender<Assignment>,
}

/// A response in the making. Dropping it cancels work that has not started.
pub(super) struct PendingResponse {
    /// Becomes readable when the work has ended.
    pub(super) done: UnixStream,
    response: Receiver<Response>,
}

impl Workers {
    pub(super) fn start(count: usize) -> io::Result<Self> {
        let (backlog, waiting) = bounded(BACKLOG);
        let mut threads = Vec::new();
        for _ in 0..count {
            let (thread, own) = bounded(0);
            let waiting = waiting.clone();
            named_thread("tr-http-worker").spawn(move || serve(&own, &waiting))?;
            threads.push(thread);
        }
        Ok(Self { threads, backlog })
    }

    /// Returns `None` if the backlog is full.
    pub(super) fn submit(&self, work: Work) -> io::Result<Option<PendingResponse>> {
        let (done, worker_end) = UnixStream::pair()?;
        worker_end.set_nonblocking(true)?;
        let (sender, response) = bounded(1);

        // The first idle thread gets it. The allocator keeps memory for each thread, so taking turns would multiply that.
        let mut assignment = (work, sender, worker_end);
        for taker in self.threads.iter().chain([&self.backlog]) {
            match taker.try_send(assignment) {
                Ok(()) => return Ok(Some(PendingResponse { done, response })),
                Err(refused) => assignment = refused.into_inner(),
            }
        }
        Ok(None)
    }
}

fn serve(own: &Receiver<Assignment>, backlog: &Receiver<Assignment>) {
    while let Ok((work, sender, mut done)) =
        select! { recv(own) -> next => next, recv(backlog) -> next => next }
    {
        let is_cancelled = matches!(done.read(&mut [0]), Ok(0));
        if !is_cancelled && let Ok(response) = caught(work) {
            // The client may have timed out.
            sender.send(response).ok();
        }
    }
}

impl PendingResponse {
    /// Call it once `done` is readable.
    pub(super) fn take(&self) -> Response {
        let panicked = |_| Response::text("500 Internal Server Error", "the request failed; see the log");
        self.response.try_recv().unwrap_or_else(panicked)
    }
}
