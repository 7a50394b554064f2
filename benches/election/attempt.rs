//! How much CPU time Redis spends on the attempt of a follower that finds the lease held.
//!
//! At rest, attempts are so rare that the server's timer would hide them. So this records the command of each real follower,
//! and sends those commands in a loop, one at a time. The time includes reading the command and writing the reply.

use std::collections::BTreeMap;
use std::thread;
use std::time::Instant;

use harness::bench::report::{self, median, number};
use harness::{Reply, Server};

use crate::at_rest::{WARM_UP, cpu_us};
use crate::candidate::Kind;
use crate::group::{Group, TIMEOUT};

const ATTEMPTS: usize = 300;

pub(crate) fn measure(quick: bool) {
    let kinds = Kind::all();
    let names = kinds.iter().map(|kind| kind.name());
    report::header(&Vec::from_iter(["Redis CPU per attempt, µs"].into_iter().chain(names)));
    for followers in [1, 10, 100] {
        let servers = Vec::from_iter(kinds.iter().map(|_| Server::start()));
        let _groups = Vec::from_iter(
            servers.iter().zip(&kinds).map(|(server, kind)| Group::start(server, *kind, followers)),
        );
        thread::sleep(WARM_UP);
        let attempts = thread::scope(|scope| {
            let recording =
                Vec::from_iter(servers.iter().map(|server| scope.spawn(move || record(server, followers))));
            Vec::from_iter(
                recording.into_iter().map(|thread| thread.join().expect("every follower makes an attempt")),
            )
        });

        let mut times = vec![Vec::new(); kinds.len()];
        for turn in 0..if quick { 3 } else { 101 } {
            for at in (0..kinds.len()).map(|at| (at + turn) % kinds.len()) {
                times[at].push(replay(&servers[at], &attempts[at]));
            }
        }
        report::row(&format!("followers: {followers}"), times.iter().map(|own| number(median(own))));
    }
}

/// The words of each follower's next attempt.
fn record(server: &Server, followers: usize) -> Vec<Vec<String>> {
    let (mut monitor, mut by_client, from) = (server.admin(), BTreeMap::new(), Instant::now());
    assert_eq!(monitor.command(&["MONITOR"]).text(), "OK");
    while by_client.len() < followers {
        assert!(from.elapsed() < TIMEOUT, "only {} followers made an attempt", by_client.len());
        let line = monitor.read().expect("MONITOR reports every command");
        let (client, words) =
            line.text().split_once('[').and_then(|it| it.1.split_once("] ")).expect("a client");
        // MONITOR quotes ASCII text as JSON does.
        let words = serde_json::Deserializer::from_str(words).into_iter::<String>();
        let words: Vec<_> = words.collect::<Result<_, _>>().expect("ASCII text");
        if !client.ends_with("lua") && words.iter().any(|word| word == "election" || word == "NX") {
            by_client.insert(client.to_owned(), words);
        }
    }
    by_client.into_values().collect()
}

/// Returns the server's CPU time per attempt, in microseconds.
fn replay(server: &Server, attempts: &[Vec<String>]) -> f64 {
    let (mut admin, before) = (server.admin(), cpu_us(server.pid()));
    for words in attempts.iter().cycle().take(ATTEMPTS) {
        let reply = admin.command(&Vec::from_iter(words.iter().map(String::as_str)));
        assert!(reply == Reply::Nil || reply.list()[0].text() == "held", "{reply:?}");
    }
    (cpu_us(server.pid()) - before) / ATTEMPTS as f64
}
