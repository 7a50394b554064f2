//! The processes of the instances, their program, and the journal that they write. All times are Unix microseconds.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, PipeWriter, Write};
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Instant;
use std::{env, process, thread};

use serde::{Deserialize, Serialize};
use taskrunner::election::{Elector, Leadership, WorkResult};

use super::{PERIOD, RUN, TTL};
use crate::support::stalls::now_us;
use crate::support::{CAP, Process, Server, test_command};

/// Holds the server's URL.
const VARIABLE: &str = "EVERY_INSTANCE";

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

pub(super) struct Fleet {
    instances: BTreeMap<u32, Process>,
    server: Server,
    /// The standard error of all instances. A pipe lets a kill follow a line at once.
    pipe: PipeWriter,
    unread: Receiver<String>,
    journal: Vec<Line>,
}

impl Fleet {
    pub(super) fn start() -> Self {
        let (output, pipe) = io::pipe().expect("a pipe");
        let (sender, unread) = mpsc::channel();
        thread::spawn(move || {
            BufReader::new(output).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let server = Server::start();
        let mut fleet = Self { instances: BTreeMap::new(), server, pipe, unread, journal: Vec::new() };
        for _ in 0..3 {
            fleet.add_instance();
        }
        fleet
    }

    /// Waits until a new run begins, and returns its process.
    pub(super) fn wait_for_run(&mut self) -> u32 {
        let since = now_us();
        self.wait_for("a run", |line| line.at > since && matches!(line.event, Event::Began { .. })).pid
    }

    pub(super) fn wait_for_end_of_run(&mut self) {
        self.wait_for("a success", |line| matches!(line.event, Event::Succeeded { .. }));
    }

    /// Kills an instance with SIGKILL, and replaces it.
    pub(super) fn kill(&mut self, pid: u32) {
        self.journal.push(Line { at: now_us(), pid, event: Event::Killed });
        self.instances.remove(&pid).expect("the instance is running").kill();
        self.add_instance();
    }

    /// Stops and replaces each instance in turn, beginning with this one.
    pub(super) fn deploy(&mut self, first: u32) {
        let mut old = Vec::from_iter(self.instances.keys().copied());
        old.sort_by_key(|pid| *pid != first);
        for pid in old {
            self.instances.remove(&pid).expect("the instance is running").finish();
            self.add_instance();
        }
    }

    /// Stops all instances, and returns the journal, sorted by time.
    pub(super) fn stop(mut self) -> Vec<Line> {
        self.instances.values_mut().for_each(Process::finish);
        drop(self.pipe);
        loop {
            match self.unread.recv_timeout(CAP) {
                Ok(text) => self.journal.push(parse(&text)),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => panic!("the journal does not end"),
            }
        }
        self.journal.sort_by_key(|line| line.at);
        self.journal
    }

    fn add_instance(&mut self) {
        let mut command = test_command("every::fleet::instance");
        command.env(VARIABLE, self.server.url()).stdin(Stdio::piped()).stdout(Stdio::null());
        let process = Process::spawn(command.stderr(self.pipe.try_clone().expect("a pipe can be shared")));
        let pid = process.pid();
        self.instances.insert(pid, process);
        self.wait_for("a new instance", |line| line.pid == pid && line.event == Event::Ready);
    }

    fn wait_for(&mut self, what: &str, matches: impl Fn(&Line) -> bool) -> Line {
        let deadline = Instant::now() + CAP;
        loop {
            let text = self.unread.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            let line = parse(&text.unwrap_or_else(|error| panic!("waiting for {what}: {error}")));
            self.journal.push(line);
            if matches(&line) {
                return line;
            }
        }
    }
}

fn parse(text: &str) -> Line {
    serde_json::from_str(text).unwrap_or_else(|_| panic!("an instance has printed {text:?}"))
}

/// Stops gracefully when its standard input ends.
#[test]
#[ignore = "the test of `every` starts it"]
fn instance() {
    let Ok(url) = env::var(VARIABLE) else { return };
    let builder = Elector::builder(&url, "report").ttl(TTL).wait(TTL).grace_period(CAP);
    let elector = builder.every(PERIOD, job).start().expect("valid options");
    write(Event::Ready);
    io::stdin().lines().for_each(drop);
    // On a stalled machine the release can time out. The judge sees what follows from that.
    elector.stop().ok();
}

/// Half of the runs stop when their term ends, and the others just finish.
fn job(leadership: Leadership) -> WorkResult {
    write(Event::Began { token: leadership.token() });
    if rand::random() {
        leadership.sleep(RUN).inspect_err(|_| write(Event::Interrupted))?;
    } else {
        thread::sleep(RUN);
    }
    write(Event::Succeeded { is_leading: leadership.is_valid() });
    Ok(())
}

/// Uses a single write, so that the lines of two processes do not mix.
fn write(event: Event) {
    let line = serde_json::json!(Line { at: now_us(), pid: process::id(), event }).to_string() + "\n";
    io::stderr().write_all(line.as_bytes()).expect("the test reads the journal");
}
