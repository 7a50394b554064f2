//! Three instances of the guide's relay go through faults. No record is missing, and a graceful handover repeats none.

#![allow(clippy::print_stderr, reason = "the test prints what it has counted")]

#[path = "../../src/guide/examples/relay.rs"]
#[allow(dead_code, reason = "an instance has its own timing and output")]
mod program;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufReader, Write};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;
use std::{env, process, thread};

use harness::electors::MS;
use harness::sentinels::MASTER;
use harness::{CAP, Process, Reply, Sentinels, eventually, rounds, test_command, wait_until};
use rustix::process::Signal;
use taskrunner::election::Elector;

const TEST: &str = "relay::no_record_is_missing_and_a_graceful_handover_repeats_none";
/// Makes a process of this test an instance.
const URL_VARIABLE: &str = "TASKRUNNER_TEST_RELAY";
/// The length of each line.
const RECORD: u64 = 13;
/// More than the relays can send during the test, so that every fault finds the leader at work.
const RECORDS: u64 = 1_000_000;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Stop,
    Kill,
    Pause,
    RestartRedis,
    Failover,
}

const CYCLE: [Fault; 10] = {
    use Fault::{Failover, Kill, Pause, RestartRedis, Stop};
    [Stop, Kill, Stop, Pause, Failover, Stop, Kill, RestartRedis, Stop, Pause]
};

/// A record that a relay has sent.
#[derive(Clone, Copy, Debug)]
struct Sent {
    pid: u32,
    token: u64,
    offset: u64,
}

fn record_at(offset: u64) -> String {
    format!("{offset:012}\n")
}

fn run_instance(url: &str) {
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(())).expect("the only handler");
    let builder = Elector::builder(url, "relay").ttl(Duration::from_secs(2)).wait(200 * MS);
    let builder = builder.grace_period(CAP).lead(|leadership| {
        let mut output = File::options().append(true).open("sent")?;
        program::relay(&leadership, BufReader::new(File::open("events.log")?), |offset, line| {
            assert_eq!(line, record_at(offset).as_bytes());
            output.write_all(format!("{} {} {offset}\n", process::id(), leadership.token()).as_bytes())?;
            // Most faults then strike between a record and its checkpoint.
            thread::sleep(10 * MS);
            Ok(())
        })
    });
    let elector = builder.start().expect("good options");
    signals.recv().expect("a signal");
    elector.stop().expect("it releases");
}

fn read_sent(folder: &Path) -> Vec<Sent> {
    let text = fs::read_to_string(folder.join("sent")).expect("a file");
    let parse = |line: &str| {
        let mut words = line.strip_suffix('\n')?.split(' ');
        Some(Sent {
            pid: words.next()?.parse().ok()?,
            token: words.next()?.parse().ok()?,
            offset: words.next()?.parse().ok()?,
        })
    };
    text.split_inclusive('\n').filter_map(parse).collect()
}

/// Waits until a term with at least this token has sent a few more records, and so has saved too. Returns the last.
#[track_caller]
fn progress(folder: &Path, token: u64) -> Sent {
    let before = read_sent(folder).len();
    eventually(CAP, || match read_sent(folder)[before..] {
        [.., first, _, last] if first.token == last.token && last.token >= token => Ok(last),
        _ => Err("nobody relays"),
    })
}

fn fail_over(servers: &Sentinels) {
    let old = servers.master();
    wait_until(|| matches!(servers.sentinel(0).command(&["SENTINEL", "FAILOVER", MASTER]), Reply::Text(_)));
    wait_until(|| servers.master() != old);
}

#[test]
fn no_record_is_missing_and_a_graceful_handover_repeats_none() {
    if let Ok(url) = env::var(URL_VARIABLE) {
        return run_instance(&url);
    }
    let folder = tempfile::tempdir().expect("a temporary directory");
    let folder = folder.path();
    let log = String::from_iter((0..RECORDS).map(|number| record_at(number * RECORD)));
    fs::write(folder.join("events.log"), log).expect("a file");
    fs::write(folder.join("sent"), "").expect("a file");

    let mut servers = Sentinels::start();
    let url = servers.url().replace("?ephemeral=true", "");
    let start = || Process::capture(test_command(TEST).env(URL_VARIABLE, &url).current_dir(folder));
    let mut relays = [(); 3].map(|()| start());

    let faults = rounds(200, CYCLE.len());
    for fault in CYCLE.into_iter().cycle().take(faults) {
        let before = progress(folder, 0);
        let leader = relays.iter_mut().find(|it| it.pid() == before.pid).expect("a live relay sends");
        match fault {
            Fault::Stop => {
                leader.signal(Signal::TERM);
                leader.finish();
                *leader = start();
            }
            Fault::Kill => {
                leader.kill();
                *leader = start();
            }
            Fault::Pause => {
                leader.freeze();
                progress(folder, before.token + 1);
                leader.thaw();
            }
            Fault::RestartRedis => servers.restart(servers.master()),
            Fault::Failover => fail_over(&servers),
        }
        servers.wait_until_whole();
        progress(folder, 0);

        let sent = read_sent(folder);
        let last_own = sent.iter().rfind(|it| it.token == before.token).expect("it has sent");
        let Some(next) = sent.iter().find(|it| it.token > before.token) else { continue };
        match fault {
            Fault::Stop => assert_eq!(next.offset, last_own.offset + RECORD, "a graceful handover"),
            _ => assert!(
                next.offset >= before.offset,
                "{fault:?} has lost a checkpoint: {before:?}, then {next:?}"
            ),
        }
    }

    let sent = read_sent(folder);
    let offsets = BTreeSet::from_iter(sent.iter().map(|it| it.offset));
    assert_eq!(offsets.last(), Some(&((offsets.len() as u64 - 1) * RECORD)), "a record is missing");
    let terms = BTreeSet::from_iter(sent.iter().map(|it| it.token)).len();
    eprintln!(
        "{faults} faults, {terms} terms, {} records, {} repeats",
        offsets.len(),
        sent.len() - offsets.len()
    );
}
