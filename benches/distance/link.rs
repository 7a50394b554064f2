//! A fresh server, and the way to it from some milliseconds away.

use std::fmt;
use std::time::Duration;

use harness::bench::proxy;
use harness::{Relay, Server, cluster};

#[derive(Clone, Copy)]
pub(crate) struct Distance {
    nominal_ms: u64,
    /// The measured time of a `PING`.
    pub(crate) round_trip_ms: f64,
}

impl Distance {
    /// Prints the round trip, to which the proxy's own work adds a little.
    pub(crate) fn measure(server: &Server, nominal_ms: u64) -> Self {
        let proxy = start_proxy(server, nominal_ms);
        let round_trip_ms = proxy::round_trip_ms(proxy.address.port()).expect("the proxy works");
        println!("From {nominal_ms} ms away, a `PING` took {round_trip_ms:.2} ms.");
        Self { nominal_ms, round_trip_ms }
    }
}

impl fmt::Display for Distance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms away", self.nominal_ms)
    }
}

pub(crate) struct Link {
    /// The URL for producers.
    pub(crate) near: String,
    /// The URL for the runner.
    pub(crate) far: String,
    _proxy: Relay,
    pub(crate) server: Server,
}

impl Link {
    pub(crate) fn to_server(distance: Distance) -> Self {
        Self::new("redis", Server::start(), distance)
    }

    /// The cluster has one node, so no redirect leads past the proxy.
    pub(crate) fn to_cluster(distance: Distance) -> Self {
        let node = Server::with(&["--cluster-enabled", "yes"]);
        cluster::join(&[(&node, node.port())]);
        Self::new("redis-cluster", node, distance)
    }

    fn new(scheme: &str, server: Server, distance: Distance) -> Self {
        let proxy = start_proxy(&server, distance.nominal_ms);
        let near = format!("{scheme}://{}", server.address());
        let far = format!("{scheme}://{}", proxy.address);
        Self { near, far, _proxy: proxy, server }
    }
}

fn start_proxy(server: &Server, round_trip_ms: u64) -> Relay {
    proxy::start(server, Duration::from_millis(round_trip_ms) / 2)
}
