//! Loads the files of `tests/fixtures` into a server.
//!
//! Every timestamp is moved by the same amount, so that the data has a chosen age whatever today's date is.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::{Server, eventually};
use redis::{Cmd, Connection};
use taskrunner::election::RedisStore;
use taskrunner::runner::{Client, Monitor, Problem};
use tempfile::TempDir;

use super::tasks::DAY;
use super::timestamps::{Shift, backdate_consumers};
use super::{CAP, HOUR};

#[derive(Clone, Copy)]
pub(super) struct Fixture {
    pub(super) format: u32,
    pub(super) is_cluster: bool,
    /// How old the data is when the upgrade happens. Leases, delays and backoffs last an hour, and locks a year.
    pub(super) age: Duration,
}

/// A server that holds a fixture.
pub(super) struct Loaded {
    pub(super) server: Server,
    pub(super) url: String,
    /// Holds a cluster node's configuration.
    _dir: TempDir,
}

impl Fixture {
    pub(super) fn server(format: u32) -> Self {
        // Format 1 promised to keep dead letters for ever.
        let age = if format == 1 { 40 * DAY } else { 2 * HOUR };
        Self { format, is_cluster: false, age }
    }

    pub(super) fn cluster(format: u32) -> Self {
        Self { is_cluster: true, ..Self::server(format) }
    }

    pub(super) fn load(self) -> Loaded {
        self.load_as_written_at(SystemTime::now() - self.age)
    }

    /// Dates the data to the day before yesterday. A shift by whole days keeps the due times on their schedules.
    pub(super) fn load_two_days_later(self) -> Loaded {
        let (recorded, day) = (self.read().0.cast_unsigned(), DAY.as_secs());
        let today = UNIX_EPOCH.elapsed().expect("after 1970").as_secs() / day;
        self.load_as_written_at(UNIX_EPOCH + Duration::from_secs((today - 2) * day + recorded % day))
    }

    /// Dates the data so that the [time](Loaded::time) with this name has just passed, however long the writer went on.
    pub(super) fn load_just_after(self, name: &str) -> Loaded {
        let now = SystemTime::now();
        let age = now.duration_since(self.load_as_written_at(now).time(name)).expect("it precedes the dump");
        // The loader rounds to seconds.
        self.load_as_written_at(SystemTime::now() + age - Duration::from_secs(2))
    }

    /// Loads the data as if this server had always had it, since an upgrade does not move it.
    pub(super) fn load_as_written_at(self, time: SystemTime) -> Loaded {
        let loaded = self.load_from_another_server(time);
        let id = server_id(&loaded.server);
        let keys = loaded.server.command(&["KEYS", "*:term"]);
        let mut admin = loaded.server.admin();
        for key in keys.list() {
            if admin.command(&["HEXISTS", key.text(), "server"]).int() == 1 {
                admin.command(&["HSET", key.text(), "server", &id]).int();
            }
        }
        loaded
    }

    /// The groups' records keep the id of the server on which they were written.
    pub(super) fn load_from_another_server(self, time: SystemTime) -> Loaded {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (server, scheme) =
            if self.is_cluster { (start_cluster(&dir), "redis-cluster") } else { (Server::start(), "redis") };
        let time = time.duration_since(UNIX_EPOCH).expect("after 1970").as_secs().cast_signed();
        let (recorded, commands) = self.read();
        let shift = Shift { from: recorded, to: time };
        let mut pipeline = redis::pipe();
        for command in &commands {
            pipeline.add_command(Cmd::new().arg(shift.command(command)).take());
        }

        // The harness's own client cannot send binary data.
        let client = redis::Client::open(server.url()).expect("a valid URL");
        let mut connection = client.get_connection_with_timeout(CAP).expect("the server accepts");
        connection.set_read_timeout(Some(CAP)).expect("a valid timeout");
        pipeline.exec(&mut connection).expect("the fixture has valid commands");
        for command in commands.iter().filter(|command| command[0] == b"XSETID") {
            make_consumers_idle(&mut connection, &command[1], time);
        }
        Loaded { url: format!("{scheme}://{}", server.address()), server, _dir: dir }
    }

    /// Returns the time of the recording in Unix seconds, and the commands.
    pub(super) fn read(self) -> (i64, Vec<Vec<Vec<u8>>>) {
        let topology = if self.is_cluster { "cluster" } else { "server" };
        let path =
            format!("{}/tests/fixtures/format-{}-{topology}.tsv", env!("CARGO_MANIFEST_DIR"), self.format);
        let text = fs::read_to_string(path).expect("each format has its fixtures");
        let mut lines = text.lines().filter(|line| !line.starts_with('#'));
        let recorded = lines.next().and_then(|line| line.parse().ok()).expect("the time of the recording");
        (recorded, lines.map(|line| line.split('\t').map(decode).collect()).collect())
    }
}

impl Loaded {
    pub(super) fn store(&self) -> RedisStore {
        RedisStore::open(&self.url).expect("a valid URL")
    }

    pub(super) fn client(&self, group: &str) -> Client {
        Client::builder(self.store(), group).call_limit(CAP).connect().expect("valid options")
    }

    /// The id or text that the writer has left under this name.
    pub(super) fn id(&self, name: &str) -> String {
        self.server.command(&["HGET", super::tasks::IDS, name]).text().to_owned()
    }

    /// The time that the writer has left under this name.
    pub(super) fn time(&self, name: &str) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.id(name).parse().expect("Unix ms"))
    }

    /// Waits until the group has such a problem.
    #[track_caller]
    pub(super) fn problem(&self, group: &str, is_wanted: impl Fn(&Problem) -> bool) -> Problem {
        let monitor = Monitor::new(self.store());
        eventually(CAP, || {
            let problems = eventually(CAP, || monitor.snapshot_of(group)).problems();
            problems.iter().find(|it| is_wanted(it)).cloned().ok_or(problems)
        })
    }

    /// Ends a lease as if it had expired. If it were only deleted, it would be parked.
    #[track_caller]
    pub(super) fn expire(&self, lease: &str) {
        assert_eq!(self.server.command(&["DEL", lease]).int(), 1);
        let candidates =
            [format!("{{{lease}}}:term"), format!("{lease}:{{{lease}}}:term"), format!("{lease}:term")];
        let record = candidates.iter().find(|key| self.server.command(&["EXISTS", key]).int() == 1);
        self.server.command(&["HDEL", record.expect("the lease has a record"), "until"]).int();
    }

    /// Waits until no key matches the pattern.
    #[track_caller]
    pub(super) fn expect_no_keys(&self, pattern: &str) {
        eventually(CAP, || match self.server.command(&["KEYS", pattern]) {
            keys if keys.list().is_empty() => Ok(()),
            keys => Err(keys),
        });
    }
}

/// Starts a cluster of one node. A new primary refuses commands for 2 s, so the node starts as a replica and takes
/// over from a primary that has no address. Valkey still waits.
fn start_cluster(dir: &TempDir) -> Server {
    let (own, primary, path) = ("a".repeat(40), "b".repeat(40), dir.path().join("nodes.conf"));
    let nodes = format!(
        "{primary} :0@0 master,noaddr - 0 0 0 disconnected 0-16383\n{own} :0@0 myself,slave {primary} 0 0 0 connected\n"
    );
    fs::write(&path, nodes).expect("the directory is writable");
    let path = path.to_string_lossy();
    let node = Server::with(&[
        "--cluster-enabled",
        "yes",
        "--cluster-config-file",
        &path,
        "--cluster-node-timeout",
        "1000",
    ]);
    assert_eq!(node.command(&["CLUSTER", "FAILOVER", "TAKEOVER"]).text(), "OK");
    assert_eq!(node.command(&["CLUSTER", "FORGET", &primary]).text(), "OK");
    eventually(CAP, || match node.command(&["CLUSTER", "INFO"]) {
        info if info.text().contains("cluster_state:ok") => Ok(()),
        info => Err(info),
    });
    node
}

/// The id that format 16 stores for a server that has never been given `REPLICAOF`.
fn server_id(server: &Server) -> String {
    let info = server.command(&["INFO"]);
    let id = |name| &info.text().lines().find_map(|line| line.strip_prefix(name)).expect(name)[..16];
    format!("{}:{}:0", id("run_id:"), id("master_replid2:"))
}

/// No command sets when a consumer was last seen, so this edits a dump of the stream.
fn make_consumers_idle(connection: &mut Connection, stream: &[u8], since: i64) {
    let mut dump: Vec<u8> = redis::cmd("DUMP").arg(stream).query(connection).expect("the stream exists");
    backdate_consumers(&mut dump, since);
    redis::cmd("RESTORE").arg(stream).arg(0).arg(dump).arg("REPLACE").exec(connection).expect("a valid dump");
}

/// Undoes percent-encoding.
pub(super) fn decode(argument: &str) -> Vec<u8> {
    let mut parts = argument.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for (hex, rest) in parts.map(|part| part.split_at(2)) {
        bytes.push(u8::from_str_radix(hex, 16).expect("two hex digits"));
        bytes.extend(rest.bytes());
    }
    bytes
}
