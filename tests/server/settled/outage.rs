//! Redis is unreachable. An instance that still leads keeps reconnecting quickly, since that bounds an overlap if Redis returns
//! without the lease. The others back off.

use std::thread;
use std::time::{Duration, Instant};

use harness::electors::side_by_side;
use harness::{Proxy, Server, wait_until};
use taskrunner::election::{Builder, Elector, Shards};

const SECOND: Duration = Duration::from_secs(1);
/// As a ttl, it outlasts every outage here.
const HOUR: Duration = Duration::from_secs(3600);

/// Starts an instance, and returns a function that says whether it leads.
type Start = fn(&str) -> Box<dyn Fn() -> bool>;

fn elector(builder: Builder) -> Box<dyn Fn() -> bool> {
    let elector = builder.start().expect("good options");
    Box::new(move || elector.is_leader())
}

fn shards(url: &str, ttl: Duration) -> Box<dyn Fn() -> bool> {
    let names = (0..100).map(|number| format!("feed {number}"));
    let shards = Shards::builder(url, "feeds", names).ttl(ttl).start().expect("good options");
    Box::new(move || shards.held().len() == 100)
}

/// Lets a leader live through an outage, and calls `meanwhile` ten seconds into it, with whether it leads.
fn during_an_outage(start: Start, meanwhile: impl FnOnce(&Proxy, &dyn Fn() -> bool)) {
    let (server, mut dead) = (Server::start(), Server::start());
    dead.kill();
    let proxy = Proxy::to(&server);
    let leads = start(&proxy.url());
    wait_until(&leads);
    wait_until(|| !server.command(&["PUBSUB", "CHANNELS"]).list().is_empty());

    // The proxy accepts each connection, and drops it.
    proxy.retarget(dead.address());
    proxy.reset_all();
    thread::sleep(10 * SECOND);
    meanwhile(&proxy, &leads);

    proxy.retarget(server.address());
    wait_until(&leads);
}

#[test]
#[ignore = "slow"]
fn an_instance_that_still_leads_keeps_reconnecting_quickly() {
    let instances: [Start; 2] =
        [|url| elector(Elector::builder(url, "outage").ttl(HOUR)), |url| shards(url, HOUR)];
    side_by_side(instances, |start| {
        during_an_outage(start, |proxy, _| {
            // With a backoff, these would take a minute, which is longer than the test waits.
            let before = proxy.traffic().connections;
            wait_until(|| proxy.traffic().connections > before + 100);
        });
    });
}

/// A slow machine opens fewer connections, so it cannot fail this test.
#[test]
#[ignore = "slow"]
fn an_instance_whose_term_has_ended_opens_at_most_five_connections_a_second() {
    let instances: [(&str, Start); 3] = [
        ("an elector", |url| elector(Elector::builder(url, "outage"))),
        ("an elector that keeps trying to release", |url| {
            elector(Elector::builder(url, "outage").ttl(16 * SECOND))
        }),
        ("shards", |url| shards(url, 5 * SECOND)),
    ];
    side_by_side(instances, |(name, start)| {
        during_an_outage(start, |proxy, leads| {
            // With a ttl of 16 s, the renewal gives up only about now.
            wait_until(|| !leads());
            let (from, before) = (Instant::now(), proxy.traffic().connections);
            thread::sleep(3 * SECOND);
            let opened = proxy.traffic().connections - before;
            let took = from.elapsed();
            assert!(opened as f64 <= 5.0 * took.as_secs_f64(), "{name}: {opened} connections in {took:?}");
        });
    });
}
