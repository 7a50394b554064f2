//! `--http`: whether this instance leads, and whether it is healthy, for programs in any language.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use taskrunner::election::{Elector, Role, RunLog};

use super::job_metrics::JobMetrics;
use super::message::{Request, Response};
use super::server::{HttpServer, Reply};
use crate::json::JsonObject;
use crate::lines::unix_us;
use crate::output::{CliError, io_error};
use crate::status::whole_ms;

/// The address of `--http`, bound before the election begins, so that a wrong one prevents that.
pub(crate) struct BoundAddress {
    listener: TcpListener,
}

impl BoundAddress {
    pub(crate) fn new(address: &str) -> Result<Self, CliError> {
        let bind = || {
            let listener = TcpListener::bind(address)?;
            if address.ends_with(":0") {
                log::warn!("--http: port 0 picks any free port; listening on {}", listener.local_addr()?);
            }
            Ok(Self { listener })
        };
        bind().map_err(|error: io::Error| {
            CliError::Usage(format!("--http: cannot listen on {address:?}: {error}"))
        })
    }

    /// With `runs`, `/metrics` also has the job's last success, next due time and standbys.
    pub(crate) fn serve(self, elector: Arc<Elector>, runs: Option<RunLog>) -> Result<HttpServer, CliError> {
        let start = || {
            let job = runs.map(JobMetrics::watch).transpose()?.unwrap_or_default();
            HttpServer::start(self.listener, 0, move |request| Reply::Now(respond(&request, &elector, &job)))
        };
        start().map_err(|error| io_error("cannot start the HTTP server", &error))
    }
}

fn respond(request: &Request, elector: &Elector, job: &JobMetrics) -> Response {
    if !request.is_read() {
        return Response::text("405 Method Not Allowed", "only GET and HEAD are answered");
    }
    match request.path.as_str() {
        "/" => Response::new("200 OK", "application/json", state(elector) + "\n"),
        // Compared with the clock now, not when the request came in.
        "/leader" => match elector.leadership() {
            Some(leadership) => Response::text("200 OK", leadership.token().to_string()),
            None => Response::text("503 Service Unavailable", "this instance does not lead"),
        },
        "/livez" => match elector.health() {
            Ok(()) => Response::text("200 OK", "ok"),
            Err(error) => Response::text("503 Service Unavailable", error.to_string()),
        },
        "/metrics" => Response::metrics(elector.metrics() + &job.text()),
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
        .field("leads_for_ms", status.token.map(|_| whole_ms(status.remaining)))
        .field("failing_since_us", status.failing_since.map(|since| unix_us(since.to_system_time())))
        .field("error", error)
        .end()
}
