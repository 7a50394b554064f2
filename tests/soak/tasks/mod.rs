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

use taskrunner::runner::{Client, ClientBuilder, Queue};

use crate::support::{CAP, Server};
use process::{Instance, Work};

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

/// Processes of one group, each with a number of its own.
struct Fleet<'a> {
    server: &'a Server,
    group: &'a str,
    work: Work,
    next: u32,
    processes: Vec<Instance>,
}

impl<'a> Fleet<'a> {
    fn new(server: &'a Server, group: &'a str, work: Work, count: usize) -> Self {
        let mut fleet = Self { server, group, work, next: 1, processes: Vec::new() };
        (0..count).for_each(|_| fleet.add());
        fleet
    }

    fn add(&mut self) {
        self.processes.push(Instance::start(self.server, self.group, self.work, self.next));
        self.next += 1;
    }

    /// Waits until one of the processes leads that is not this one; where it stands.
    #[track_caller]
    fn leader_but(&self, other: Option<u32>) -> usize {
        crate::support::eventually(2 * CAP, || {
            let holder = process::leader(self.server, self.group);
            let found = self.processes.iter().position(|process| Some(process.number) == holder);
            found.filter(|_| holder != other).ok_or(holder)
        })
    }

    /// Kills one of them, and starts another in its place; its number.
    fn replace(&mut self, at: usize) -> u32 {
        // Dropping it kills it.
        let number = self.processes.remove(at).number;
        self.add();
        number
    }
}
