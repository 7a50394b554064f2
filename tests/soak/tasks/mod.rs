//! The task engine in several processes, some of which are killed, stopped for a while, or stopped for good.

#![allow(clippy::print_stderr, reason = "the measured figures are printed beside the test's output")]

mod cancel;
mod capacity;
mod dead_letters;
mod delayed;
mod idle;
mod kills;
mod neighbours;
mod outages;
mod pause;
mod periodic;
mod priority;
mod process;
mod restarts;
mod retries;
mod workflows;

use std::time::Duration;

use harness::{CAP, Fleet, Server, eventually};
use process::Work;
use taskrunner::runner::{Client, ClientBuilder, Queue};

const STREAM: &str = "tests:queue";
const TTL: Duration = Duration::from_millis(500);
/// Of a leader that is to go on while the machine stands still: a renewal has 900 ms to spare.
const LONG_TTL: Duration = Duration::from_secs(2);

/// The queue of the tests that kill. Others soon do what a killed process had, and a process that lives keeps its tasks
/// while the machine stands still: a heartbeat has more than a second to spare.
fn queue() -> Queue {
    Queue::new("tests", "queue").reclaim_delay(Duration::from_secs(2))
}

/// A call whose reply comes late may have dispatched the task, so this client waits for the slowest machine.
fn client(server: &Server, group: &str) -> ClientBuilder {
    Client::builder(server.url(), group).queue(queue()).call_limit(CAP / 2)
}

/// The processes of one group, which all do the same work.
struct Workers<'a> {
    server: &'a Server,
    group: &'a str,
    work: Work,
    fleet: Fleet,
}

impl<'a> Workers<'a> {
    fn start(server: &'a Server, group: &'a str, work: Work, count: usize) -> Self {
        let mut workers = Self { server, group, work, fleet: Fleet::new() };
        (0..count).for_each(|_| workers.add());
        workers
    }

    fn add(&mut self) {
        self.fleet.add(process::start(self.server, self.group, self.work));
    }

    /// Waits until a running process other than `other` leads, and returns its pid.
    #[track_caller]
    fn leader_but(&self, other: Option<u32>) -> u32 {
        eventually(2 * CAP, || {
            let holder = process::leader(self.server, self.group);
            holder.filter(|pid| holder != other && self.fleet.pids().contains(pid)).ok_or(holder)
        })
    }

    /// The oldest process that does not lead.
    #[track_caller]
    fn follower(&self) -> u32 {
        let leader = self.leader_but(None);
        self.fleet.pids().into_iter().find(|pid| *pid != leader).expect("there are several processes")
    }

    /// Kills a process, and starts another in its place.
    #[track_caller]
    fn replace(&mut self, pid: u32) {
        self.fleet.kill(pid);
        self.add();
    }
}
