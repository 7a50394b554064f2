//! A `tiny_http` server that outlives its terms.

use std::time::Duration;
use taskrunner::election::{Leadership, WorkResult};
use tiny_http::{Response, Server};

pub fn serve(server: &Server, leadership: &Leadership) -> WorkResult {
    loop {
        leadership.alive();
        let receive = || server.recv_timeout(Duration::from_secs(1));
        // `None` is a timeout or an `unblock`, possibly from an earlier term.
        if let Some(request) = leadership.interruptible(receive, || server.unblock())?? {
            _ = request.respond(Response::from_string("hello")); // A lost client must not fail the job.
        }
    }
}
