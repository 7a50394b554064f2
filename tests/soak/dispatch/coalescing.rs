//! Coalescing keys that change at random, judged from what their runs append to a file.

use std::collections::HashSet;
use std::time::{Duration, Instant};
use std::{io, process, thread};

use harness::fleet::{child_arguments, child_command, wait_for_stop};
use harness::{CAP, Fleet, Journal, JournalWriter, Sentinels, Server, eventually, rounds};
use rand::RngExt;
use serde::{Deserialize, Serialize};
use taskrunner::runner::{Client, Context, Error, Queue, Task, TaskRunner};

use super::{GROUP, SECOND, STREAM};
use crate::failover::planned::{switch, wait_until_demotion_is_known};

const KEYS: usize = 1000;
/// Half of all changes go to this many keys, so that many of them arrive during a run.
const BUSY_KEYS: usize = 20;

/// A key, and how often it has changed.
type Change = (usize, u32);

/// Every fourth key is debounced.
fn task(key: usize) -> Task<Change> {
    let named =
        |name| Task::new(name).backoff(|_| SECOND / 10).coalesce_by(|(key, _): &Change| key.to_string());
    if key.is_multiple_of(4) {
        named("debounced").debounce(SECOND / 10, SECOND / 2)
    } else {
        named("coalesced")
    }
}

#[derive(Debug, Deserialize, Serialize)]
enum Note {
    Began { key: usize, version: u32, pid: u32 },
    Returned { key: usize, version: u32, has_failed: bool },
    Killed(u32),
}

#[test]
#[ignore = "the entry point of a child process"]
fn serves_as_a_worker_if_asked_to() {
    let Some((url, journal)) = child_arguments::<(String, JournalWriter<Note>)>() else { return };
    let handler = || {
        let journal = journal.clone();
        move |context: &Context, (key, version): Change| {
            journal.write(Note::Began { key, version, pid: process::id() });
            thread::sleep(SECOND / 50);
            let has_failed = context.attempt() == 1 && (key + version as usize).is_multiple_of(10);
            journal.write(Note::Returned { key, version, has_failed });
            if has_failed { Err(io::Error::other("no luck")) } else { Ok(()) }
        }
    };
    let builder = TaskRunner::builder(url, GROUP)
        .queue(Queue::default().reclaim_delay(2 * SECOND))
        .election(|elector| elector.ttl(SECOND).wait(SECOND / 2))
        .workers(10)
        .task(task(0), handler())
        .task(task(1), handler());
    let runner = builder.start().expect("it starts");
    wait_for_stop();
    runner.stop(CAP).expect("it stops");
}

struct Workers {
    url: String,
    fleet: Fleet,
    journal: Journal<Note>,
}

impl Workers {
    /// Starts the workers, with version 0 of every key in the queue.
    fn start(url: String) -> Self {
        let client = Client::builder(&url, GROUP).call_limit(CAP).connect().expect("a client");
        for first in 0..4 {
            let changes = (first..KEYS).step_by(4).map(|key| (key, 0));
            assert!(task(first).dispatch_many(&client, changes).iter().all(Result::is_ok));
        }
        let mut workers = Self { url, fleet: Fleet::new(), journal: Journal::new() };
        workers.fill();
        workers
    }

    fn fill(&mut self) {
        let test = "dispatch::coalescing::serves_as_a_worker_if_asked_to";
        self.fleet.fill(4, &mut child_command(test, (&self.url, self.journal.writer())));
    }

    fn kill_one_and_stop_another(&mut self) {
        let pid = self.fleet.oldest();
        self.fleet.kill(pid);
        self.journal.write(Note::Killed(pid));
        self.fleet.stop(self.fleet.oldest());
        self.fill();
    }

    fn finish(mut self) -> Vec<Note> {
        self.fleet.stop_all();
        self.journal.take()
    }
}

#[test]
fn the_last_run_of_each_key_sees_its_last_change_while_workers_are_killed_and_stopped() {
    let server = Server::start();
    let client = Client::builder(server.url(), GROUP).call_limit(CAP).connect().expect("a client");
    let mut workers = Workers::start(server.url());
    let send = |change: Change| _ = task(change.0).dispatch(&client, &change).expect("it is added");
    let (versions, disturbances) =
        change_keys(rounds(45, 2) * SECOND, send, || workers.kill_one_and_stop_another());
    wait_until_nothing_is_left(&server);
    let notes = workers.finish();
    let (summary, interrupted) = (check_last_runs(&notes, &versions), check_order(&notes));
    eprintln!("{disturbances} kills and as many stops, which interrupted {interrupted} runs: {summary}");
    assert!(interrupted > 0 || rounds(false, true), "no kill met a running task");
}

/// The order of runs is not checked here, because the old primary hands out tasks that the new one still has.
#[test]
fn the_last_run_of_each_key_sees_its_last_change_through_planned_sentinel_failovers() {
    let servers = Sentinels::start();
    let client = Client::builder(servers.url(), GROUP).wait_for_replicas(2).connect().expect("a client");
    let (mut workers, mut errors) = (Workers::start(servers.url()), 0);
    let send = |change: Change| {
        let dispatch = task(change.0).prepare(&client).idempotency_key(format!("{change:?}"), CAP / 2);
        eventually(2 * CAP, || dispatch.send(&change).map(drop).inspect_err(|_: &Error| errors += 1));
    };
    let (versions, failovers) = change_keys(rounds(8, 1) * SECOND, send, || {
        let old = servers.server(servers.master());
        switch(servers.sentinel(0), old, || {});
        workers.kill_one_and_stop_another();
        eventually(CAP, || (servers.server(servers.master()).port() != old.port()).then_some(()).ok_or(()));
        servers.wait_until_whole();
        (0..3).for_each(|index| wait_until_demotion_is_known(servers.sentinel(index)));
        thread::sleep(SECOND);
    });
    wait_until_nothing_is_left(servers.server(servers.master()));
    let summary = check_last_runs(&workers.finish(), &versions);
    eprintln!("{failovers} failovers, with {errors} dispatches that had to be repeated: {summary}");
}

/// Changes keys for this long, and calls `disturb` once a second meanwhile. Returns each key's last version and the
/// number of those calls.
fn change_keys(
    time: Duration,
    mut send: impl FnMut(Change) + Send,
    mut disturb: impl FnMut(),
) -> (Vec<u32>, u32) {
    thread::scope(|scope| {
        let producer = scope.spawn(move || {
            let (mut versions, mut random) = (vec![0; KEYS], rand::rng());
            let mut spent = Duration::ZERO;
            while spent < time {
                let from = Instant::now();
                // Keys stop changing one by one. Otherwise a change after the last kill would hide every loss.
                let first = (spent.as_micros() * KEYS as u128 / time.as_micros()) as usize;
                let end = if random.random() { KEYS.min(first + BUSY_KEYS) } else { KEYS };
                let key = random.random_range(first..end);
                versions[key] += 1;
                send((key, versions[key]));
                thread::sleep(SECOND / 2000);
                // The wait for a failover does not count, and a slow machine makes a full run longer instead of emptier.
                spent += from.elapsed().min(SECOND / rounds(400, 10));
            }
            versions
        });
        let mut calls = 0;
        thread::sleep(SECOND / 2);
        while calls == 0 || !producer.is_finished() {
            let from = Instant::now();
            disturb();
            calls += 1;
            thread::sleep(SECOND.saturating_sub(from.elapsed()));
        }
        (producer.join().expect("every change is sent"), calls)
    })
}

/// Only the keys that an idle queue has may stay.
fn wait_until_nothing_is_left(server: &Server) {
    let of_queue = [":queues", ":history", ":reclaim:", ":token"];
    eventually(2 * CAP, || {
        let keys = server.command(&["KEYS", "*shop:queue?*"]);
        let left = keys.list().iter().find(|key| !of_queue.iter().any(|part| key.text().contains(part)));
        match (left, server.command(&["XLEN", STREAM]).int()) {
            (None, 0) => Ok(()),
            (key, length) => Err((key.cloned(), length)),
        }
    });
}

/// The last run of each key had its last version, and succeeded. Returns a summary.
fn check_last_runs(notes: &[Note], versions: &[u32]) -> String {
    let (mut last, mut runs, mut failures) = (vec![None; KEYS], 0, 0);
    for note in notes {
        match *note {
            Note::Began { key, version, .. } => {
                last[key] = Some((version, "began"));
                runs += 1;
            }
            Note::Returned { key, version, has_failed } => {
                last[key] = Some((version, if has_failed { "failed" } else { "succeeded" }));
                failures += u32::from(has_failed);
            }
            Note::Killed(_) => {}
        }
    }
    for (key, version) in versions.iter().enumerate() {
        assert_eq!(last[key], Some((*version, "succeeded")), "the last run of key {key}");
    }
    let dispatches = KEYS as u32 + versions.iter().sum::<u32>();
    assert!(failures > 0, "no run failed");
    format!("{dispatches} dispatches for {KEYS} keys led to {runs} runs, of which {failures} failed")
}

/// The runs of a key never overlap or go back to an older version. Returns how many a kill has interrupted.
fn check_order(notes: &[Note]) -> u32 {
    let (mut versions, mut running) = (vec![0; KEYS], vec![None; KEYS]);
    let (mut killed, mut interrupted) = (HashSet::new(), 0);
    for note in notes {
        match *note {
            Note::Began { key, version, pid } => {
                assert!(version >= versions[key], "{note:?} after version {}", versions[key]);
                versions[key] = version;
                if let Some(other) = running[key].replace(pid) {
                    assert!(killed.contains(&other), "{note:?} while process {other} runs that key");
                    interrupted += 1;
                }
            }
            Note::Returned { key, .. } => running[key] = None,
            Note::Killed(pid) => _ = killed.insert(pid),
        }
    }
    interrupted
}
