//! The processes of the instances, their program, and the journal that they write. All times are Unix microseconds.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{process, thread};

use harness::fleet::{child_arguments, child_command, wait_for_stop};
use harness::stalls::now_us;
use harness::{CAP, Fleet, Journal, JournalWriter, Process, Server};
use serde::{Deserialize, Serialize};
use taskrunner::election::{Elector, Leadership, WorkResult};

use super::{PERIOD, RUN, TTL};

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) struct Line {
    pub(super) at: u64,
    pub(super) pid: u32,
    pub(super) event: Event,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) enum Event {
    /// The elector has started.
    Ready,
    Began {
        token: u64,
    },
    /// The job is about to return `Ok`.
    Succeeded {
        is_leading: bool,
    },
    Interrupted,
    /// The test is about to kill the process.
    Killed,
}

/// Three instances and their server.
pub(super) struct Instances {
    fleet: Fleet,
    server: Server,
    journal: Journal<Line>,
}

impl Instances {
    pub(super) fn start() -> Self {
        let mut instances = Self { fleet: Fleet::new(), server: Server::start(), journal: Journal::new() };
        for _ in 0..3 {
            instances.add();
        }
        instances
    }

    /// Waits until a new run begins, and returns its first line.
    pub(super) fn wait_for_run(&mut self) -> Line {
        self.watch(now_us(), |event| matches!(event, Event::Began { .. }))
    }

    pub(super) fn wait_for_success_after(&mut self, since: u64) {
        self.watch(since, |event| matches!(event, Event::Succeeded { .. }));
    }

    /// Kills an instance with SIGKILL, and replaces it.
    pub(super) fn kill(&mut self, pid: u32) {
        let at = now_us();
        self.fleet.kill(pid);
        self.journal.write(Line { at, pid, event: Event::Killed });
        self.add();
    }

    /// Stops and replaces each instance in turn, beginning with this one.
    pub(super) fn deploy(&mut self, first: u32) {
        let mut old = self.fleet.pids();
        old.sort_by_key(|pid| *pid != first);
        for pid in old {
            self.fleet.stop(pid);
            self.add();
        }
    }

    /// Stops all instances, and returns the journal, sorted by time.
    pub(super) fn stop(mut self) -> Vec<Line> {
        self.fleet.stop_all();
        let mut lines = self.journal.take();
        lines.sort_by_key(|line| line.at);
        lines
    }

    fn add(&mut self) {
        let mut command = child_command("every::fleet::instance", (self.server.url(), self.journal.writer()));
        // Anything that an instance prints, such as a panic, is an invalid entry and fails the test.
        let pid = self.fleet.add(Process::spawn(command.stderr(self.journal.file())));
        self.journal.wait_for(|line| line.pid == pid && line.event == Event::Ready);
    }

    /// Waits for an event after `since`. It polls far more often than [`Journal::wait_for`], so that a kill can come
    /// between the end of a run and the write of its result.
    #[track_caller]
    fn watch(&mut self, since: u64, matches: impl Fn(Event) -> bool) -> Line {
        let from = Instant::now();
        let mut checked = 0;
        loop {
            let lines = self.journal.entries();
            if let Some(line) = lines[checked..].iter().find(|line| line.at > since && matches(line.event)) {
                return *line;
            }
            checked = lines.len();
            assert!(from.elapsed() < CAP, "not within {CAP:?}; seen last: {:?}", lines.last());
            thread::sleep(Duration::from_micros(20));
        }
    }
}

/// The token of the last term that has ended. A run that asked its `Leadership` instead would count as unfinished.
static ENDED_TERM: AtomicU64 = AtomicU64::new(0);

/// Stops gracefully when its standard input ends.
#[test]
#[ignore = "the test of `every` starts it"]
fn instance() {
    let Some((url, journal)) = child_arguments::<(String, JournalWriter<Line>)>() else { return };
    let write = move |event| journal.write(Line { at: now_us(), pid: process::id(), event });
    let of_job = write.clone();
    let builder = Elector::builder(&url, "report").ttl(TTL).wait(TTL).grace_period(CAP);
    let builder = builder.on_demote(|demotion| ENDED_TERM.store(demotion.token, Ordering::Relaxed));
    let elector =
        builder.every(PERIOD, move |leadership| job(&leadership, &of_job)).start().expect("valid options");
    write(Event::Ready);
    wait_for_stop();
    // On a stalled machine the release can time out. The judge sees what follows from that.
    elector.stop().ok();
}

/// Half of the runs stop when their term ends, and the others just finish.
fn job(leadership: &Leadership, write: impl Fn(Event)) -> WorkResult {
    write(Event::Began { token: leadership.token() });
    if rand::random() {
        leadership.sleep(RUN).inspect_err(|_| write(Event::Interrupted))?;
    } else {
        thread::sleep(RUN);
    }
    write(Event::Succeeded { is_leading: ENDED_TERM.load(Ordering::Relaxed) != leadership.token() });
    Ok(())
}
