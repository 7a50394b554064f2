//! How much CPU time Redis spends on the attempt of a follower that finds the lease held.
//!
//! At rest, attempts are so rare that the server's timer would hide them. So this records the command of each real follower,
//! and sends those commands in a loop, one at a time. The time includes reading the command and writing the reply.

use std::collections::BTreeMap;
use std::thread;
use std::time::Instant;

use crate::at_rest::{WARM_UP, cpu_us};
use crate::candidate::Kind;
use crate::group::{Group, TIMEOUT};
use crate::report::{self, median, number};
use crate::server::{Reply, Server};

/// Of the last release's time.
const HIGHEST_SHARE: f64 = 0.5;
const ATTEMPTS: usize = 300;

pub(crate) fn measure(quick: bool) {
    let names = Kind::ALL.map(Kind::name);
    report::header(&[&["Redis CPU per attempt, µs"][..], &names, &["share of the release's"]].concat());
    for followers in [1, 10, 100] {
        let servers = Kind::ALL.map(|_| Server::start());
        let _groups = [0, 1, 2].map(|at| Group::start(&servers[at], Kind::ALL[at], followers));
        thread::sleep(WARM_UP);
        let attempts = thread::scope(|scope| {
            let recording = servers.each_ref().map(|server| scope.spawn(move || record(server, followers)));
            recording.map(|thread| thread.join().expect("every follower makes an attempt"))
        });
        let mut times: [Vec<f64>; 3] = Default::default();
        for turn in 0..if quick { 3 } else { 101 } {
            for at in [turn % 2, 1 - turn % 2, 2] {
                times[at].push(replay(&servers[at], &attempts[at]));
            }
        }
        let share =
            median(&Vec::from_iter(times[0].iter().zip(&times[1]).map(|(ours, released)| ours / released)));
        let label = format!("followers: {followers}");
        report::row(&label, times.iter().map(|own| median(own)).chain([share]).map(number));
        crate::check_bound(
            &format!("an attempt's share of the release's time, {label}"),
            share,
            HIGHEST_SHARE,
        );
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
