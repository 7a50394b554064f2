//! Processes whose job is started by a callback, and fails or is cut off while nobody reads their log.

#![allow(clippy::print_stdout, reason = "the figures are part of the result")]

use std::fs::File;
use std::io::{self, Write};
use std::process::{self, Stdio};
use std::time::Duration;
use std::{env, thread};

use taskrunner::election::Elector;
use tempfile::NamedTempFile;

use super::callbacks::{Job, jobs};
use crate::support::electors::{MS, expect_listeners, key_of};
use crate::support::stalls::now_us;
use crate::support::{CAP, Process, Proxy, Server, Stalls, eventually, median, rounds, test_command};

const TTL: Duration = Duration::from_millis(800);
const WAIT: Duration = Duration::from_millis(100);
/// Makes a test act as one instance: the URL and the ledger's path.
const INSTANCE: &str = "TASKRUNNER_TEST_FAILING_JOBS";

/// Two instances, each behind a proxy.
struct Pair {
    instances: [(Process, Proxy); 2],
    ledger: NamedTempFile,
    _server: Server,
}

impl Pair {
    fn start() -> Self {
        if let Some((url, ledger)) = env::var(INSTANCE).unwrap_or_default().split_once(' ') {
            run_instance(url, ledger);
        }
        let (server, ledger) = (Server::start(), NamedTempFile::new().expect("a temporary file"));
        let instances = [(); 2].map(|()| {
            let proxy = Proxy::to(&server);
            let mut command = test_command(thread::current().name().expect("a test's thread has its name"));
            command.env(INSTANCE, format!("{} {}", proxy.url(), ledger.path().display()));
            (
                Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped())),
                proxy,
            )
        });
        expect_listeners(&mut server.admin(), &key_of("job"), 2);
        Self { instances, ledger, _server: server }
    }

    /// Strikes the leader, and waits for the other instance's job. Returns the old job and the new one.
    fn hand_over(&self, strike: impl FnOnce(&Process, &Proxy)) -> (Job, Job) {
        // The last leader's pause must be over.
        thread::sleep(2 * WAIT);
        let running = || jobs(self.ledger.path()).pop().filter(|job| job.stopped.is_none());
        let old = eventually(CAP, || running().ok_or("no job runs"));
        let (process, proxy) =
            self.instances.iter().find(|(it, _)| it.pid() == old.pid).expect("one of them");
        strike(process, proxy);
        let new = eventually(CAP, || running().filter(|job| job.token > old.token).ok_or("no new job"));
        proxy.pass();
        (jobs(self.ledger.path()).into_iter().find(|job| job.token == old.token).expect("it ran"), new)
    }
}

#[test]
fn the_standbys_job_starts_within_50_ms_of_a_failure() {
    let (pair, stalls) = (Pair::start(), Stalls::watch());
    let gaps = Vec::from_iter((0..rounds(100, 7)).map(|_| {
        let mut failed_at = 0;
        let (old, new) = pair.hand_over(|process, _| {
            failed_at = now_us();
            writeln!(process.stdin(), "fail").expect("it reads");
        });
        if old.pid == new.pid { Duration::MAX } else { stalls.time_without(failed_at, new.started) }
    }));
    println!("from a failure to the standby's job: median {:?} of {}", median(&gaps), gaps.len());
    assert!(median(&gaps) < 50 * MS, "{gaps:?}");
}

#[test]
fn no_two_jobs_overlap_while_the_logger_is_blocked() {
    let (pair, stalls) = (Pair::start(), Stalls::watch());
    for _ in 0..rounds(30, 2) {
        let (old, new) = pair.hand_over(|_, proxy| proxy.hold());
        let has_stalled = stalls.within(old.started, new.started) > 100_000;
        assert!(old.stopped.is_some_and(|at| at <= new.started) || has_stalled, "{old:?} overlaps {new:?}");
    }
}

/// Runs a job from `on_promote` to `on_demote`. Each line of its input makes the job fail.
fn run_instance(url: &str, ledger: &str) -> ! {
    env_logger::Builder::new().parse_filters("trace").init();
    // Fills the pipe, which nobody reads.
    thread::spawn(|| io::stderr().write_all(&vec![b'.'; 4 << 20]));
    let ledger: &File = Box::leak(Box::new(File::options().append(true).open(ledger).expect("it exists")));
    let note = move |token| {
        (&*ledger)
            .write_all(format!("{token} {} {}\n", process::id(), now_us()).as_bytes())
            .expect("writable");
    };
    let elector = Elector::builder(url, "job")
        .ttl(TTL)
        .wait(WAIT)
        .safety_margin(TTL / 5)
        .wait_for_callbacks(true)
        .on_promote(move |leadership| note(leadership.token()))
        .on_demote(move |demotion| note(demotion.token))
        .on_error(|error| _ = writeln!(io::stderr(), "{error}"))
        .start()
        .expect("valid options");
    for _ in io::stdin().lines() {
        elector.leadership().inspect(|leadership| leadership.fail("as planned"));
    }
    process::exit(0)
}
