//! Handovers between processes that start and stop a job, with callbacks or as a service, judged from what the jobs wrote.

#![allow(clippy::print_stdout, reason = "the figures are part of the result")]

use std::time::Duration;
use std::{io, process, thread};

use crossbeam_channel::unbounded;
use harness::electors::MS;
use harness::fleet::{child_arguments, child_command, this_test};
use harness::stalls::now_us;
use harness::{CAP, Fleet, Journal, JournalWriter, Process, Server, Stalls, eventually, rounds};
use taskrunner::election::{Builder, Elector, RedisStore, inspect, resign};

const TTL: Duration = Duration::from_millis(800);
/// Longer than the ttl, so that the lease must be renewed during a long clean-up.
const GRACE: Duration = Duration::from_secs(1);

/// An entry of the journal: the token, the process, and the time at which a job started or stopped.
pub(super) type Entry = (u64, u32, u64);

#[test]
fn jobs_never_overlap_through_stops_step_downs_resignations_and_drains() {
    hand_over(&["callback", "callback", "guard"], "step down", rounds(200, 8));
}

#[test]
fn without_any_option_a_service_that_stops_in_a_second_never_overlaps() {
    hand_over(&["service"; 4], "fail", rounds(100, 4));
}

#[test]
fn without_any_option_callbacks_that_stop_in_100_ms_never_overlap() {
    // After a failure or a resignation, an instance pauses for 6 s. With this many, one is nearly always ready.
    hand_over(&["default"; 6], "fail", rounds(200, 4));
}

#[test]
fn without_any_option_callbacks_that_stop_in_1500_ms_never_overlap() {
    hand_over(&["slow"; 4], "fail", rounds(40, 2));
}

fn act_as_instance() {
    if let Some((url, kind, journal)) = child_arguments::<(String, String, _)>() {
        run_instance(&url, &kind, journal);
    }
}

fn start_instance(server: &Server, kind: &str, journal: &Journal<Entry>) -> Process {
    Process::capture(&mut child_command(&this_test(), (server.url(), kind, journal.writer())))
}

/// Ends terms in turn by a stop, this order, a resignation and a drain.
fn hand_over(kinds: &[&'static str], order: &str, handovers: usize) {
    act_as_instance();
    let (server, mut journal) = (Server::start(), Journal::new());
    let store = RedisStore::open(&server.url()).expect("a good url");
    let mut fleet = Fleet::new();
    for kind in kinds {
        fleet.add_with(start_instance(&server, kind, &journal), kind);
    }
    let (stalls, from) = (Stalls::watch(), now_us());
    let mut last_token = 0;
    for handover in 0..=handovers {
        let job = eventually(CAP, || {
            let leader = inspect(&store, "job").expect("it answers").leader.and_then(|it| it.token);
            let job = jobs(&mut journal).pop().filter(|job| job.token > last_token);
            job.filter(|job| Some(job.token) == leader).ok_or("no new job")
        });
        last_token = job.token;
        match handover % 4 {
            _ if handover == handovers => {}
            0 => {
                let kind = fleet.stop(job.pid);
                fleet.add_with(start_instance(&server, kind, &journal), kind);
            }
            1 => fleet.send(job.pid, order),
            2 => _ = resign(&store, "job").expect("it answers"),
            _ => fleet.send(job.pid, "drain"),
        }
    }
    let jobs = jobs(&mut journal);
    let mut gaps = Vec::new();
    for (earlier, later) in jobs.iter().zip(&jobs[1..]) {
        // A machine that stalls for long loses leases. This is a quarter of the shortest ttl, in microseconds.
        let has_stalled = stalls.within(earlier.started, later.started) > 200_000;
        let stopped = earlier.stopped.filter(|stopped| *stopped <= later.started);
        assert!(stopped.is_some() || has_stalled, "{earlier:?} overlaps {later:?}");
        gaps.extend(stopped.map(|stopped| later.started - stopped));
    }
    gaps.sort_unstable();
    let (median, stalled) = (gaps[gaps.len() / 2], stalls.since(from));
    println!(
        "{} of {} handovers without overlap; median gap {median} µs; stalled for {stalled:?}",
        gaps.len(),
        jobs.len() - 1
    );
}

#[derive(Debug)]
pub(super) struct Job {
    pub(super) token: u64,
    pub(super) pid: u32,
    pub(super) started: u64,
    pub(super) stopped: Option<u64>,
}

/// The jobs in the order of their starts. Each writes one line when it starts, and another when it stops.
pub(super) fn jobs(journal: &mut Journal<Entry>) -> Vec<Job> {
    let mut jobs: Vec<Job> = Vec::new();
    for &(token, pid, at) in journal.entries() {
        match jobs.iter_mut().find(|job| job.token == token) {
            Some(job) => job.stopped = Some(at),
            None => jobs.push(Job { token, pid, started: at, stopped: None }),
        }
    }
    jobs
}

pub(super) fn record(journal: &JournalWriter<Entry>, token: u64) {
    journal.write((token, process::id(), now_us()));
}

fn with_service(builder: Builder, journal: JournalWriter<Entry>) -> Builder {
    builder.service(
        move |leadership| {
            record(&journal, leadership.token());
            io::Result::Ok((journal.clone(), leadership.token()))
        },
        |(journal, token)| {
            thread::sleep(1000 * MS);
            record(&journal, token);
            io::Result::Ok(())
        },
    )
}

fn with_callbacks(builder: Builder, kind: &str, journal: JournalWriter<Entry>) -> Builder {
    let (started, running) = unbounded();
    let uses_guard = kind == "guard";
    let (builder, clean_up): (_, fn() -> Duration) = match kind {
        "default" => (builder, || 100 * MS),
        "slow" => (builder, || 1500 * MS),
        _ => (
            builder.ttl(TTL).wait(TTL / 4).grace_period(GRACE).wait_for_callbacks(!uses_guard),
            // Half of the clean-ups take all of the grace period but the time for waking threads.
            || (GRACE - 50 * MS).mul_f64((2.0 * rand::random::<f64>()).min(1.0)),
        ),
    };
    let builder = builder.on_promote(move |leadership| {
        let Ok(guard) = uses_guard.then(|| leadership.hold_release()).transpose() else { return };
        let (journal, (stop, stopped)) = (journal.clone(), unbounded::<()>());
        let job = thread::spawn(move || {
            record(&journal, leadership.token());
            stopped.recv().ok();
            thread::sleep(clean_up());
            record(&journal, leadership.token());
            drop(guard);
        });
        started.send((stop, job)).expect("on_demote listens");
    });
    builder.on_demote(move |_| {
        for (stop, job) in running.try_iter() {
            drop(stop);
            if !uses_guard {
                job.join().expect("no panic");
            }
        }
    })
}

/// Follows the orders on its input, and stops when that closes.
fn run_instance(url: &str, kind: &str, journal: JournalWriter<Entry>) -> ! {
    env_logger::builder().filter_level(log::LevelFilter::Warn).target(env_logger::Target::Stdout).init();
    let builder = match kind {
        "service" => with_service(Elector::builder(url, "job"), journal),
        _ => with_callbacks(Elector::builder(url, "job"), kind, journal),
    };
    let elector = builder.start().expect("valid options");
    // After a stall these calls can report an overrun. Only the journal counts.
    for order in io::stdin().lines() {
        match &*order.expect("text") {
            "step down" => _ = elector.step_down(TTL / 4),
            "fail" => elector.leadership().iter().for_each(|it| it.fail("as planned")),
            _ => {
                elector.set_candidate(false).ok();
                thread::sleep(100 * MS);
                elector.set_candidate(true).ok();
            }
        }
    }
    elector.stop().ok();
    process::exit(0)
}
