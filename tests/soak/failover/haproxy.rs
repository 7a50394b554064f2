//! The guide's configuration of HAProxy, in front of two servers whose Sentinels have a password.

#![allow(clippy::print_stderr, reason = "the test prints its measurements")]

use std::fs;
use std::process::{Command, Stdio};
use std::time::Instant;

use harness::replicas::{ARGS, ok, wait_for_replicas};
use harness::sentinels::MASTER;
use harness::{Admin, Process, Reply, Server, free_port, wait_until};
use tempfile::TempDir;

use super::*;

/// The shortest ttl that the guide allows behind the proxy.
const TTL: Duration = Duration::from_secs(10);
/// The guide has the same one.
const PASSWORD: &str = "password";

#[test]
fn a_failover_after_a_reload_keeps_one_leader() {
    let servers = [(); 2].map(|()| Server::with(&ARGS));
    let [old, new] = &servers;
    ok(new, &["REPLICAOF", "127.0.0.1", &old.port().to_string()]);
    wait_for_replicas(old, 1);
    let sentinels = start_sentinels(old);
    wait_until(|| sentinels.iter().all(|sentinel| ask(sentinel, "SENTINELS").list().len() == 2));

    let mut proxy = Haproxy::start(&servers, &sentinels);
    let mut candidates = Candidates::new("haproxy", TTL, Duration::from_secs(1), None);
    candidates.add("before the reload", &proxy.url());
    candidates.leader();
    proxy.reload();
    candidates.add("after the reload", &proxy.url());
    wait_until_following(&candidates.all[1]);
    wait_for_replicas(old, 1);

    wait_until(|| matches!(ask(&sentinels[0], "FAILOVER"), Reply::Text(_)));
    wait_until(|| is_primary(new));
    let promoted = Instant::now();
    // Its demotion closes the connections too, so this must not fail if its own is closed.
    wait_until(|| {
        let clients = old.admin().try_command(&["CLIENT", "LIST"]);
        clients.is_ok_and(|clients| !clients.text().contains("name=taskrunner"))
    });
    eprintln!("the last connection left the old primary {:.1?} after the promotion", promoted.elapsed());
    assert!(is_primary(old), "connections stayed on the old primary until its demotion");

    // By then, a lease that was renewed only on the old primary has expired on the new one.
    wait_until(|| !is_primary(old));
    wait_until(|| new.command(&["EXISTS", &candidates.key()]).int() == 1);
    assert_eq!(candidates.judge(), 0, "two leaders, for this many µs");
}

#[test]
fn a_proxy_that_has_just_started_serves_only_the_server_that_the_sentinels_name() {
    let servers = [(); 2].map(|()| Server::start());
    for named in &servers {
        let sentinels = start_sentinels(named);
        let proxy = Haproxy::start(&servers, &sentinels);
        let first_reply = eventually(CAP, || {
            Admin::tcp(proxy.port, CAP).and_then(|mut client| client.try_command(&["CONFIG", "GET", "port"]))
        });
        assert_eq!(first_reply.list()[1].text(), named.port().to_string());
    }
}

struct Haproxy {
    /// The newest is last. A reload leaves it to the older ones to exit.
    processes: Vec<Process>,
    port: u16,
    dir: TempDir,
}

impl Haproxy {
    fn start(servers: &[Server], sentinels: &[Server]) -> Self {
        let dir = TempDir::new().expect("a directory");
        let port = free_port();
        fs::write(dir.path().join("haproxy.cfg"), configuration(port, servers, sentinels)).expect("a file");
        let mut proxy = Self { processes: Vec::new(), port, dir };
        proxy.spawn(&[]);
        proxy
    }

    /// Returns once the old process has stopped accepting connections.
    fn reload(&mut self) {
        let old = self.processes.len() - 1;
        self.spawn(&["-sf", &self.processes[old].pid().to_string()]);
        self.processes[old].prints("Proxy redis stopped");
    }

    fn spawn(&mut self, args: &[&str]) {
        let mut command = Command::new("haproxy");
        command.args(["-db", "-f", "haproxy.cfg"]).args(args).current_dir(&self.dir).stdin(Stdio::null());
        self.processes.push(Process::capture(&mut command));
    }

    fn url(&self) -> String {
        format!("redis://127.0.0.1:{}?ephemeral=true", self.port)
    }
}

/// The guide's configuration, with the addresses of this test.
fn configuration(port: u16, servers: &[Server], sentinels: &[Server]) -> String {
    let page = include_str!("../../../src/guide/failover.md");
    let (_, section) = page.split_once("## HAProxy").expect("the guide has the section");
    let block = section.split("```").nth(1).and_then(|block| block.strip_prefix("text")).expect("a block");

    let mut text = block.replace("bind :6379", &format!("bind 127.0.0.1:{port}"));
    for (number, server) in (1..).zip(servers) {
        text = text.replace(&format!("10.0.0.{number}:6379"), &server.address().to_string());
        // Here the servers share their IP address, so the check looks for the port in a Sentinel's reply.
        text = text.replace(&format!("10.0.0.{number}"), &server.port().to_string());
    }
    for (number, sentinel) in (1..).zip(sentinels) {
        let own = format!("127.0.0.1 port {}", sentinel.port());
        text = text.replace(&format!("10.0.2.{number} port 26379"), &own);
    }
    assert!(!text.contains("10.0.") && !text.contains(":6379"), "an address of the guide is left:{text}");
    text
}

fn start_sentinels(primary: &Server) -> [Server; 3] {
    let lines = format!("requirepass {PASSWORD}\nsentinel monitor {MASTER} 127.0.0.1 {} 2\n", primary.port());
    [(); 3].map(|()| Server::configured(&lines, &["--sentinel"]))
}

fn ask(sentinel: &Server, subcommand: &str) -> Reply {
    let mut admin = sentinel.admin();
    assert_eq!(admin.command(&["AUTH", PASSWORD]).text(), "OK");
    admin.command(&["SENTINEL", subcommand, MASTER])
}

fn is_primary(server: &Server) -> bool {
    // A change of its role closes the connection.
    eventually(CAP, || server.admin().try_command(&["ROLE"])).list()[0].text() == "master"
}
