//! No two machines' commands run at once under `taskrunner run`, whatever happens to the processes that look after them.
//!
//! Three supervisors contend. The command starts processes of its own, one of them in a session of its own, and every other
//! time they ignore SIGTERM. Each process writes a line every few milliseconds. Afterwards no line may be younger than the
//! first line of a later leader's command.
//!
//! If both processes that look after a command are killed or stopped at once, nobody can end what the command has started.
//! These rounds are counted apart.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

mod capture;
mod schedule;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, process, thread};

use harness::candidates::{ms, now_us, us};
use harness::fleet::{child_arguments, child_command};
use harness::process::{freeze, signal, thaw};
use harness::{
    CAP, Fleet, Journal, JournalWriter, Process, Proxy, Server, Stalls, eventually, median, rounds,
    unique_group, wait_until,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::{Pid, Signal, kill_process, setsid};
use serde::{Deserialize, Serialize};
use signal_hook::consts::SIGTERM;

const TTL: Duration = Duration::from_secs(1);
const GRACE: Duration = Duration::from_millis(200);
const PULSE: Duration = Duration::from_millis(2);

#[test]
fn no_two_commands_run_at_once_while_their_supervisors_are_killed_stopped_and_cut_off() {
    if let Some((what, journal)) = child_arguments::<(String, _)>() {
        return be_the_command(&what, &journal);
    }
    let rounds = rounds(300, 24);
    let seed: u64 = rand::random();
    eprintln!("run: seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let (from, stalls) = (Instant::now(), Stalls::watch());
    let server = Server::start();
    let mut pulses = Pulses { journal: Journal::new() };
    let group = unique_group("run");
    let command = this_again("command", &pulses.journal.writer());
    let start = |fleet: &mut Fleet<Proxy>| add_supervisor(fleet, &server, &group, &command);
    let mut fleet = Fleet::new();
    (0..3).for_each(|_| start(&mut fleet));
    let mut faults: BTreeMap<&str, u32> = BTreeMap::new();
    // The tokens of the terms in which both processes were killed or stopped.
    let mut excused = Vec::new();
    let mut token = 0;
    for round in 0..rounds {
        let started = pulses.wait_for_command_after(token);
        token = started.token;
        // At any time until shortly after the first renewal.
        thread::sleep(TTL.mul_f64(random.random_range(0.0..0.7)));
        let Some(elector) = supervisor_of(&fleet, started.pid) else {
            assert!(
                stalls.within(started.at_us, now_us()) >= us(TTL / 10),
                "no supervisor has process {}",
                started.pid
            );
            // A stalled machine has ended the term, and with it the supervisor.
            let ended = eventually(CAP, || {
                fleet.pids().into_iter().find(|pid| fleet.process(*pid).try_wait().is_some()).ok_or("all run")
            });
            fleet.remove(ended);
            start(&mut fleet);
            continue;
        };
        // The keeper is the process between the elector and the command.
        let keeper = *children(elector).first().expect("a leader has a keeper");
        let fault = [
            "kill elector",
            "kill keeper",
            "stop elector",
            "stop keeper, end elector",
            "cut off",
            "freeze Redis",
            "end elector",
        ][random.random_range(0..7)];
        let fault = match round % 12 {
            3 => "kill both",
            9 => "stop both",
            _ => fault,
        };
        *faults.entry(fault).or_default() += 1;
        match fault {
            "kill elector" => signal(elector, Signal::KILL),
            "kill keeper" => signal(keeper, Signal::KILL),
            "kill both" => {
                excused.push(token);
                signal(elector, Signal::KILL);
                // It may have stopped the command and exited already.
                kill_process(Pid::from_raw(keeper.cast_signed()).expect("a process id"), Signal::KILL).ok();
                // Nobody else can end them. Their numbers are in the journal.
                thread::sleep(TTL / 2);
                pulses.kill_all_of(token);
            }
            "stop elector" => {
                freeze(elector);
                pulses.wait_for_command_after(token);
                thaw(elector);
            }
            "stop both" => {
                excused.push(token);
                freeze(elector);
                freeze(keeper);
                let next = pulses.wait_for_command_after(token);
                // The judge must get an overlap to see, however soon the command is ended.
                wait_until(|| pulses.terms()[&token].1 > next.at_us);
                // In this order, because a resumed elector kills its keeper.
                thaw(keeper);
                thaw(elector);
            }
            "stop keeper, end elector" => {
                // Without waiting for it to stop, because a renewal resumes it.
                signal(keeper, Signal::STOP);
                signal(elector, Signal::TERM);
            }
            "cut off" => {
                fleet.attachment(elector).hold();
                pulses.wait_for_command_after(token);
                fleet.attachment(elector).pass();
            }
            "freeze Redis" => {
                server.freeze();
                thread::sleep(TTL * 2);
                server.thaw();
            }
            _ => signal(elector, Signal::TERM),
        }
        // Each of these ends the supervisor.
        fleet.process(elector).wait();
        fleet.remove(elector);
        start(&mut fleet);
    }
    for pid in fleet.pids() {
        signal(pid, Signal::TERM);
    }
    for pid in fleet.pids() {
        fleet.process(pid).wait();
    }
    let verdict = pulses.judge(&excused, &stalls);
    eprintln!(
        "run: {rounds} rounds in {:.0?} ({faults:?}): {} commands, {} pulses; the longest overlap where both processes were \
         killed or stopped: {:.0} ms; elsewhere, on a stalled machine: {:.0} ms",
        from.elapsed(),
        verdict.commands,
        pulses.journal.entries().len(),
        ms(verdict.excused_us),
        ms(verdict.stalled_us),
    );
    assert!(verdict.faults.is_empty(), "seed {seed}:\n{}", verdict.faults.join("\n"));
    assert!(verdict.commands >= rounds as usize, "each round has a new one");
    assert!(rounds < 12 || verdict.excused_us > 0, "the judge sees overlaps where there must be some");
}

/// Three machines are restarted one after the other, as in a deploy.
#[test]
fn a_rolling_restart_leaves_the_group_without_a_command_for_less_than_100_ms() {
    const LIMIT: Duration = Duration::from_millis(100);
    let rounds = rounds(60, 20);
    let server = Server::start();
    let mut pulses = Pulses { journal: Journal::new() };
    let group = unique_group("restart");
    let command = this_again("plain", &pulses.journal.writer());
    let start = |fleet: &mut Fleet<Proxy>| add_supervisor(fleet, &server, &group, &command);
    let mut fleet = Fleet::new();
    (0..3).for_each(|_| start(&mut fleet));
    let mut token = 0;
    for _ in 0..rounds {
        let started = pulses.wait_for_command_after(token);
        token = started.token;
        thread::sleep(PULSE * 10);
        let elector = supervisor_of(&fleet, started.pid).expect("one of them has it");
        signal(elector, Signal::TERM);
        fleet.process(elector).wait();
        fleet.remove(elector);
        start(&mut fleet);
    }
    pulses.wait_for_command_after(token);
    let terms: Vec<_> = pulses.terms().into_values().collect();
    // This includes the time in which the command starts.
    let gaps: Vec<_> = terms.windows(2).map(|pair| pair[1].0.saturating_sub(pair[0].1)).collect();
    let (median, worst) = (median(&gaps), gaps.iter().max().copied().unwrap_or_default());
    eprintln!(
        "rolling restart: {:.1} ms without a command (median of {}), worst {:.1} ms",
        ms(median),
        gaps.len(),
        ms(worst)
    );
    assert!(median < us(LIMIT), "{} ms", ms(median));
}

/// Five machines ask up to a fifth of the period early or late, as by cron. Some are killed while they run the command.
#[test]
fn each_period_is_done_once_and_begun_again_only_after_a_kill() {
    const PERIOD: Duration = Duration::from_secs(2);
    /// In one of this number of periods the machine that runs the command is killed.
    const KILLED: u64 = 6;
    let periods = rounds(300, 6);
    let mut random = StdRng::seed_from_u64(rand::random());
    let server = Server::start();
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let out = dir.path().join("out");
    File::create(&out).expect("a file can be written");
    let group = unique_group("period");
    let written = || fs::read_to_string(&out).expect("a file can be read");
    let from = Instant::now() + PERIOD;
    for period in 0..periods {
        let mut delays: Vec<_> = (0..5).map(|_| PERIOD.mul_f64(random.random_range(0.8..1.2))).collect();
        delays.sort_unstable();
        let mut machines = Vec::new();
        for delay in delays {
            thread::sleep((from + PERIOD * period as u32 + delay).saturating_duration_since(Instant::now()));
            let mut command = Command::new(env!("CARGO_BIN_EXE_taskrunner"));
            command.args(["run", "--once-per", "2s", "--ttl", "300ms", "--wait", "150ms", "--group", &group]);
            let script =
                format!("echo begin {period}. $PPID >> $OUT; sleep 0.15; echo end {period}. >> $OUT");
            command.args(["--", "sh", "-c", &script]).env("OUT", &out).env("REDIS_URL", server.url());
            machines.push(Process::spawn(command.stderr(Stdio::null())));
            if period % KILLED == KILLED / 2 && machines.len() == 1 {
                eventually(CAP, || {
                    written().contains(&format!("begin {period}. ")).then_some(()).ok_or("it has not begun")
                });
                machines[0].kill();
            }
        }
        for machine in &mut machines {
            machine.wait();
        }
        let (written, killed) = (written(), u64::from(period % KILLED == KILLED / 2) as usize);
        let count = |what: &str| written.matches(&format!("{what} {period}.")).count();
        assert_eq!((count("begin"), count("end")), (1 + killed, 1), "in period {period}:\n{written}");
    }
    eprintln!("once per period: {periods} periods of 5 machines, {} kills", periods.div_ceil(KILLED));
}

/// The body of the command and of the processes that it starts. Each writes until it is killed.
#[allow(clippy::zombie_processes, reason = "the children must outlive it")]
fn be_the_command(what: &str, journal: &JournalWriter<Pulse>) {
    let token: u64 = env::var("TASKRUNNER_TOKEN").expect("run sets it").parse().expect("a number");
    if token.is_multiple_of(2) && what != "plain" {
        // A handler that does nothing. (A signal that is ignored would be ignored by the children, too.)
        signal_hook::flag::register(SIGTERM, Arc::default()).expect("a handler can be set");
    }
    match what {
        "command" => ["child", "own session"].iter().for_each(|what| {
            this_again(what, journal).spawn().expect("a process can be started");
        }),
        "own session" => _ = setsid().expect("it leads no process group"),
        _ => {}
    }
    let from = Instant::now();
    while from.elapsed() < CAP * 2 {
        journal.write(Pulse { at_us: now_us(), token, pid: process::id() });
        thread::sleep(PULSE);
    }
}

/// This test, as the command or a process of it.
fn this_again(what: &str, journal: &JournalWriter<Pulse>) -> Command {
    let test =
        "run_command::no_two_commands_run_at_once_while_their_supervisors_are_killed_stopped_and_cut_off";
    let mut command = child_command(test, (what, journal));
    command.stdin(Stdio::null()).stderr(Stdio::null());
    command
}

/// Starts a `taskrunner run` for this job, behind a proxy of its own.
fn add_supervisor(fleet: &mut Fleet<Proxy>, server: &Server, group: &str, job: &Command) {
    let proxy = Proxy::to(server);
    let mut command = Command::new(env!("CARGO_BIN_EXE_taskrunner"));
    command.args(["run", "--group", group, "--redis", &proxy.url(), "--wait", "500ms"]);
    command.args(["--ttl", &format!("{TTL:?}"), "--grace", &format!("{GRACE:?}"), "--"]);
    command.arg(job.get_program()).args(job.get_args());
    command.envs(job.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    fleet.add_with(Process::spawn(&mut command), proxy);
}

/// The supervisor among the ancestors of this process.
fn supervisor_of(fleet: &Fleet<Proxy>, pid: u32) -> Option<u32> {
    std::iter::successors(Some(pid), |pid| parent(*pid)).find(|pid| fleet.pids().contains(pid))
}

/// The children of a process. Unlike a list of threads or of their children, /proc skips nothing when a thread ends.
fn children(pid: u32) -> Vec<u32> {
    let all = fs::read_dir("/proc").expect("Linux has it").flatten();
    all.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|child| parent(*child) == Some(pid))
        .collect()
}

fn parent(pid: u32) -> Option<u32> {
    fs::read_to_string(format!("/proc/{pid}/stat")).ok()?.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()
}

/// A line of the journal: a process of the command of this term was running.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
struct Pulse {
    at_us: u64,
    token: u64,
    pid: u32,
}

/// What all commands have written.
struct Pulses {
    journal: Journal<Pulse>,
}

#[derive(Default)]
struct Verdict {
    faults: Vec<String>,
    commands: usize,
    excused_us: u64,
    stalled_us: u64,
}

impl Pulses {
    /// Waits for a later leader's command, and returns its first line.
    #[track_caller]
    fn wait_for_command_after(&mut self, token: u64) -> Pulse {
        eventually(CAP, || {
            let pulses = self.journal.entries();
            let newest = pulses.iter().map(|pulse| pulse.token).max().filter(|newest| *newest > token);
            let first = newest.and_then(|newest| pulses.iter().find(|pulse| pulse.token == newest));
            first.copied().ok_or("no later command")
        })
    }

    fn kill_all_of(&mut self, token: u64) {
        let mut pids: Vec<_> =
            self.journal.entries().iter().filter(|it| it.token == token).map(|it| it.pid).collect();
        pids.sort_unstable();
        pids.dedup();
        for pid in pids {
            let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a process id");
            // Those that died with the keeper are gone.
            kill_process(pid, Signal::KILL).ok();
        }
    }

    /// When the commands of each term were seen first and last.
    fn terms(&mut self) -> BTreeMap<u64, (u64, u64)> {
        let mut terms = BTreeMap::new();
        for Pulse { at_us, token, .. } in self.journal.entries() {
            let (first, last) = terms.entry(*token).or_insert((*at_us, *at_us));
            (*first, *last) = ((*first).min(*at_us), (*last).max(*at_us));
        }
        terms
    }

    fn judge(&mut self, excused: &[u64], stalls: &Stalls) -> Verdict {
        let terms = self.terms();
        let mut verdict = Verdict { commands: terms.len(), ..Verdict::default() };
        for (token, (_, last)) in &terms {
            for (later, (first, _)) in terms.range(token + 1..) {
                let Some(both_us) = last.checked_sub(*first).filter(|both_us| *both_us > 0) else { continue };
                if excused.contains(token) {
                    verdict.excused_us = verdict.excused_us.max(both_us);
                } else if stalls.within(first - us(TTL), *last) >= both_us + us(TTL / 20) {
                    verdict.stalled_us = verdict.stalled_us.max(both_us);
                } else {
                    verdict
                        .faults
                        .push(format!("the commands of {token} and {later} ran at once for {both_us} µs"));
                }
            }
        }
        verdict
    }
}
