//! What an instance costs that has nothing to do.

use std::collections::BTreeMap;
use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use harness::{CAP, Process, Reply, Server, eventually, rounds, unique_group};

use super::process::{self, Work};

/// Until the first looks of everything are over.
const WARMING_UP: Duration = Duration::from_secs(3);
/// How many ticks a second the CPU time is counted in, on all Linux systems.
const TICKS: f64 = 100.0;

#[test]
fn an_idle_instance_takes_less_than_a_hundredth_of_a_core_6_connections_and_72_commands_a_minute() {
    let (server, group) = (Server::start(), unique_group("idle"));
    let mut leader = process::start(&server, &group, Work::Idle);
    eventually(CAP, || {
        (process::leader(&server, &group) == Some(leader.pid())).then_some(()).ok_or("nobody leads")
    });
    let alone = measure(&server, &[&leader]);
    let connections = server.command(&["CLIENT", "LIST"]).text().matches("name=taskrunner").count();
    eprintln!("idle: the leader has {connections} connections");
    assert!(connections <= 6);
    let mut follower = process::start(&server, &group, Work::Idle);
    let instances = format!("taskrunner:{group}:instances");
    eventually(CAP, || match server.command(&["HLEN", &instances]) {
        Reply::Int(2) => Ok(()),
        other => Err(other),
    });
    let both = measure(&server, &[&leader, &follower]);
    let commands = [alone.commands, both.commands - alone.commands];
    let shares = [both.shares[0], both.shares[1]];
    eprintln!(
        "idle: {:.2} commands /s by the leader and {:.2} by a follower, {:.2} % and {:.2} % of a core",
        commands[0], commands[1], shares[0], shares[1]
    );
    // A short measurement can see one more of each kind of command.
    assert!(
        commands.iter().all(|commands| *commands <= rounds(1.2, 1.5)),
        "{commands:?} /s: {:#?} {:#?}",
        alone.counts,
        both.counts
    );
    assert!(shares.iter().all(|share| *share < 1.0), "{shares:?} %");
    leader.finish();
    follower.finish();
}

/// What processes cost while nothing is to be done.
struct Cost {
    /// In a second, by all of them.
    commands: f64,
    /// Which those were.
    counts: BTreeMap<String, u32>,
    /// Of a core, by each, in percent.
    shares: Vec<f64>,
}

fn measure(server: &Server, processes: &[&Process]) -> Cost {
    const END: &str = "the end of the measurement";
    let lasts = Duration::from_secs(rounds(120, 10));
    thread::sleep(WARMING_UP);
    let monitor = server.monitor(2 * lasts);
    let cpu_of_all = || processes.iter().map(|process| cpu(process)).collect::<Vec<_>>();
    let (from, before) = (Instant::now(), cpu_of_all());
    let mut counts = BTreeMap::<String, u32>::new();
    thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(lasts);
            server.command(&["ECHO", END]);
        });
        for line in monitor {
            // `time [database client] "command" ...`; what a script does is the script's.
            let (_, rest) = line.split_once("] ").expect("a line of MONITOR");
            if rest.contains(END) {
                break;
            }
            if !line.contains(" lua] ") {
                *counts.entry(rest.chars().take(60).collect()).or_default() += 1;
            }
        }
    });
    let took = from.elapsed().as_secs_f64();
    let shares =
        cpu_of_all().into_iter().zip(&before).map(|(after, before)| (after - before) / TICKS / took * 100.0);
    Cost { commands: f64::from(counts.values().sum::<u32>()) / took, counts, shares: shares.collect() }
}

/// The CPU time that a process has used, in ticks.
fn cpu(process: &Process) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{}/stat", process.pid())).expect("the process runs");
    // The name, in parentheses, may hold anything; utime and stime are fields 14 and 15 of all.
    let fields: Vec<&str> = stat.rsplit_once(')').expect("a name").1.split_whitespace().collect();
    [11, 12].map(|at| fields[at].parse::<f64>().expect("a number")).iter().sum()
}
