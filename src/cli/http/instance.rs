//! `--http`: whether this instance leads, and whether it is healthy, for programs in any language.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use super::job_metrics::JobMetrics;
use super::message::{Request, Response};
use super::server::{HttpServer, Reply};
use crate::base::{millis, unix_us};
use crate::cli::output::{CliError, JsonObject, io_error};
use crate::election::{Elector, Error, Role, Shards};
use crate::jobs::RunLog;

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
        let jobs = runs.map(JobMetrics::of_command).transpose().map_err(cannot_start)?;
        self.start(Instance::Elector(elector), jobs.unwrap_or_default())
    }

    /// For a machine of a crontab. `runs` is the log of the crontab's group.
    pub(crate) fn serve_crontab(self, shards: Arc<Shards>, runs: RunLog) -> Result<HttpServer, CliError> {
        let jobs = JobMetrics::of_crontab(&shards, runs).map_err(cannot_start)?;
        self.start(Instance::Crontab(shards), jobs)
    }

    fn start(self, instance: Instance, jobs: JobMetrics) -> Result<HttpServer, CliError> {
        let handler = move |request| Reply::Now(respond(&request, &instance, &jobs));
        HttpServer::start(self.listener, 0, handler).map_err(cannot_start)
    }
}

enum Instance {
    Elector(Arc<Elector>),
    /// It has a lease for each job, so it is neither a leader nor a follower.
    Crontab(Arc<Shards>),
}

impl Instance {
    fn state(&self) -> String {
        match self {
            Self::Elector(elector) => elector_state(elector),
            Self::Crontab(shards) => crontab_state(shards),
        }
    }

    fn health(&self) -> Result<(), Error> {
        match self {
            Self::Elector(elector) => elector.health(),
            Self::Crontab(shards) => shards.health(),
        }
    }

    fn metrics(&self) -> String {
        match self {
            Self::Elector(elector) => elector.metrics(),
            Self::Crontab(shards) => shards.metrics(),
        }
    }
}

fn cannot_start(error: io::Error) -> CliError {
    io_error("cannot start the HTTP server", &error)
}

fn respond(request: &Request, instance: &Instance, jobs: &JobMetrics) -> Response {
    if !request.is_read() {
        return Response::text("405 Method Not Allowed", "only GET and HEAD are answered");
    }
    match (request.path.as_str(), instance) {
        ("/", _) => Response::new("200 OK", "application/json", instance.state() + "\n"),
        // Compared with the clock now, not when the request came in.
        ("/leader", Instance::Elector(elector)) => match elector.leadership() {
            Some(leadership) => Response::text("200 OK", leadership.token().to_string()),
            None => Response::text("503 Service Unavailable", "this instance does not lead"),
        },
        ("/livez", _) => match instance.health() {
            Ok(()) => Response::text("200 OK", "ok"),
            Err(error) => Response::text("503 Service Unavailable", error.to_string()),
        },
        ("/metrics", _) => Response::metrics(instance.metrics() + &jobs.text()),
        (_, Instance::Elector(_)) => {
            Response::text("404 Not Found", "there are /, /leader, /livez and /metrics")
        }
        (_, Instance::Crontab(_)) => Response::text("404 Not Found", "there are /, /livez and /metrics"),
    }
}

/// The state of a crontab's machine as a JSON object.
fn crontab_state(shards: &Shards) -> String {
    let status = shards.status();
    let error = status.last_error.filter(|(_, at)| status.failing_since.is_some_and(|since| *at >= since));
    JsonObject::new("group", shards.group())
        .field("id", shards.id())
        .field("jobs", status.known)
        .field("held", status.held)
        .field("failing_since_us", status.failing_since.map(|since| unix_us(since.to_system_time())))
        .field("error", error.map(|(error, _)| error.to_string()))
        .end()
}

/// The state of an elector as a JSON object.
fn elector_state(elector: &Elector) -> String {
    let status = elector.status();
    let role = match status.role {
        Role::Leader => "leader",
        Role::Releasing => "releasing",
        Role::Stopped => "stopped",
        Role::Follower => "follower",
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
        .field("leads_for_ms", status.token.map(|_| millis(status.remaining)))
        .field("failing_since_us", status.failing_since.map(|since| unix_us(since.to_system_time())))
        .field("error", error)
        .end()
}
