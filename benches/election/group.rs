//! A group of candidate processes, as the benchmark controls it.

use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use harness::{Process, Server};
use rustix::process::Signal;

use crate::candidate::{self, Kind};
use crate::elector::unix_ms;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Group<'a> {
    server: &'a Server,
    kind: Kind,
    size: usize,
    command: Command,
    /// The output of all candidates.
    output: BufReader<UnixStream>,
    candidates: Vec<Process>,
    /// Whether the newest candidate has yet to make its first attempt.
    is_starting: bool,
    lease_key: String,
    leader: Option<u32>,
    promoted_at: f64,
}

/// Milliseconds until the next leader's promotion.
pub(crate) struct Takeover {
    pub(crate) since_kill: f64,
    pub(crate) since_expiry: f64,
}

impl<'a> Group<'a> {
    pub(crate) fn start(server: &'a Server, kind: Kind, followers: usize) -> Self {
        Self::start_with(server, kind, followers, |_| {})
    }

    /// `configure` can change the candidates' environment and standard error.
    pub(crate) fn start_with(
        server: &'a Server,
        kind: Kind,
        followers: usize,
        configure: impl FnOnce(&mut Command),
    ) -> Self {
        let (output, writer) = UnixStream::pair().expect("a socket pair");
        output.set_read_timeout(Some(TIMEOUT)).expect("a socket option");
        let name = format!("bench-{}", rand::random::<u64>());
        let mut command = Command::new(kind.program());
        command.args([candidate::FLAG, kind.name(), &server.port().to_string(), &name]);
        command.stdin(Stdio::piped()).stdout(OwnedFd::from(writer));
        // If Redis stalls, hundreds of candidates fail at once, and their backtraces would swamp the machine.
        command.env("RUST_BACKTRACE", "0").env_remove("RUST_LOG");
        configure(&mut command);
        let mut group = Self {
            server,
            kind,
            size: followers + 1,
            command,
            output: BufReader::new(output),
            candidates: Vec::new(),
            is_starting: false,
            lease_key: String::new(),
            leader: None,
            promoted_at: 0.0,
        };
        group.refill();
        group
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.candidates.iter().map(|candidate| candidate.pid()).collect()
    }

    /// Kills the leader with SIGKILL.
    pub(crate) fn kill_leader(&mut self) -> Takeover {
        let leader = self.take_leader();
        let killed_at = unix_ms();
        drop(leader);
        let expires_at = self.server.command(&["PEXPIRETIME", &self.lease_key]).int() as f64;
        self.settle();
        assert!((killed_at..self.promoted_at).contains(&expires_at), "the takeover did not follow an expiry");
        Takeover { since_kill: self.promoted_at - killed_at, since_expiry: self.promoted_at - expires_at }
    }

    /// Stops the leader gracefully. Returns the milliseconds from the signal to the next leader's line.
    pub(crate) fn stop_leader(&mut self) -> f64 {
        let mut leader = self.take_leader();
        let stopped_at = unix_ms();
        leader.signal(Signal::TERM);
        self.settle();
        let took = unix_ms() - stopped_at;
        assert!(stopped_at < self.promoted_at, "a follower was promoted before the leader stopped");
        leader.finish();
        took
    }

    /// Starts candidates until the group has its full size.
    pub(crate) fn refill(&mut self) {
        // One start at a time across all groups: a burst of new processes can starve Redis of CPU.
        static STARTING: Mutex<()> = Mutex::new(());
        while self.candidates.len() < self.size {
            let _turn = STARTING.lock().expect("no other group has failed");
            self.candidates.push(Process::spawn(&mut self.command));
            self.is_starting = true;
            self.settle();
        }
        // Followers that start together would poll together, and each winner leaves a gap in the schedule. Both would
        // be unfair to polling, so spread the followers again.
        if self.kind == Kind::Polling {
            for follower in self.candidates.iter_mut().filter(|it| Some(it.pid()) != self.leader) {
                follower.stdin().write_all(b"\n").expect("the follower runs");
            }
        }
    }

    fn take_leader(&mut self) -> Process {
        let pid = self.leader.take();
        let index = self.candidates.iter().position(|candidate| Some(candidate.pid()) == pid);
        self.candidates.swap_remove(index.expect("a candidate leads"))
    }

    /// Waits until every candidate is ready and one of them leads.
    fn settle(&mut self) {
        while self.is_starting || self.leader.is_none() {
            let mut line = String::new();
            self.output.read_line(&mut line).expect("a candidate reports in time");
            match Vec::from_iter(line.split_whitespace())[..] {
                ["ready", key] => {
                    self.is_starting = false;
                    self.lease_key = key.to_owned();
                }
                ["promoted", pid, at] if self.leader.is_none() => {
                    self.leader = Some(pid.parse().expect("a process id"));
                    self.promoted_at = at.parse().expect("a time");
                }
                _ => panic!("unexpected line from a candidate: {line}"),
            }
        }
    }
}
