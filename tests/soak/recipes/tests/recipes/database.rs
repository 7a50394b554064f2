//! A Postgres server for one test.

use std::net::Ipv4Addr;

use postgres::{Client, Config, NoTls};
use rustix::process::Signal;
use servers::sql::start_postgres;
use servers::{CAP, Process, Proxy, eventually, free_port, wait_until};
use tempfile::TempDir;

pub(crate) struct Database {
    pub(crate) admin: Client,
    port: u16,
    server: Server,
}

impl Database {
    pub(crate) fn start() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let port = free_port();
        let server = Server { process: start_postgres(dir.path(), port), _dir: dir };
        let admin = eventually(CAP, || config(port).connect(NoTls));
        Self { admin, port, server }
    }

    pub(crate) fn config(&self) -> Config {
        config(self.port)
    }

    /// Starts a proxy, and returns it with the settings for a connection through it.
    pub(crate) fn proxy(&self) -> (Proxy, Config) {
        let proxy = Proxy::start((Ipv4Addr::LOCALHOST, self.port).into());
        let config = config(proxy.port());
        (proxy, config)
    }

    #[track_caller]
    pub(crate) fn run(&mut self, sql: &str) {
        self.admin.batch_execute(sql).expect(sql);
    }

    /// Waits until a row of `pg_stat_activity` meets this condition.
    #[track_caller]
    pub(crate) fn wait_for_session(&mut self, condition: &str) {
        let sql = format!("SELECT FROM pg_stat_activity WHERE {condition}");
        wait_until(|| !self.admin.query(&sql, &[]).expect(&sql).is_empty());
    }

    pub(crate) fn log(&self) -> String {
        self.server.process.printed()
    }
}

fn config(port: u16) -> Config {
    let mut config = Config::new();
    config.host("127.0.0.1").port(port).user("postgres").connect_timeout(CAP);
    config
}

struct Server {
    process: Process,
    _dir: TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        // After SIGKILL, Postgres would leave its children and its shared memory behind.
        self.process.signal(Signal::QUIT);
        self.process.wait();
    }
}
