//! A server for one test, with a directory for the test's files.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::{env, fs};

use harness::eventually;
use harness::server::{Reply, Server};
use harness::tls::{self, Authority, TlsServer, Validity};
use serde_json::Value;

use super::process::Process;
use super::{Cli, LIMIT, fits, wait_until};

pub(crate) struct Redis {
    server: Server,
    scheme: &'static str,
    port: u16,
}

impl Redis {
    pub(crate) fn start() -> Self {
        Self::with(&[])
    }

    /// Starts a server with these arguments.
    pub(crate) fn with(args: &[&str]) -> Self {
        Self::plain(Server::with(args))
    }

    /// Starts a cluster of one node.
    pub(crate) fn cluster() -> Self {
        let node = Self::with(&["--cluster-enabled", "yes", "--cluster-announce-ip", "127.0.0.1"]);
        let slots: Vec<_> = (0..16384).map(|slot| slot.to_string()).collect();
        node.command(&format!("CLUSTER ADDSLOTS {}", slots.join(" ")));
        wait_until(|| node.server.command(&["CLUSTER", "INFO"]).text().contains("cluster_state:ok"));
        node
    }

    /// Starts a Sentinel that monitors this server under the name.
    pub(crate) fn sentinel(&self, name: &str) -> Self {
        let lines = format!("sentinel monitor {name} 127.0.0.1 {} 1\n", self.port);
        Self::plain(Server::configured(&lines, &["--sentinel"]))
    }

    /// Starts a server that requires TLS and a client certificate: `ca.pem`, `cert.pem` and `key.pem` in its directory.
    /// Returns `None` if the tests were told that the server has no TLS.
    pub(crate) fn tls() -> Option<Self> {
        let authority = tls::is_here().then(Authority::new)?;
        let TlsServer { server, tls_port, .. } = TlsServer::start(&authority, &["--tls-auth-clients", "yes"]);
        let (cert, key) = authority.sign(&["client"], Validity::Now);
        for (name, pem) in [("ca.pem", authority.pem()), ("cert.pem", cert), ("key.pem", key)] {
            fs::write(server.dir().join(name), pem).expect("the directory is writable");
        }
        Some(Self { server, scheme: "rediss", port: tls_port })
    }

    fn plain(server: Server) -> Self {
        Self { port: server.port(), scheme: "redis", server }
    }

    /// `HOST:PORT`.
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub(crate) fn url(&self) -> String {
        // Tests of TLS add their own parameters.
        let options = if self.scheme == "redis" { "?ephemeral=true" } else { "" };
        format!("{}://{}{options}", self.scheme, self.address())
    }

    /// The URL of a server that is down.
    pub(crate) fn unreachable_url(&self) -> String {
        format!("unix://{}", self.file("down.sock").display())
    }

    /// A path in the working directory of [`cli`](Self::cli).
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.server.dir().join(name)
    }

    /// Sends a command, split at spaces, that must succeed. Returns the reply if it is an integer.
    #[track_caller]
    pub(crate) fn command(&self, line: &str) -> Option<i64> {
        match self.server.command(&line.split(' ').collect::<Vec<_>>()) {
            Reply::Error(error) => panic!("{line}: {error}"),
            Reply::Int(number) => Some(number),
            _ => None,
        }
    }

    /// `taskrunner` with these arguments, split at spaces, and with this server in `REDIS_URL`.
    pub(crate) fn cli(&self, args: impl AsRef<str>) -> Cli {
        Cli::new(args.as_ref(), self.server.dir()).env("REDIS_URL", &self.url())
    }

    /// Repeats a command until it exits with this status.
    #[track_caller]
    pub(crate) fn wait_for_status(&self, args: impl AsRef<str>, status: i32) {
        let args = args.as_ref();
        eventually(LIMIT, || {
            let mut process = self.cli(args).spawn();
            match process.wait() {
                found if found == status => Ok(()),
                found => Err(format!("{args} exited with status {found}: {}", process.stderr())),
            }
        });
    }

    /// Runs a command that is safe to repeat until it does not exit with status 1, and asserts its status.
    #[track_caller]
    pub(crate) fn answers(&self, args: &str, status: i32) -> Process {
        let process = eventually(LIMIT, || {
            let mut process = self.cli(args).spawn();
            if process.wait() == 1 { Err(format!("{args}: {}", process.stderr())) } else { Ok(process) }
        });
        process.exits(status)
    }

    /// Repeats a command that only reads, with `--format json`, until a line matches the pattern. Returns that line.
    ///
    /// Status 1 is repeated too, because a busy machine can exceed the command line's fixed call limit.
    #[track_caller]
    pub(crate) fn shows(&self, args: &str, pattern: Value) -> Value {
        eventually(LIMIT, || {
            let mut process = self.cli(format!("{args} --format json")).spawn();
            let status = process.wait();
            assert!(matches!(status, 0 | 1), "{args} exited with status {status}");
            let found = process.json_lines().into_iter().find(|line| status == 0 && fits(line, &pattern));
            found.ok_or_else(|| format!("{args}: no {pattern} in {}{}", process.stdout(), process.stderr()))
        })
    }

    /// A value for `PATH` in which the demo finds the server program of the tests.
    pub(crate) fn path_for_demo(&self) -> String {
        if let Some(program) = env::var_os("REDIS_SERVER").and_then(|path| fs::canonicalize(path).ok()) {
            symlink(program, self.file("redis-server")).expect("the directory is writable");
        }
        format!("{}:{}", self.server.dir().display(), env::var("PATH").unwrap_or_default())
    }
}
