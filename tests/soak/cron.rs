//! A crontab on three machines that are killed, restarted, reloaded and rolled back, and joined by a broken one.
//!
//! Each run appends a start line and an end line to one file, so the order of the lines is the order of the events. The judge
//! knows only these lines and which machines were killed.

#![allow(clippy::print_stderr, reason = "the test prints its measurements")]

#[cfg(target_os = "linux")]
mod debian;
#[cfg(target_os = "linux")]
mod keeper_check;

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};
use std::{env, fs, thread};

use harness::command_line::AT_HOME;
use harness::{CAP, Journal, Process, Server, eventually, rounds, unique_group};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;

const INTERVAL: Duration = Duration::from_secs(1);
const THIS_BUILD: &str = env!("CARGO_BIN_EXE_taskrunner");

#[test]
fn each_due_time_completes_once_and_is_repeated_only_after_a_kill() {
    // Each cycle has one fault of each kind.
    let (jobs, due_times, cycles) = rounds((50, 200, 20), (15, 5, 1));
    let seed: u64 = rand::random();
    eprintln!("cron: seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let mut judge = Judge::new(jobs);
    let mut entries = Vec::from_iter((0..jobs).map(entry));
    let server = Server::start();
    let mut group = Group::start(&server, dir.path(), judge.journal.path(), &entries);
    // A new job has missed nothing, so a fault before its first run would prove nothing.
    judge.wait_for(|judge| judge.jobs.iter().all(|job| job.last.is_some()).then_some(()));

    let (from, mut next) = (Instant::now(), Instant::now());
    let pause = INTERVAL * due_times / (3 * cycles + 1);
    let mut faults = [Fault::Kill, Fault::RollingRestart, Fault::Reload];
    for cycle in 0..cycles {
        for fault in faults {
            thread::sleep(next.saturating_duration_since(Instant::now()));
            next += pause;
            let busy = judge.wait_for(Judge::busiest_machine);
            // Every other cycle aims at running jobs. The rest also hit the start, the end and the time between.
            if cycle % 2 == 1 {
                thread::sleep(INTERVAL.mul_f64(random.random()));
            }
            match fault {
                Fault::Kill => {
                    judge.note_kill(busy);
                    group.kill(busy);
                }
                Fault::RollingRestart => group.restart_all(THIS_BUILD),
                Fault::Reload => {
                    entries.shuffle(&mut random);
                    group.reload(&entries);
                }
            }
        }
        faults.shuffle(&mut random);
    }
    // Also go past the last fault, however long the faults took.
    let due_times = due_times.max(judge.jobs.iter().map(|job| job.completed).min().unwrap_or(0) + 2);
    for count in 1..=due_times {
        judge.wait_for(|judge| judge.jobs.iter().all(|job| job.completed >= count).then_some(()));
    }
    group.stop();
    judge.finish();

    eprintln!(
        "cron: {jobs} jobs completed {} due times, at least {due_times} each, in {:.0?}, with {cycles} each of kills, rolling \
         restarts and reloads: {} repeats after a kill, {} of them of a run that had ended",
        judge.jobs.iter().map(|job| job.completed).sum::<u32>(),
        from.elapsed(),
        judge.repeats,
        judge.repeats_of_ended,
    );
    assert!(judge.repeats > 0, "no kill has hit a run");
}

#[test]
fn neither_a_broken_machine_nor_a_rollback_loses_or_repeats_a_due_time() {
    let (jobs, cycles) = rounds((20, 3), (8, 1));
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let mut judge = Judge::new(jobs);
    let entries = Vec::from_iter((0..jobs).map(entry));
    let rename = |(job, entry): (_, &String)| entry.replace("missed=", &format!("name=new-{job} missed="));
    let renamed = Vec::from_iter(entries.iter().enumerate().map(rename));
    let server = Server::start();
    let mut group = Group::start(&server, dir.path(), judge.journal.path(), &entries);
    judge.wait_for_progress();
    for _ in 0..cycles {
        // Each due time has one retry, so a second attempt there would leave a gap.
        let mut broken = Process::capture(group.command(THIS_BUILD).env("BROKEN", "1"));
        broken.prints("is retried in");
        judge.wait_for_progress();
        broken.signal(Signal::TERM);
        broken.wait();

        for file in [&renamed, &entries] {
            group.reload(file);
            judge.wait_for_progress();
            // The full run also rolls back to the last release, and forward again.
            for program in env::var("CRON_RELEASE").iter().flat_map(|release| [release, THIS_BUILD]) {
                group.restart_all(program);
                judge.wait_for_progress();
            }
        }
    }
    group.stop();
    judge.finish();
}

#[derive(Clone, Copy)]
enum Fault {
    Kill,
    RollingRestart,
    Reload,
}

/// A job's lines in the crontab. Every other job has no name, and must keep its progress all the same when it is reordered.
fn entry(job: usize) -> String {
    let name = if job.is_multiple_of(2) { format!("name=job-{job} ") } else { String::new() };
    let write = |event| format!("echo {event} {job} $TASKRUNNER_DUE $MACHINE $$ >> \"$JOURNAL\"");
    // Well below the interval, so that a job catches up after a kill.
    let tenths = 1 + job % 3;
    // In the full run, rebalancing has the time to bring a failed job back.
    let delay = rounds("5s", "200ms");
    format!(
        "# taskrunner: {name}missed=all retries=1 retry-delay={delay}\n\
         @every {INTERVAL:?} test -z \"$BROKEN\" || exit; {}; sleep 0.{tenths}; {}\n",
        write("start"),
        write("end")
    )
}

/// Three machines with the same crontab. A restarted machine gets a new number.
struct Group {
    name: String,
    url: String,
    dir: PathBuf,
    journal: PathBuf,
    /// By number. Those that have ended stay, so that a failure shows their messages.
    machines: Vec<Process>,
    live: Vec<usize>,
}

impl Group {
    fn start(server: &Server, dir: &Path, journal: &Path, entries: &[String]) -> Self {
        let (machines, live) = Default::default();
        let mut group = Self {
            name: unique_group("cron"),
            url: server.url(),
            dir: dir.to_owned(),
            journal: journal.to_owned(),
            machines,
            live,
        };
        group.write(entries);
        (0..3).for_each(|_| group.add(THIS_BUILD));
        group
    }

    fn write(&self, entries: &[String]) {
        fs::write(self.dir.join("crontab"), entries.concat()).expect("a file can be written");
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.args(["cron", "--group", &self.name, "--redis", &self.url]).env_remove("RUST_LOG");
        // A lost lease would repeat a run without a kill, so the leases outlast a stall of a second.
        command.args(["--ttl", "3s", "--wait", "1s", "--zone", "UTC"]).arg(self.dir.join("crontab"));
        command.env("JOURNAL", &self.journal).envs([AT_HOME]);
        command
    }

    /// Starts a machine, and waits until it handles signals.
    fn add(&mut self, program: &str) {
        let number = self.machines.len();
        self.machines.push(Process::capture(self.command(program).env("MACHINE", number.to_string())));
        self.machines[number].prints("scheduling");
        self.live.push(number);
    }

    fn kill(&mut self, number: usize) {
        let status = self.machines[number].kill();
        assert_eq!(status.signal(), Some(Signal::KILL.as_raw()), "machine {number} had ended by itself");
        self.live.retain(|live| *live != number);
        self.add(THIS_BUILD);
    }

    fn restart_all(&mut self, program: &str) {
        for _ in 0..self.live.len() {
            self.stop_oldest();
            self.add(program);
        }
    }

    fn stop(&mut self) {
        while !self.live.is_empty() {
            self.stop_oldest();
        }
    }

    fn stop_oldest(&mut self) {
        let machine = &mut self.machines[self.live.remove(0)];
        machine.signal(Signal::TERM);
        assert_eq!(machine.exit_code(), 128 + Signal::TERM.as_raw());
    }

    fn reload(&self, entries: &[String]) {
        self.write(entries);
        for machine in self.live.iter().map(|number| &self.machines[*number]) {
            let reloads = || machine.stderr().matches("reloaded; scheduling").count();
            let before = reloads();
            machine.signal(Signal::HUP);
            eventually(CAP, || (reloads() > before).then_some(()).ok_or("it has not reloaded"));
        }
    }
}

/// Follows the journal, and panics at the first line that breaks a promise.
struct Judge {
    journal: Journal<String>,
    jobs: Vec<Job>,
    killed: BTreeSet<usize>,
    repeats: u32,
    /// The repeats of runs whose machine was killed between their end line and the record of their result.
    repeats_of_ended: u32,
}

#[derive(Clone, Default)]
struct Job {
    last: Option<Run>,
    is_running: bool,
    /// How many due times have an end line, and the last of them.
    completed: u32,
    last_completed: Option<SystemTime>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Run {
    due: SystemTime,
    machine: usize,
    pid: u32,
}

impl Judge {
    fn new(jobs: usize) -> Self {
        let jobs = vec![Job::default(); jobs];
        Self { journal: Journal::of_text(), jobs, killed: BTreeSet::new(), repeats: 0, repeats_of_ended: 0 }
    }

    #[track_caller]
    fn wait_for<T>(&mut self, look: impl Fn(&Self) -> Option<T>) -> T {
        eventually(CAP, || {
            self.read();
            look(self).ok_or_else(|| ("completed", Vec::from_iter(self.jobs.iter().map(|job| job.completed))))
        })
    }

    /// Waits until each job has completed a run that had not begun yet.
    #[track_caller]
    fn wait_for_progress(&mut self) {
        self.read();
        let before = self.jobs.clone();
        self.wait_for(|judge| {
            judge.jobs.iter().zip(&before).all(|(job, old)| job.completed >= old.completed + 2).then_some(())
        });
    }

    /// The runs in progress on machines that were not killed.
    fn running(&self) -> impl Iterator<Item = Run> {
        let runs = self.jobs.iter().filter(|job| job.is_running).filter_map(|job| job.last);
        runs.filter(|run| !self.killed.contains(&run.machine))
    }

    fn busiest_machine(&self) -> Option<usize> {
        let load = |machine: &usize| self.running().filter(|run| run.machine == *machine).count();
        self.running().map(|run| run.machine).max_by_key(load)
    }

    /// Call this just before the kill, which excuses no earlier line.
    fn note_kill(&mut self, machine: usize) {
        self.read();
        self.killed.insert(machine);
    }

    /// Call this once all machines have stopped.
    fn finish(&mut self) {
        self.read();
        assert_eq!(self.running().next(), None, "the last stop has cut a run short");
    }

    fn read(&mut self) {
        for line in self.journal.take() {
            self.judge(&line);
        }
    }

    fn judge(&mut self, line: &str) {
        let [event, job, due, machine, pid] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line:?}")
        };
        let job = &mut self.jobs[job.parse::<usize>().expect("a number")];
        let run = Run {
            due: humantime::parse_rfc3339(due).expect("a time"),
            machine: machine.parse().expect("a number"),
            pid: pid.parse().expect("a number"),
        };
        if event == "end" {
            assert!(job.is_running && job.last == Some(run), "{line:?} overlaps {:?}", job.last);
            job.is_running = false;
            job.completed += u32::from(job.last_completed.replace(run.due) != Some(run.due));
            return;
        }
        match job.last {
            Some(last) if last.due == run.due => {
                assert!(self.killed.contains(&last.machine), "{line:?} repeats {last:?} without a kill");
                self.repeats += 1;
                self.repeats_of_ended += u32::from(!job.is_running);
            }
            Some(last) => {
                assert!(!job.is_running, "{line:?} starts before {last:?} has ended");
                assert!(run.due == last.due + INTERVAL, "{line:?} is not the next due time after {last:?}");
            }
            None => {}
        }
        (job.last, job.is_running) = (Some(run), true);
    }
}
