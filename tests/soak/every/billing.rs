//! A daily job with a backoff, on machines whose clocks differ. On most days it fails or dies for a while, and the test kills
//! and deploys its instances meanwhile. All times are Unix microseconds by the true clock, which Redis has.

use std::process::{self, Command};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use harness::fleet::{child_arguments, child_command, wait_for_stop};
use harness::stalls::{now_us, us};
use harness::{CAP, Fleet, Journal, JournalWriter, Process, Server, Stalls, rounds};
use serde::{Deserialize, Serialize};
use taskrunner::election::{Elector, Leadership, RenewErrorPolicy, WorkResult};

use super::TTL;
use super::judge::may_lose_lease;

/// Long enough for two failures with their pauses, and three takeovers.
const DAY: Duration = Duration::from_secs(5);
/// The pause after the first failure. It exceeds the ttl, so that a takeover cannot pass for it.
const PAUSE: Duration = Duration::from_millis(600);
/// How long the trouble of a bad day lasts. It usually costs two runs.
const TROUBLE: Duration = Duration::from_millis(1400);
const RUN: Duration = Duration::from_millis(200);
/// How far each machine's clock is ahead of Redis's.
const CLOCK_ERRORS_MS: [i64; 3] = [-50, -700, 30];

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
struct Entry {
    at: u64,
    pid: u32,
    /// By `due()`.
    day: u64,
    step: Step,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
enum Step {
    Began {
        day_by_own_clock: u64,
    },
    Failed,
    /// The run waits for the test to kill its process.
    Dying,
    Interrupted,
    Billed,
}

/// What happens on a day.
#[derive(Clone, Copy, PartialEq)]
enum Plan {
    Calm,
    DeployDuringRun,
    Failures,
    DeployDuringPause,
    KillsDuringPause,
    Deaths,
}

fn plan_of(day: u64) -> Plan {
    use Plan::*;
    [Calm, DeployDuringRun, Failures, DeployDuringPause, KillsDuringPause, Deaths][(day % 6) as usize]
}

#[test]
fn each_day_is_billed_once_and_no_retry_comes_early() {
    let stalls = Stalls::watch();
    let mut machines = Machines::start();
    let first = now_us() / us(DAY) + 1;
    let days = first..first + rounds(36, 6);

    let mut entries = Vec::new();
    while now_us() / us(DAY) < days.end {
        for entry in machines.journal.take() {
            machines.react_to(entry);
            entries.push(entry);
        }
        thread::sleep(Duration::from_millis(5));
    }
    machines.fleet.kill_all();
    entries.extend(machines.journal.take());

    let (mut retries, mut stalled_days) = (0, 0);
    for day in days.clone() {
        let of_day = Vec::from_iter(entries.iter().copied().filter(|entry| entry.day == day));
        match check_day(&of_day) {
            Ok(count) => retries += count,
            Err(_) if may_lose_lease(&stalls, day * us(DAY)..(day + 1) * us(DAY)) => stalled_days += 1,
            Err(fault) => panic!("day {day}: {fault}: {of_day:#?}"),
        }
    }
    assert!(stalled_days <= days.clone().count() / 6, "the machine stalled on {stalled_days} days");

    let count = |step| entries.iter().filter(|entry| entry.step == step).count();
    let [failed, died, interrupted] = [Step::Failed, Step::Dying, Step::Interrupted].map(count);
    let misdated =
        entries.iter().filter(|it| it.step == Step::Began { day_by_own_clock: it.day - 1 }).count();
    eprintln!(
        "billing: {} days, of which a stall spoiled {stalled_days}; {failed} runs failed, {died} died and {interrupted} were \
         interrupted; {retries} retries; {misdated} runs began while their machine's clock showed the day before",
        days.count()
    );
    assert!(![failed, died, interrupted, retries, misdated].contains(&0), "the faults have hit too few runs");
}

/// Returns the number of retries, or what is wrong.
fn check_day(of_day: &[Entry]) -> Result<usize, &'static str> {
    let (mut failures, mut retries, mut pause_end) = (0, 0, 0);
    for entry in of_day {
        match entry.step {
            Step::Began { .. } if entry.at < entry.day * us(DAY) => return Err("a run began before its day"),
            Step::Began { .. } if entry.at < pause_end => {
                return Err("a retry began before its pause had passed");
            }
            Step::Began { .. } => retries += usize::from(failures > 0),
            Step::Failed | Step::Dying => {
                failures += 1;
                pause_end = entry.at + us(PAUSE * failures);
            }
            Step::Interrupted | Step::Billed => {}
        }
    }
    match of_day.iter().filter(|entry| entry.step == Step::Billed).count() {
        1 => Ok(retries),
        _ => Err("it was not billed exactly once"),
    }
}

struct Machines {
    /// Each process has its machine's clock error.
    fleet: Fleet<i64>,
    server: Server,
    journal: Journal<Entry>,
    /// The library that gives a process a wrong clock.
    faketime: String,
    /// The last day on which all instances were replaced.
    replaced_on: u64,
}

impl Machines {
    fn start() -> Self {
        // `faketime` would run an instance as its child, which a kill would miss.
        let preload = Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output();
        let faketime =
            String::from_utf8_lossy(&preload.expect("faketime is installed").stdout).trim().to_owned();
        let mut machines = Self {
            fleet: Fleet::new(),
            server: Server::start(),
            journal: Journal::new(),
            faketime,
            replaced_on: 0,
        };
        for error_ms in CLOCK_ERRORS_MS {
            machines.add(error_ms);
        }
        machines
    }

    fn react_to(&mut self, entry: Entry) {
        match (plan_of(entry.day), entry.step) {
            (_, Step::Dying) => {
                let error_ms = self.fleet.kill(entry.pid);
                self.add(error_ms);
            }
            _ if self.replaced_on == entry.day => {}
            (Plan::DeployDuringRun, Step::Began { .. }) | (Plan::DeployDuringPause, Step::Failed) => {
                self.replace_all(entry, Fleet::stop);
            }
            (Plan::KillsDuringPause, Step::Failed) => self.replace_all(entry, Fleet::kill),
            _ => {}
        }
    }

    /// Ends and replaces each instance in turn, beginning with the one that wrote this entry.
    fn replace_all(&mut self, entry: Entry, end: fn(&mut Fleet<i64>, u32) -> i64) {
        self.replaced_on = entry.day;
        let mut pids = self.fleet.pids();
        pids.sort_by_key(|pid| *pid != entry.pid);
        for pid in pids {
            let error_ms = end(&mut self.fleet, pid);
            self.add(error_ms);
        }
    }

    fn add(&mut self, error_ms: i64) {
        let arguments = (self.server.url(), self.journal.writer(), error_ms);
        let mut command = child_command("every::billing::instance", arguments);
        command.env("LD_PRELOAD", &self.faketime).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        command.env("FAKETIME", format!("{:+}", error_ms as f64 / 1000.0));
        self.fleet.add_with(Process::spawn(&mut command), error_ms);
    }
}

#[test]
#[ignore = "the test of billing starts it"]
fn instance() {
    let Some((url, journal, error_ms)) = child_arguments::<(String, JournalWriter<Entry>, i64)>() else {
        return;
    };
    let elector = Elector::builder(&url, "billing")
        .ttl(TTL)
        .wait(TTL)
        .grace_period(CAP)
        .every(DAY, move |leadership| bill(&leadership, &journal, error_ms))
        .retry_backoff(|failures| PAUSE * failures)
        .renew_error(RenewErrorPolicy::Retry)
        .start()
        .expect("valid options");
    wait_for_stop();
    // On a stalled machine the release can time out. The test sees what follows from that.
    elector.stop().ok();
}

fn bill(leadership: &Leadership, journal: &JournalWriter<Entry>, error_ms: i64) -> WorkResult {
    let true_time = || now_us().saturating_add_signed(-1000 * error_ms);
    let due = us(leadership.due().expect("a run has a due time").duration_since(UNIX_EPOCH)?);
    let day = due / us(DAY);
    let write = |step| journal.write(Entry { at: true_time(), pid: process::id(), day, step });
    write(Step::Began { day_by_own_clock: now_us() / us(DAY) });

    let is_in_trouble = true_time() < due + us(TROUBLE);
    match plan_of(day) {
        Plan::Failures | Plan::DeployDuringPause | Plan::KillsDuringPause if is_in_trouble => {
            write(Step::Failed);
            Err("the database is down".into())
        }
        Plan::Deaths if is_in_trouble => {
            write(Step::Dying);
            thread::sleep(CAP);
            Err("the test has not killed this process".into())
        }
        plan => {
            // The deploy needs time to reach the run.
            let length = if plan == Plan::DeployDuringRun { TROUBLE } else { RUN };
            leadership.sleep(length).inspect_err(|_| write(Step::Interrupted))?;
            write(Step::Billed);
            Ok(())
        }
    }
}
