//! The threads that compute responses which have to wait for Redis.

use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::thread;

use crossbeam_channel::{Receiver, Sender, bounded};

use super::message::Response;
use crate::base::caught;

/// How many requests may wait for a thread.
const BACKLOG: usize = 32;

pub(super) type Work = Box<dyn FnOnce() -> Response + Send>;

/// The threads end once this is dropped. Nothing joins them, so a long request cannot delay the program's exit.
pub(super) struct Workers(Sender<(Work, Sender<Response>, UnixStream)>);

/// A response in the making. Dropping it cancels work that has not started.
pub(super) struct PendingResponse {
    /// Becomes readable when the work has ended.
    pub(super) done: UnixStream,
    response: Receiver<Response>,
}

impl Workers {
    pub(super) fn start(count: usize) -> io::Result<Self> {
        let (sender, backlog) = bounded::<(Work, Sender<Response>, UnixStream)>(BACKLOG);
        for _ in 0..count {
            let backlog = backlog.clone();
            thread::Builder::new().name("tr-http-worker".to_owned()).spawn(move || {
                for (work, sender, mut done) in backlog {
                    let is_cancelled = matches!(done.read(&mut [0]), Ok(0));
                    if !is_cancelled && let Ok(response) = caught(work) {
                        // The client may have timed out.
                        sender.send(response).ok();
                    }
                }
            })?;
        }
        Ok(Self(sender))
    }

    /// Returns `None` if the backlog is full.
    pub(super) fn submit(&self, work: Work) -> io::Result<Option<PendingResponse>> {
        let (done, worker_end) = UnixStream::pair()?;
        worker_end.set_nonblocking(true)?;
        let (sender, response) = bounded(1);
        Ok(self.0.try_send((work, sender, worker_end)).ok().map(|()| PendingResponse { done, response }))
    }
}

impl PendingResponse {
    /// Call it once `done` is readable.
    pub(super) fn take(&self) -> Response {
        let panicked = |_| Response::text("500 Internal Server Error", "the request failed; see the log");
        self.response.try_recv().unwrap_or_else(panicked)
    }
}
