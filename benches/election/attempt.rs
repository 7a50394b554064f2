//! How much CPU time Redis spends on the attempt of a follower that finds the lease held, and on a renewal.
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
use crate::used_server;

const ATTEMPTS: usize = 300;

/// Which calls are measured.
#[derive(Clone, Copy)]
enum Calls {
    Attempts { followers: usize },
    Renewals,
}

pub(crate) fn measure(quick: bool) {
    let kinds = Kind::all();
    let names = kinds.iter().map(|kind| kind.name());
    report::header(&Vec::from_iter(["Redis CPU per call, µs"].into_iter().chain(names)));
    for calls in
        [1, 10, 100].map(|followers| Calls::Attempts { followers }).into_iter().chain([Calls::Renewals])
    {
        let (label, followers) = match calls {
            Calls::Attempts { followers } => (format!("an attempt, followers: {followers}"), followers),
            Calls::Renewals => ("a renewal".to_owned(), 0),
        };
        let servers = Vec::from_iter(kinds.iter().map(|_| used_server::start()));
        let _groups = Vec::from_iter(
            servers.iter().zip(&kinds).map(|(server, kind)| Group::start(server, *kind, followers)),
        );
        thread::sleep(WARM_UP);
        let recorded = thread::scope(|scope| {
            let recording =
                Vec::from_iter(servers.iter().map(|server| scope.spawn(move || record(server, calls))));
            Vec::from_iter(recording.into_iter().map(|thread| thread.join().expect("every candidate calls")))
        });

        let mut times = vec![Vec::new(); kinds.len()];
        for turn in 0..if quick { 3 } else { 101 } {
            for at in (0..kinds.len()).map(|at| (at + turn) % kinds.len()) {
                times[at].push(replay(&servers[at], &recorded[at]));
            }
        }
        report::row(&label, times.iter().map(|own| number(median(own))));
    }
}

/// The words of each follower's next attempt, or of the next renewal.
fn record(server: &Server, calls: Calls) -> Vec<Vec<String>> {
    let (clients, signs) = match calls {
        Calls::Attempts { followers } => (followers, ["election", "NX"]),
        Calls::Renewals => (1, ["EVAL", "EVALSHA"]),
    };
    let (mut monitor, mut by_client, from) = (server.admin(), BTreeMap::new(), Instant::now());
    assert_eq!(monitor.command(&["MONITOR"]).text(), "OK");
    while by_client.len() < clients {
        assert!(from.elapsed() < TIMEOUT, "only {} candidates have called", by_client.len());
        let line = monitor.read().expect("MONITOR reports every command");
        let (client, words) =
            line.text().split_once('[').and_then(|it| it.1.split_once("] ")).expect("a client");
        // MONITOR quotes ASCII text as JSON does.
        let words = serde_json::Deserializer::from_str(words).into_iter::<String>();
        let words: Vec<_> = words.collect::<Result<_, _>>().expect("ASCII text");
        if !client.ends_with("lua") && words.iter().any(|word| signs.contains(&word.as_str())) {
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
        let is_polling = matches!(reply, Reply::Nil | Reply::Int(1));
        assert!(is_polling || matches!(reply.list()[0].text(), "held" | "renewed"), "{reply:?}");
    }
    (cpu_us(server.pid()) - before) / ATTEMPTS as f64
}
