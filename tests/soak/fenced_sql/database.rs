//! Database servers, and connections through their own clients, which keeps their drivers out of the build.

use std::io::{BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, Weak};
use std::{fs, io, thread};

use crossbeam_channel::{Receiver, unbounded};
use harness::process::signal;
use harness::server::free_port;
use harness::sql::{start_postgres, unprivileged};
use harness::{CAP, Process, Proxy, eventually, run, unique_group, wait_until};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::guide;

/// The last line of each reply.
const END: &str = "end of reply";

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) enum Engine {
    Postgres,
    MariaDb,
    Sqlite,
}

/// A new database with the guide's tables.
pub(super) struct Database {
    pub(super) address: Address,
    pooler: Option<Process>,
    server: Arc<DatabaseServer>,
}

impl Database {
    pub(super) fn create(engine: Engine) -> Self {
        Self::create_on(DatabaseServer::shared(engine))
    }

    /// A database on a Postgres server that no other test uses.
    pub(super) fn on_its_own_server() -> Self {
        Self::create_on(Arc::new(DatabaseServer::start(Engine::Postgres)))
    }

    /// A Postgres database whose address is that of a PgBouncer in transaction mode.
    pub(super) fn behind_pgbouncer() -> Self {
        let mut database = Self::create(Engine::Postgres);
        let port = free_port();
        database.pooler = Some(start_pgbouncer(database.server.dir.path(), port, database.address.port));
        database.address.port = port;
        eventually(CAP, || database.address.connect().query(""));
        database
    }

    /// Stops every process of the server, until the result is dropped.
    pub(super) fn freeze(&self) -> Frozen {
        assert_eq!(Arc::weak_count(&self.server), 0, "other tests share this server");
        let parent = self.server.process.as_ref().expect("a server");
        // While it is stopped, it neither starts nor reaps a child. So it also continues last.
        parent.freeze();
        let children = run(Command::new("pgrep").args(["-P", &parent.pid().to_string()])).stdout;
        let children = String::from_utf8_lossy(&children);
        let mut pids = Vec::from_iter(children.lines().map(|pid| pid.parse().expect("a pid")));
        for &pid in &pids {
            signal(pid, Signal::STOP);
        }
        pids.push(parent.pid());
        Frozen { pids }
    }

    fn create_on(server: Arc<DatabaseServer>) -> Self {
        let engine = server.address.engine;
        let mut name = unique_group("test").replace('-', "_");
        if engine == Engine::Sqlite {
            name = server.dir.path().join(name).display().to_string();
        } else {
            server.address.connect().run(&format!("CREATE DATABASE {name};"));
        }

        let address = Address { name, ..server.address };
        address.connect().run(guide::tables(engine));
        Self { address, pooler: None, server }
    }
}

pub(super) struct Frozen {
    pids: Vec<u32>,
}

impl Drop for Frozen {
    fn drop(&mut self) {
        for &pid in &self.pids {
            signal(pid, Signal::CONT);
        }
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Address {
    pub(super) engine: Engine,
    port: u16,
    /// For SQLite, the file's path.
    name: String,
}

impl Address {
    pub(super) fn postgres_url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/{}?sslmode=disable", self.port, self.name)
    }

    /// Starts a proxy, and returns it with the database's address through it.
    pub(super) fn proxy(&self) -> (Proxy, Self) {
        let proxy = Proxy::start((Ipv4Addr::LOCALHOST, self.port).into());
        let address = Self { port: proxy.port(), ..self.clone() };
        (proxy, address)
    }

    pub(super) fn connect(&self) -> Connection {
        let (reader, writer) = io::pipe().expect("a pipe");
        let errors = writer.try_clone().expect("a pipe can be shared");
        let client = Process::spawn(self.client().stdin(Stdio::piped()).stdout(writer).stderr(errors));

        let (sender, lines) = unbounded();
        thread::spawn(move || {
            BufReader::new(reader).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Connection { client, lines }
    }

    /// A client that prints only rows, and exits at the first error.
    fn client(&self) -> Command {
        let mut command;
        match self.engine {
            Engine::Postgres => {
                command = Command::new("psql");
                command.args(["-XqAt", "--set=ON_ERROR_STOP=1", &self.postgres_url()]);
            }
            Engine::MariaDb => {
                command = Command::new("mariadb");
                command.args(["--no-defaults", "--batch", "--unbuffered", "--skip-column-names"]);
                command.args([
                    "--skip-reconnect",
                    "--host=127.0.0.1",
                    &format!("--port={}", self.port),
                    &self.name,
                ]);
            }
            Engine::Sqlite => {
                command = Command::new("sqlite3");
                command.args(["-batch", "-bail", "-init", "/dev/null", &self.name]);
            }
        }
        command
    }
}

/// An error or a drop ends the client, which rolls its transaction back.
pub(super) struct Connection {
    pub(super) client: Process,
    lines: Receiver<String>,
}

impl Connection {
    /// Runs the statements and returns their rows, or else what the client has printed.
    pub(super) fn query(&self, sql: &str) -> Result<Vec<String>, String> {
        self.send(sql);
        self.reply()
    }

    /// Like [`query`](Self::query), for a number in the last row.
    pub(super) fn number(&self, sql: &str) -> Result<u64, String> {
        let rows = self.query(sql)?;
        rows.last().and_then(|row| row.parse().ok()).ok_or_else(|| format!("no number in {rows:?}"))
    }

    /// Like [`query`](Self::query), for statements that must succeed.
    #[track_caller]
    pub(super) fn run(&self, sql: &str) -> Vec<String> {
        self.query(sql).expect(sql)
    }

    /// Waits until this many sessions of the Postgres database wait for a lock.
    #[track_caller]
    pub(super) fn expect_waiting(&self, count: u64) {
        let sql = "SELECT count(*) FROM pg_stat_activity
            WHERE datname = current_database() AND wait_event_type = 'Lock';";
        wait_until(|| self.number(sql) == Ok(count));
    }

    pub(super) fn send(&self, sql: &str) {
        // If the client has exited, the reply says why.
        self.client.stdin().write_all(format!("{sql}\nSELECT '{END}';\n").as_bytes()).ok();
    }

    pub(super) fn reply(&self) -> Result<Vec<String>, String> {
        let mut rows = Vec::new();
        loop {
            match self.lines.recv_timeout(CAP) {
                Ok(row) if row == END => return Ok(rows),
                Ok(row) => rows.push(row),
                Err(error) => return Err(format!("{rows:?}, and then: {error}")),
            }
        }
    }
}

struct DatabaseServer {
    /// A database that every server has.
    address: Address,
    /// SQLite has none.
    process: Option<Process>,
    dir: TempDir,
}

impl DatabaseServer {
    /// Tests that run at the same time share a server, because a start takes more CPU time than a test.
    fn shared(engine: Engine) -> Arc<Self> {
        static RUNNING: [Mutex<Weak<DatabaseServer>>; 3] = [const { Mutex::new(Weak::new()) }; 3];
        let mut running = RUNNING[engine as usize].lock().expect("no earlier start has failed");
        let server = running.upgrade().unwrap_or_else(|| Arc::new(Self::start(engine)));
        *running = Arc::downgrade(&server);
        server
    }

    fn start(engine: Engine) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let port = free_port();
        let (process, name) = match engine {
            Engine::Postgres => (Some(start_postgres(dir.path(), port)), "postgres"),
            Engine::MariaDb => (Some(start_mariadb(dir.path(), port)), "information_schema"),
            Engine::Sqlite => (None, ":memory:"),
        };
        let server = Self { address: Address { engine, port, name: name.to_owned() }, process, dir };
        eventually(CAP, || server.address.connect().query(""));
        server
    }
}

impl Drop for DatabaseServer {
    fn drop(&mut self) {
        // After SIGKILL, Postgres would leave its children and its shared memory behind.
        if let Some(process) = &mut self.process
            && self.address.engine == Engine::Postgres
        {
            process.signal(Signal::QUIT);
            process.wait();
        }
    }
}

fn start_pgbouncer(dir: &Path, port: u16, server_port: u16) -> Process {
    // With round robin, a client's next transaction gets another session, if one is idle.
    let settings = format!(
        "[databases]
        * = host=127.0.0.1 port={server_port} user=postgres
        [pgbouncer]
        listen_addr = 127.0.0.1
        listen_port = {port}
        unix_socket_dir =
        auth_type = any
        pool_mode = transaction
        min_pool_size = 2
        server_round_robin = 1"
    );
    let file = dir.join(format!("pgbouncer-{port}.ini"));
    fs::write(&file, settings).expect("a temporary file");
    Process::capture(unprivileged("pgbouncer", dir).arg(file))
}

fn start_mariadb(dir: &Path, port: u16) -> Process {
    let mut server = unprivileged("mariadbd", dir);
    server.args(["--no-defaults", "--bind-address=127.0.0.1", "--socket=socket", "--skip-grant-tables"]);
    Process::capture(server.arg(format!("--port={port}")).arg("--datadir").arg(dir))
}
