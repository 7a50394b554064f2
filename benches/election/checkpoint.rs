//! How long it takes to save a checkpoint, beside a `put` to etcd that a comparison guards.
//!
//! etcd syncs each write to disk, and Redis does not. etcd is called through its JSON gateway, over one connection.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use harness::bench::proxy::round_trip_ms;
use harness::bench::report::{self, Goal, median, number};
use harness::electors::{builder, leads};
use harness::replicas::Replicas;
use harness::{Proxy, Server};

use crate::etcd::EtcdGroup;
use crate::group::TIMEOUT;

/// Puts `4096` into `cursor` if `leader` is `me`. The gateway takes bytes in base64.
const GUARDED_PUT: &str = r#"{"compare":[{"key":"bGVhZGVy","target":"VALUE","value":"bWU="}],
    "success":[{"requestPut":{"key":"Y3Vyc29y","value":"NDA5Ng=="}}]}"#;
const PUT_LEADER: &str = r#"{"key":"bGVhZGVy","value":"bWU="}"#;

pub(crate) fn measure(quick: bool) {
    let calls = if quick { 50 } else { 2000 };
    let (alone, replicated) = (Server::start(), Replicas::start(1));
    let etcd = EtcdGroup::version().map(|version| (version, guarded_put_ms(calls)));

    report::header(&["Saving a checkpoint", "median, ms", "times as fast as etcd"]);
    for (label, server) in [("one server", &alone), ("with a replica", &replicated.master)] {
        let took = save_ms(&server.url(), calls);
        let ratio = etcd.as_ref().map(|(_, put)| Goal::AtLeast(2.0).cell(put / took));
        report::row(label, [number(took), ratio.unwrap_or_default()]);
    }
    if let Some((version, took)) = etcd {
        report::row(&format!("etcd {version}, which syncs to disk"), [number(took), String::new()]);
    }

    report::header(&["A save over a slow link", "round trips to the primary"]);
    for (label, server) in [("one server", &alone), ("with a replica", &replicated.master)] {
        let link = Proxy::to(server);
        link.delay(Duration::from_millis(10));
        let round_trip = round_trip_ms(link.port()).expect("the server answers");
        report::row(label, [Goal::AtMost(1.2).cell(save_ms(&link.url(), 50) / round_trip)]);
    }
}

fn save_ms(url: &str, calls: usize) -> f64 {
    let elector = builder(url, "checkpoint").start().expect("good options");
    let leadership = leads(&elector);
    median_ms(calls, || leadership.save_checkpoint("4096").expect("it leads"))
}

fn guarded_put_ms(calls: usize) -> f64 {
    let etcd = EtcdGroup::start(0);
    let stream = TcpStream::connect(etcd.address()).expect("etcd listens");
    stream.set_nodelay(true).and_then(|()| stream.set_read_timeout(Some(TIMEOUT))).expect("socket options");
    let mut stream = BufReader::new(stream);
    post(&mut stream, "put", PUT_LEADER);
    median_ms(calls, || assert!(post(&mut stream, "txn", GUARDED_PUT).contains(r#""succeeded":true"#)))
}

/// Returns the body of the response.
fn post(stream: &mut BufReader<TcpStream>, method: &str, body: &str) -> String {
    let request = format!(
        "POST /v3/kv/{method} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.get_mut().write_all(request.as_bytes()).expect("etcd reads");

    let headers = stream.lines().map(|line| line.expect("etcd answers")).take_while(|line| !line.is_empty());
    let length = headers.filter_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok()).last();
    let mut response = String::new();
    stream.take(length.expect("a length")).read_to_string(&mut response).expect("etcd answers");
    response
}

fn median_ms(calls: usize, mut call: impl FnMut()) -> f64 {
    let times = (0..calls).map(|_| {
        let began = Instant::now();
        call();
        began.elapsed().as_secs_f64() * 1000.0
    });
    median(&Vec::from_iter(times))
}
