//! Processes whose job is started by a callback, and fails or is cut off while nobody reads their log.

#![allow(clippy::print_stdout, reason = "the figures are part of the result")]

use std::io::{self, Write};
use std::process::{self, Stdio};
use std::thread;
use std::time::Duration;

use harness::electors::{MS, expect_listeners, key_of};
use harness::fleet::{child_arguments, child_command, this_test};
use harness::stalls::now_us;
use harness::{
    CAP, Fleet, Journal, JournalWriter, Process, Proxy, Server, Stalls, eventually, median, rounds,
};
use taskrunner::election::Elector;

use super::callbacks::{Entry, Job, jobs, record};

const TTL: Duration = Duration::from_millis(800);
const WAIT: Duration = Duration::from_millis(100);

/// Two instances, each behind a proxy.
struct Pair {
    fleet: Fleet<Proxy>,
    journal: Journal<Entry>,
    _server: Server,
}

impl Pair {
    fn start() -> Self {
        if let Some((url, journal)) = child_arguments::<(String, _)>() {
            run_instance(&url, journal);
        }
        let (server, journal) = (Server::start(), Journal::new());
        let mut fleet = Fleet::new();
        for _ in 0..2 {
            let proxy = Proxy::to(&server);
            let mut command = child_command(&this_test(), (proxy.url(), journal.writer()));
            fleet.add_with(Process::spawn(command.stderr(Stdio::piped())), proxy);
        }
        expect_listeners(&mut server.admin(), &key_of("job"), 2);
        Self { fleet, journal, _server: server }
    }

    /// Strikes the leader, and waits for the other instance's job. Returns the old job and the new one.
    fn hand_over(&mut self, strike: impl FnOnce(&mut Fleet<Proxy>, u32)) -> (Job, Job) {
        // The last leader's pause must be over.
        thread::sleep(2 * WAIT);
        let mut running = || jobs(&mut self.journal).pop().filter(|job| job.stopped.is_none());
        let old = eventually(CAP, || running().ok_or("no job runs"));
        strike(&mut self.fleet, old.pid);
        let new = eventually(CAP, || running().filter(|job| job.token > old.token).ok_or("no new job"));
        self.fleet.attachment(old.pid).pass();
        (jobs(&mut self.journal).into_iter().find(|job| job.token == old.token).expect("it ran"), new)
    }
}

#[test]
fn the_standbys_job_starts_within_50_ms_of_a_failure() {
    let (mut pair, stalls) = (Pair::start(), Stalls::watch());
    let gaps = Vec::from_iter((0..rounds(100, 7)).map(|_| {
        let mut failed_at = 0;
        let (old, new) = pair.hand_over(|fleet, leader| {
            failed_at = now_us();
            fleet.send(leader, "fail");
        });
        if old.pid == new.pid { Duration::MAX } else { stalls.time_without(failed_at, new.started) }
    }));
    println!("from a failure to the standby's job: median {:?} of {}", median(&gaps), gaps.len());
    assert!(median(&gaps) < 50 * MS, "{gaps:?}");
}

#[test]
fn no_two_jobs_overlap_while_the_logger_is_blocked() {
    let (mut pair, stalls) = (Pair::start(), Stalls::watch());
    for _ in 0..rounds(30, 2) {
        let (old, new) = pair.hand_over(|fleet, leader| fleet.attachment(leader).hold());
        // The old job must stop within the safety margin of 160 ms, and a stall of 100 ms takes most of that.
        let has_stalled = stalls.within(old.started, new.started) > 100_000;
        assert!(old.stopped.is_some_and(|at| at <= new.started) || has_stalled, "{old:?} overlaps {new:?}");
    }
}

/// Runs a job from `on_promote` to `on_demote`. Each line of its input makes the job fail.
fn run_instance(url: &str, journal: JournalWriter<Entry>) -> ! {
    env_logger::Builder::new().parse_filters("trace").init();
    // Fills the pipe, which nobody reads.
    thread::spawn(|| io::stderr().write_all(&vec![b'.'; 4 << 20]));
    let of_demotion = journal.clone();
    let elector = Elector::builder(url, "job")
        .ttl(TTL)
        .wait(WAIT)
        .safety_margin(TTL / 5)
        .wait_for_callbacks(true)
        .on_promote(move |leadership| record(&journal, leadership.token()))
        .on_demote(move |demotion| record(&of_demotion, demotion.token))
        .on_error(|error| _ = writeln!(io::stderr(), "{error}"))
        .start()
        .expect("valid options");
    for _ in io::stdin().lines() {
        elector.leadership().inspect(|leadership| leadership.fail("as planned"));
    }
    process::exit(0)
}
