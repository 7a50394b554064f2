//! Leader work never runs twice at once, whatever happens to its processes.
//!
//! Three processes contend. Each records when its leader work begins, what its checks return and when it ends.
//! Afterwards these records are checked. Two works may overlap only if the earlier one outlived its grace period, or
//! if its process or the machine was paused while its lease ended. Even then its checks must fail from before the
//! start of the later one, so that work that checks stops in time.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::collections::BTreeMap;
use std::io::BufRead;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};
use std::{io, process, thread};

use crossbeam_channel::{RecvTimeoutError, bounded};
use harness::candidates::{ms, now_us, us};
use harness::fleet::{child_arguments, child_command, this_test};
use harness::process::{freeze, signal, thaw};
use harness::{
    CAP, Fleet, Journal, JournalWriter, Process, Server, Stalls, eventually, rounds, unique_group,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use signal_hook::consts::SIGTERM;
use signal_hook::iterator::Signals;
use taskrunner::election::{Elector, ErrorKind, Leadership, RedisStore, WorkResult};

const TTL: Duration = Duration::from_millis(400);
const GRACE: Duration = TTL;
/// The deadline is 180 ms after a renewal is due. A machine that is stalled for about that long loses the lease, like
/// a process that is paused.
const LOSS: Duration = Duration::from_millis(150);
/// How long an instance that stepped down does not contend.
const PAUSE: Duration = Duration::from_millis(250);
/// How often the work checks whether it may go on.
const CHECK: Duration = Duration::from_millis(5);
/// How much longer than its grace period a work takes that must outlive it. The lease is renewed until the end of the
/// grace period, and ends before the work does.
const OVERRUN: Duration = Duration::from_millis(650);

/// What the leader work must do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Instruction {
    Nothing,
    /// Return an error while the instance leads, which makes it step down.
    Fail,
    Panic,
    /// Take longer than the grace period after the end of the term.
    Outlive,
}

impl Instruction {
    const ALL: [Self; 4] = [Self::Nothing, Self::Fail, Self::Panic, Self::Outlive];

    fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|instruction| format!("{instruction:?}") == name)
    }
}

#[test]
fn across_three_processes_two_lead_works_are_never_under_way_at_once() {
    const PROCESSES: usize = 3;
    /// In one of this number of rounds a process is stopped for a while, and in another one the work outlives its
    /// grace period.
    const EVERY: u32 = 20;

    if let Some(job) = child_arguments() {
        return contend(&job);
    }
    let rounds = rounds(5 * EVERY, EVERY);
    let seed: u64 = rand::random();
    eprintln!("leader work: seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let (from, stalls) = (Instant::now(), Stalls::watch());
    let server = Server::start();
    let mut journal = Journal::new();
    let mut job = Job {
        url: server.url(),
        group: unique_group("lead-work"),
        journal: journal.writer(),
        seed: random.random(),
    };
    let mut start = || {
        job.seed = job.seed.wrapping_add(1);
        // The panics are planned.
        Process::capture(child_command(&this_test(), &job).env("RUST_BACKTRACE", "0"))
    };
    let mut fleet = Fleet::new();
    for _ in 0..PROCESSES {
        fleet.add(start());
    }
    // These have had a SIGTERM, and may still be cleaning up.
    let mut ending = Fleet::new();
    let mut faults: BTreeMap<&str, u32> = BTreeMap::new();
    let mut token = 0;
    for round in 0..rounds {
        let leader = wait_for_work_after(&mut journal, token);
        token = leader.token;
        assert!(fleet.pids().contains(&leader.pid), "a process that was ended leads: {leader:?}");
        // At any time until shortly after the first renewal, which comes half a ttl after the start.
        thread::sleep(TTL.mul_f64(random.random_range(0.0..0.7)));
        let outlives = round % EVERY == EVERY / 4;
        if outlives {
            fleet.send(leader.pid, "Outlive");
            journal.wait_for(|entry| {
                entry.event == Event::Instructed && entry.pid == leader.pid && entry.at_us > leader.at_us
            });
        }
        let fault = match random.random_range(0..100) {
            dice if outlives && dice < 50 => "step down",
            _ if outlives => "SIGTERM",
            _ if round % EVERY == EVERY / 2 => "SIGSTOP",
            0..35 => "step down",
            35..55 => "kill -9",
            55..70 => "SIGSTOP",
            70..90 => "SIGTERM",
            90..95 => "error",
            _ => "panic",
        };
        *faults.entry(fault).or_default() += 1;
        match fault {
            "step down" => fleet.send(leader.pid, "step down"),
            "kill -9" => {
                signal(leader.pid, Signal::KILL);
                // It does nothing from now on, though it may end later, for example because of a slow disk.
                let at_us = now_us();
                fleet.kill(leader.pid);
                journal.write(Entry { event: Event::Killed, at_us, ..leader });
                fleet.add(start());
            }
            "SIGSTOP" => {
                journal.write(Entry { event: Event::Frozen, at_us: now_us(), ..leader });
                freeze(leader.pid);
                wait_for_work_after(&mut journal, token);
                // At any time from the start of the other work on.
                thread::sleep(TTL.mul_f64(random.random_range(0.0..0.2)));
                thaw(leader.pid);
            }
            "SIGTERM" => {
                let (terminated, ()) = fleet.remove(leader.pid);
                signal(terminated.pid(), Signal::TERM);
                ending.add(terminated);
                fleet.add(start());
            }
            "error" => fleet.send(leader.pid, "Fail"),
            _ => fleet.send(leader.pid, "Panic"),
        }
    }
    ending.stop_all();
    fleet.stop_all();
    let verdict = judge(journal.entries(), &stalls);
    eprintln!(
        "leader work: {rounds} rounds in {:.0?} ({faults:?}): {} works; overlaps: {} after a grace period, \
         {} of paused processes and {} on a stalled machine, of {:.0} ms at most; the shortest time from an end to the next start {:.1} ms",
        from.elapsed(),
        verdict.works,
        verdict.outlived,
        verdict.paused,
        verdict.by_machine,
        ms(verdict.longest_us),
        ms(verdict.shortest_us),
    );
    assert!(verdict.faults.is_empty(), "seed {seed}:\n{}", verdict.faults.join("\n"));
    assert!(verdict.works >= rounds as usize, "each round has a new one");
    // Otherwise the test has checked nothing.
    assert!(verdict.outlived > 0 && verdict.paused > 0, "{verdict:?}");
}

/// The group for which a process contends, and where it writes.
#[derive(Deserialize, Serialize)]
struct Job {
    url: String,
    group: String,
    journal: JournalWriter<Entry>,
    seed: u64,
}

/// The body of each process. It contends until it gets a SIGTERM, or until its input ends.
fn contend(job: &Job) {
    let journal = job.journal.clone();
    let instruction = Arc::new(AtomicU8::new(Instruction::Nothing as u8));
    let mut random = StdRng::seed_from_u64(job.seed);
    let (of_work, for_work) = (journal.clone(), Arc::clone(&instruction));
    // How long each work takes to end, drawn beforehand: up to half of the grace period.
    let takes: Vec<_> = (0..1000).map(|_| GRACE.mul_f64(random.random_range(0.0..0.5))).collect();
    let of_demotion = journal.clone();
    // The work holds a copy of this while it runs.
    let working = Arc::new(());
    let of_lead = Arc::clone(&working);
    let elector = Elector::builder(RedisStore::open(&job.url).expect("a good url"), &job.group)
        .ttl(TTL)
        .wait(PAUSE)
        .grace_period(GRACE)
        .lead(move |leadership| {
            // Dropped even if the work panics.
            let _working = Arc::clone(&of_lead);
            let takes = takes[(leadership.token() % 1000) as usize];
            work(&leadership, &of_work, &for_work, takes)
        })
        .on_demote(move |demotion| {
            // For people who read the journal.
            of_demotion.write(Entry::now(Event::Demoted(demotion.reason.to_string()), demotion.token));
        })
        .start()
        .expect("good options");
    let elector = Arc::new(elector);
    let (end, ended) = bounded(2);
    let mut signals = Signals::new([SIGTERM]).expect("a handler can be set");
    let by_signal = end.clone();
    // Neither thread is joined: until the process ends, one waits for a signal, and the other reads.
    thread::spawn(move || signals.forever().for_each(|_| by_signal.try_send(()).unwrap_or_default()));
    let commanded = Arc::clone(&elector);
    thread::spawn(move || {
        for line in io::stdin().lock().lines().map_while(Result::ok) {
            if let Some(what) = Instruction::named(&line) {
                instruction.store(what as u8, Ordering::Release);
                journal.write(Entry::now(Event::Instructed, 0));
            } else {
                // If the work outlives its grace period this fails, as it must.
                commanded.step_down(PAUSE).ok();
            }
        }
        end.try_send(()).unwrap_or_default();
    });
    ended.recv().expect("one of the threads sends");
    if let Err(error) = elector.stop() {
        assert_eq!(error.kind(), ErrorKind::Overrun, "{error}");
    }
    // If the process ended now, so would the work. But work that outlives its grace period must be recorded.
    eventually(CAP, || match Arc::strong_count(&working) {
        // The copies of this function and of the closure that waits for the next term.
        2 => Ok(()),
        works => Err(works - 2),
    });
}

/// The leader work. It records its start, its checks and its end.
fn work(
    leadership: &Leadership,
    journal: &JournalWriter<Entry>,
    instruction: &AtomicU8,
    takes: Duration,
) -> WorkResult {
    let token = leadership.token();
    journal.write(Entry::now(Event::Started, token));
    let current = || Instruction::ALL[usize::from(instruction.load(Ordering::Acquire))];
    let check = || {
        let before_us = now_us();
        let event = Event::Checked { is_valid: leadership.check().is_ok() };
        journal.write(Entry { event, pid: process::id(), token, at_us: before_us });
    };
    while leadership.lost().recv_timeout(CHECK) != Err(RecvTimeoutError::Disconnected) {
        check();
        if matches!(current(), Instruction::Fail | Instruction::Panic) {
            break;
        }
    }
    let ending = Instant::now();
    journal.write(Entry::now(Event::Ending, token));
    let takes = match current() {
        Instruction::Nothing => takes,
        Instruction::Outlive => GRACE + OVERRUN,
        Instruction::Fail | Instruction::Panic => Duration::ZERO,
    };
    while ending.elapsed() < takes {
        check();
        thread::sleep(CHECK.min(takes.saturating_sub(ending.elapsed())));
    }
    check();
    let given = instruction.swap(Instruction::Nothing as u8, Ordering::AcqRel);
    journal.write(Entry::now(Event::Ended, token));
    assert!(given != Instruction::Panic as u8, "as planned");
    if given == Instruction::Fail as u8 { Err("as planned".into()) } else { Ok(()) }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Entry {
    event: Event,
    pid: u32,
    token: u64,
    at_us: u64,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
enum Event {
    Started,
    Checked { is_valid: bool },
    Ending,
    Ended,
    Demoted(String),
    Instructed,
    Killed,
    Frozen,
}

impl Entry {
    /// An event in this process.
    fn now(event: Event, token: u64) -> Self {
        Self { event, pid: process::id(), token, at_us: now_us() }
    }
}

/// Waits for work in a term after this one, and returns the newest start.
#[track_caller]
fn wait_for_work_after(journal: &mut Journal<Entry>, token: u64) -> Entry {
    journal.wait_for(|entry| entry.event == Event::Started && entry.token > token)
}

/// What the journal says about one work.
#[derive(Debug, Default)]
struct Work {
    pid: u32,
    token: u64,
    start_us: u64,
    /// When it began to end: it saw that its term was lost, or was asked to return.
    ending_us: Option<u64>,
    /// When it ended. If its process was killed, when that happened.
    end_us: Option<u64>,
    /// The time right before its last successful check.
    valid_us: u64,
}

#[derive(Debug, Default)]
struct Verdict {
    faults: Vec<String>,
    works: usize,
    outlived: usize,
    paused: usize,
    by_machine: usize,
    /// The longest overlap of two works that is allowed.
    longest_us: u64,
    /// The shortest time between the end of a work and the start of the next.
    shortest_us: u64,
}

fn judge(entries: &[Entry], stalls: &Stalls) -> Verdict {
    let mut works: BTreeMap<u64, Work> = BTreeMap::new();
    let mut stops: Vec<(u32, u64)> = Vec::new();
    for entry in entries {
        let Entry { pid, token, at_us, .. } = *entry;
        match &entry.event {
            Event::Started => {
                works.insert(token, Work { pid, token, start_us: at_us, ..Work::default() });
            }
            Event::Killed => {
                let of_it = works.values_mut().filter(|work| work.pid == pid && work.end_us.is_none());
                of_it.for_each(|work| work.end_us = Some(at_us));
            }
            Event::Frozen => stops.push((pid, at_us)),
            what => {
                let Some(work) = works.get_mut(&token) else { continue };
                match what {
                    Event::Checked { is_valid: true } => work.valid_us = at_us,
                    Event::Ending => work.ending_us = Some(at_us),
                    Event::Ended => work.end_us = Some(at_us),
                    _ => {}
                }
            }
        }
    }
    let works: Vec<_> = works.into_values().collect();
    let mut verdict = Verdict { works: works.len(), shortest_us: u64::MAX, ..Verdict::default() };
    for (index, one) in works.iter().enumerate() {
        let Some(end_us) = one.end_us else {
            verdict.faults.push(format!("the work of term {} never ended: {one:?}", one.token));
            continue;
        };
        if let Some(next) = works.get(index + 1)
            && let Some(between_us) = next.start_us.checked_sub(end_us)
        {
            verdict.shortest_us = verdict.shortest_us.min(between_us);
        }
        for later in &works[index + 1..] {
            if one.valid_us >= later.start_us {
                verdict.faults.push(format!(
                    "a check succeeded after the start of a later work:\n  {one:?}\n  {later:?}"
                ));
            }
            if later.start_us < one.start_us {
                verdict.faults.push(format!("a later token began earlier:\n  {one:?}\n  {later:?}"));
            }
            let Some(both_us) = end_us.checked_sub(later.start_us).filter(|both_us| *both_us > 0) else {
                continue;
            };
            verdict.longest_us = verdict.longest_us.max(both_us);
            // The lease is renewed until the end of the grace period, and then left to expire.
            let outlived =
                one.ending_us.is_some_and(|ending_us| ending_us + us(GRACE + TTL / 4) < later.start_us);
            let paused = stops
                .iter()
                .any(|(pid, at_us)| *pid == one.pid && one.start_us <= *at_us && *at_us <= later.start_us);
            if paused {
                verdict.paused += 1;
            } else if outlived {
                verdict.outlived += 1;
            } else if stalls.within(later.start_us - us(TTL), later.start_us) >= us(LOSS) {
                verdict.by_machine += 1;
            } else {
                verdict
                    .faults
                    .push(format!("two works ran at once for {both_us} µs:\n  {one:?}\n  {later:?}"));
            }
        }
    }
    verdict
}
