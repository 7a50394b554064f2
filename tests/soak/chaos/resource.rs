//! The resource that the jobs write to through a fence. It is a server that no fault touches.

use harness::{CAP, Flow, Proxy, Server};
use redis::{Client, Connection, RedisResult};
use serde::{Deserialize, Serialize};
use taskrunner::election::{ErrorKind, Fence, Leadership};

use super::MS;
use super::record::Event;

pub(super) struct Resource {
    server: Server,
    slow_route: Proxy,
}

#[derive(Deserialize, Serialize)]
pub(super) struct ResourceUrls {
    pub(super) direct: String,
    /// A write on this route usually arrives after the next leader's first.
    pub(super) slow: String,
}

impl Resource {
    pub(super) fn start() -> Self {
        let server = Server::start();
        let slow_route = Proxy::start(server.address());
        slow_route.set(Flow::Delay(500 * MS), Flow::Pass);
        Self { server, slow_route }
    }

    pub(super) fn urls(&self) -> ResourceUrls {
        ResourceUrls { direct: self.server.url(), slow: self.slow_route.url() }
    }
}

/// Replaces the job's value with the term's token, and returns what to record.
pub(super) fn write(url: &str, job: &str, leadership: &Leadership) -> Event {
    let (fence, token) = (Fence::by_key(leadership, format!("{job}:fence")), leadership.token());
    match connect(url)
        .map(|mut connection| fence.query(&mut connection, &[job], redis::pipe().getset(job, token)))
    {
        Ok(Ok((replaced,))) => Event::Wrote { job: job.to_owned(), token, replaced },
        Ok(Err(error)) if error.kind() == ErrorKind::NotLeading => Event::FencedOff,
        // A freeze of this process can interrupt the call.
        Ok(Err(error)) => Event::Error { kind: format!("{:?}", error.kind()), message: error.to_string() },
        Err(error) => Event::Trouble(format!("the resource is unreachable: {error}")),
    }
}

/// Connects without a round trip, so that a write on the slow route is sent while its lease lasts.
fn connect(url: &str) -> RedisResult<Connection> {
    let info: redis::ConnectionInfo = url.parse()?;
    let settings = info.redis_settings().clone().set_skip_set_lib_name();
    let connection = Client::open(info.set_redis_settings(settings))?.get_connection_with_timeout(CAP)?;
    connection.set_read_timeout(Some(CAP))?;
    Ok(connection)
}
