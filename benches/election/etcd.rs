//! `etcdctl lock` on one etcd member, as a peer for handovers.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use harness::{Process, free_port, run, wait_until};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::elector::unix_ms;
use crate::group::TIMEOUT;

pub(crate) struct EtcdGroup {
    /// In the order in which they get the lock.
    candidates: VecDeque<Process>,
    output: BufReader<UnixStream>,
    command: Command,
    url: String,
    _member: (Process, TempDir),
}

impl EtcdGroup {
    /// The server's version. `None` unless both programs are on the `PATH`.
    pub(crate) fn version() -> Option<String> {
        Command::new("etcdctl").arg("version").output().ok()?;
        let output = Command::new("etcd").arg("--version").output().ok()?;
        String::from_utf8_lossy(&output.stdout).split_whitespace().nth(2).map(str::to_owned)
    }

    pub(crate) fn start(followers: usize) -> Self {
        let [url, peer] = [(); 2].map(|()| format!("http://127.0.0.1:{}", free_port()));
        let data = tempfile::tempdir().expect("a temporary directory");
        let mut member = Command::new("etcd");
        member.arg("--data-dir").arg(data.path()).arg(format!("--initial-cluster=default={peer}"));
        member.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        member.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        let _member = (Process::capture(&mut member), data);
        wait_until(|| run(&mut client(&url, &["endpoint", "health"])).status.success());

        let (output, writer) = UnixStream::pair().expect("a socket pair");
        output.set_read_timeout(Some(TIMEOUT)).expect("a socket option");
        let mut command = client(&url, &["lock", "bench"]);
        command.stdout(OwnedFd::from(writer)).stderr(Stdio::null());
        let mut group =
            Self { candidates: VecDeque::new(), output: BufReader::new(output), command, url, _member };
        (0..=followers).for_each(|_| group.add());
        group.wait_for_leader();
        group
    }

    pub(crate) fn address(&self) -> &str {
        self.url.trim_start_matches("http://")
    }

    /// Replaces the leader. Returns the milliseconds from the signal to the next leader's line.
    pub(crate) fn replace_leader(&mut self) -> f64 {
        let (mut leader, stopped_at) = (self.candidates.pop_front().expect("a leader"), unix_ms());
        leader.signal(Signal::TERM);
        self.wait_for_leader();
        let took = unix_ms() - stopped_at;
        leader.wait();
        self.add();
        took
    }

    fn add(&mut self) {
        self.candidates.push_back(Process::spawn(&mut self.command));
        wait_until(|| {
            let keys = run(&mut client(&self.url, &["get", "--prefix", "--keys-only", "bench/"])).stdout;
            String::from_utf8_lossy(&keys).matches("bench/").count() == self.candidates.len()
        });
    }

    fn wait_for_leader(&mut self) {
        let mut lines = (&mut self.output).lines().map(|line| line.expect("a candidate reports in time"));
        assert!(lines.any(|line| line.starts_with("bench/")));
    }
}

fn client(url: &str, args: &[&str]) -> Command {
    let mut command = Command::new("etcdctl");
    command.args(["--endpoints", url]).args(args);
    command
}
