//! What a new group and many new shards cost on a server that has been in use, and was once flushed.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Instant;

use harness::Server;
use harness::bench::report::{self, Goal, median, number};
use taskrunner::election::Elector;

use crate::at_rest::cpu_us;
use crate::candidate::{self, Kind, TTL};
use crate::elector::SHARDS;

const KINDS_OF_COMMAND: usize = 100;
const NEW_GROUP_MS: Goal = Goal::AtMost(50.0);

/// A server that has seen many kinds of command, which makes its `INFO` long, and one flush.
pub(crate) fn start() -> Server {
    let server = Server::start();
    let mut admin = server.admin();
    let commands = admin.command(&["COMMAND"]);
    // Each needs an argument, so it is counted but does nothing.
    let names =
        commands.list().iter().filter(|it| it.list()[1].int().abs() > 1).map(|it| it.list()[0].text());
    for name in names.filter(|name| !["replicaof", "slaveof", "swapdb"].contains(name)).take(KINDS_OF_COMMAND)
    {
        admin.command(&[name]);
    }
    admin.command(&["FLUSHALL"]);
    server
}

pub(crate) fn measure(quick: bool) {
    let server = start();
    let lead = |group: &str| {
        let started = Instant::now();
        let elector = Elector::builder(server.plain_url(), group).start().expect("valid options");
        elector.wait_for_leadership(TTL * 2).expect("it leads");
        started.elapsed().as_secs_f64() * 1e3
    };
    report::header(&["a new group leads after", "ms"]);
    report::row("the first on this server", [number(lead("first"))]);
    let later = Vec::from_iter((0..21).map(|number| lead(&format!("later-{number}"))));
    report::row("a later one, with a new store", [NEW_GROUP_MS.cell(median(&later))]);

    let count: u32 = if quick { 1_000 } else { 10_000 };
    let kinds = Kind::electors();
    let mut samples = vec![(Vec::new(), Vec::new()); kinds.len()];
    for turn in 0..if quick { 1 } else { 9 } {
        for at in (0..kinds.len()).map(|at| (at + turn) % kinds.len()) {
            let (took, cpu) = win_shards(&server, kinds[at], count);
            samples[at].0.push(took);
            samples[at].1.push(cpu);
            thread::sleep(TTL / 10);
        }
    }
    report::header(&[&format!("winning {} new shards", number(count.into())), "ms", "Redis CPU, ms"]);
    for (kind, (took, cpu)) in kinds.iter().zip(samples) {
        report::row(kind.name(), [median(&took), median(&cpu)].map(number));
    }
}

/// Returns the time until a new process holds them all, and the server's CPU time, in milliseconds.
fn win_shards(server: &Server, kind: Kind, count: u32) -> (f64, f64) {
    let group = format!("feeds-{}", rand::random::<u64>());
    let (started, before) = (Instant::now(), cpu_us(server.pid()));
    let mut child = Command::new(kind.program())
        .args([candidate::FLAG, kind.name(), &server.port().to_string(), &group])
        .env(SHARDS, count.to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the instance starts");
    let mut line = String::new();
    BufReader::new(child.stdout.take().expect("piped")).read_line(&mut line).expect("readable");
    let figures = (started.elapsed().as_secs_f64() * 1e3, (cpu_us(server.pid()) - before) / 1e3);
    assert_eq!(line, "ready\n");
    // Waiting closes its input.
    assert!(child.wait().expect("it can be waited for").success());
    figures
}
