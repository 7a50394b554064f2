//! A Redis or Valkey server that belongs to one test.

use std::env;
use std::ffi::OsString;
use std::fmt;
use std::fs::{self, File};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::prefix::{self, ADMIN, lease_prefix};
use crate::process::{self, Process};
use crate::wait::{CAP, eventually};

/// The name of a server's configuration file, if it has one.
const CONFIGURATION: &str = "server.conf";

/// How many ports are tried for one start.
const PORTS: u32 = 20;

/// A running server: on a port of 127.0.0.1 and on a Unix socket, without persistence.
///
/// Dropping it kills it, and shows its log if the test is failing.
pub struct Server {
    dir: TempDir,
    args: Vec<String>,
    port: u16,
    process: Option<Process>,
}

impl Server {
    /// Starts a server and waits until it answers.
    pub fn start() -> Self {
        Self::with(&[])
    }

    /// Starts a server with more arguments, as on its command line: `&["--maxmemory", "2mb"]`.
    pub fn with(args: &[&str]) -> Self {
        Self::in_dir(temp_dir(), args)
    }

    /// Like [`with`](Self::with), with a configuration file of these lines, which the server may rewrite. A sentinel
    /// does not start without one.
    pub fn configured(lines: &str, args: &[&str]) -> Self {
        // A sentinel saves its configuration at every change, and answers nobody while it waits for a slow disk.
        let dir = if Path::new("/dev/shm").is_dir() { temp_dir_in("/dev/shm") } else { temp_dir() };
        fs::write(dir.path().join(CONFIGURATION), lines).expect("the server's directory is writable");
        Self::in_dir(dir, args)
    }

    fn in_dir(dir: TempDir, args: &[&str]) -> Self {
        let mut server =
            Self { dir, args: args.iter().map(|arg| (*arg).to_owned()).collect(), port: 0, process: None };
        for _ in 0..PORTS {
            server.port = free_port();
            match server.spawn() {
                Ok(()) => return server,
                // Another process may have taken the port since it was checked.
                Err(log) if log.contains("Address already in use") => {}
                Err(log) => panic!("the server did not start:\n{log}"),
            }
        }
        panic!("the server found no free port in {PORTS} attempts:\n{}", server.log());
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }

    /// With this URL, a new group has a leader at once although the server has just started.
    pub fn url(&self) -> String {
        format!("{}?ephemeral=true", self.plain_url())
    }

    /// The URL with default options.
    pub fn plain_url(&self) -> String {
        format!("redis://127.0.0.1:{}/", self.port)
    }

    /// The URL of this node's cluster.
    pub fn cluster_url(&self) -> String {
        self.url().replace("redis:", "redis-cluster:")
    }

    pub fn unix_url(&self) -> String {
        format!("redis+unix://{}?ephemeral=true", self.socket().display())
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.path().join("redis.sock")
    }

    /// The directory that the server runs in.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn pid(&self) -> u32 {
        self.process.as_ref().expect("the server runs").pid()
    }

    /// Stops the process (SIGSTOP). Its sockets stay open, and the kernel goes on accepting connections for it.
    pub fn freeze(&self) {
        process::freeze(self.pid());
    }

    /// Resumes a frozen server. It executes what was sent to it meanwhile.
    pub fn thaw(&self) {
        process::thaw(self.pid());
    }

    /// Kills the server (SIGKILL). The kernel closes its connections.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Starts the server again on the same port, without data; kills it first if it runs.
    pub fn restart(&mut self) {
        self.kill();
        let from = Instant::now();
        while let Err(log) = self.spawn() {
            // The port was free for a moment, so another process may be using it for a moment.
            let taken = log.contains("Address already in use") && from.elapsed() < CAP;
            assert!(taken, "the server did not start again:\n{log}");
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// A connection for the test's own commands. It uses the Unix socket, so neither a proxy nor the port's backlog
    /// affects it.
    pub fn admin(&self) -> Admin {
        self.admin_within(CAP)
    }

    /// Like [`admin`](Self::admin), with another limit on the wait for each reply.
    pub fn admin_within(&self, timeout: Duration) -> Admin {
        let mut admin = Admin::unix(&self.socket(), timeout).expect("the server's socket accepts");
        if lease_prefix().is_some() {
            admin.command(&["AUTH", ADMIN, ADMIN]);
        }
        admin
    }

    /// Returns the commands that the server executes from now on, as `time [database client] "command" ...`. Reading
    /// panics once `cap` has passed: a search for a command that never comes would not end while others do come.
    #[track_caller]
    pub fn monitor(&self, cap: Duration) -> impl Iterator<Item = String> + Send + use<> {
        let (mut admin, from) = (self.admin_within(cap), Instant::now());
        assert_eq!(admin.command(&["MONITOR"]), Reply::Text("OK".to_owned()));
        std::iter::repeat_with(move || {
            assert!(from.elapsed() < cap, "the command that is waited for did not come within {cap:?}");
            admin.read().expect("the server executes another command").text().to_owned()
        })
    }

    /// Sends one command on a connection of its own.
    #[track_caller]
    pub fn command(&self, args: &[&str]) -> Reply {
        self.admin().command(args)
    }

    pub fn is_redis_6(&self) -> bool {
        self.command(&["INFO", "server"]).text().contains("redis_version:6.")
    }

    /// Waits until the server has executed a command `count` more times.
    #[track_caller]
    pub fn executes(&self, command: &str, count: u64) {
        let mut admin = self.admin();
        let before = admin.calls(command);
        eventually(CAP, || match admin.calls(command) - before {
            calls if calls >= count => Ok(()),
            calls => Err(format!("{calls} of {count} calls of {command}")),
        });
    }

    /// Waits until the server has run this many more scripts.
    pub fn runs_scripts(&self, count: u64) {
        let mut admin = self.admin();
        let total = admin.scripts() + count;
        eventually(CAP, || (admin.scripts() >= total).then_some(()).ok_or("too few scripts have run"));
    }

    /// What the server has logged since its first start.
    pub fn log(&self) -> String {
        let bytes = fs::read(self.log_path()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn log_path(&self) -> PathBuf {
        self.dir.path().join("server.log")
    }

    /// Starts the process on `self.port` and waits for its first answer. Returns the log if the process ends instead.
    fn spawn(&mut self) -> Result<(), String> {
        let mut log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path())
            .expect("the server's directory is writable");
        // Only the output of this start can explain why it failed.
        let printed = log.metadata().map_or(0, |file| file.len()) as usize;
        let mut command = Command::new(program());
        // The configuration file must be the first argument.
        let configuration = self.dir.path().join(CONFIGURATION);
        command
            .args(configuration.exists().then_some(configuration))
            .args(["--port", &self.port.to_string(), "--bind", "127.0.0.1"])
            .arg("--unixsocket")
            .arg(self.socket())
            .arg("--dir")
            .arg(self.dir.path())
            .args(["--save", "", "--appendonly", "no", "--daemonize", "no"])
            .args(prefix::server_arguments())
            .args(&self.args)
            // A server refuses to start under a locale that the machine does not have.
            .env("LC_ALL", "C")
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file can be shared"))
            .stderr(log.try_clone().expect("a file can be shared"));
        let process = self.process.insert(Process::spawn(&mut command));
        let from = Instant::now();
        loop {
            // The server binds its port before its socket, so an answer here proves that it has both. An answer on
            // the port would not: another server may be there.
            let reply = Admin::unix(&self.dir.path().join("redis.sock"), CAP)
                .and_then(|mut admin| admin.try_command(&["PING"]));
            match reply {
                Ok(Reply::Error(error)) if error.starts_with("LOADING") => {}
                // Any other answer will do: a server with a password answers with an error.
                Ok(_) => return Ok(()),
                Err(_) => {}
            }
            if let Some(status) = process.try_wait() {
                self.process = None;
                let log = self.log();
                return Err(format!("{status}\n{}", log.get(printed..).unwrap_or(&log)));
            }
            if from.elapsed() > CAP {
                writeln!(log, "[harness] no answer to PING within {CAP:?}").ok(); // Only a note for the reader.
                panic!("the server does not answer:\n{}", self.log());
            }
            thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            eprintln!("--- log of the server on port {} ---\n{}---", self.port, self.log());
        }
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Server(port {})", self.port)
    }
}

/// The user's choice, or the first server on the PATH.
fn program() -> OsString {
    let path = env::var_os("PATH").unwrap_or_default();
    let on_path = |name: &&str| env::split_paths(&path).any(|dir| dir.join(name).is_file());
    env::var_os("REDIS_SERVER")
        .filter(|chosen| !chosen.is_empty())
        .or_else(|| ["redis-server", "valkey-server"].into_iter().find(on_path).map(OsString::from))
        .expect("a server to test with: install redis-server or valkey-server, or set REDIS_SERVER")
}

/// A directory whose path leaves room for a socket's name: such a path has at most 108 bytes on Linux, 104 elsewhere.
fn temp_dir() -> TempDir {
    let base = env::temp_dir();
    if base.as_os_str().len() > 70 { temp_dir_in("/tmp") } else { temp_dir_in(base) }
}

fn temp_dir_in(base: impl AsRef<Path>) -> TempDir {
    tempfile::Builder::new()
        .prefix("taskrunner-")
        .tempdir_in(base)
        .expect("a temporary directory can be made")
}

/// The ports that tests use.
const FIRST: u32 = 11_000;
const COUNT: u32 = 10_000;
/// Test runs at the same time begin at random offsets, so they rarely collide.
static START: LazyLock<u32> = LazyLock::new(|| RandomState::new().build_hasher().finish() as u32 % COUNT);
static NEXT: AtomicU32 = AtomicU32::new(0);
/// Limits a child process to `BLOCK` ports from this offset on.
const PORT_BLOCK: &str = "TASKRUNNER_TEST_PORT_BLOCK";
const BLOCK: u32 = 64;

/// Reserves ports for a test in a child process. Otherwise its servers could take a port that another test has left
/// closed on purpose, and answer that test's clients.
pub fn reserve_ports(command: &mut Command) -> &mut Command {
    command.env(PORT_BLOCK, (*START + NEXT.fetch_add(BLOCK, Ordering::Relaxed)).to_string())
}

/// A port of 127.0.0.1 on which nobody listens now.
///
/// It lies below the range from which the system takes ports for outgoing connections, and so does the port of a
/// cluster's bus, 10000 higher. Any outgoing connection could take a port of that range while the server is down, and
/// a client that connects to the closed port could even be connected to itself.
pub fn free_port() -> u16 {
    let (first, count) = match env::var(PORT_BLOCK) {
        Ok(first) => (first.parse().expect("an offset"), BLOCK),
        Err(_) => (*START, COUNT),
    };
    for _ in 0..count {
        let offset = (first + NEXT.fetch_add(1, Ordering::Relaxed) % count) % COUNT;
        let port = u16::try_from(FIRST + offset).expect("the range ends below 65536");
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return port;
        }
    }
    panic!("no free port from {FIRST} to {}", FIRST + COUNT - 1);
}

/// A reply of the server, RESP2.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Nil,
    Int(i64),
    /// A simple or a bulk string.
    Text(String),
    /// The text of an error, its code first.
    Error(String),
    List(Vec<Self>),
}

impl Reply {
    /// The text of a string.
    #[track_caller]
    pub fn text(&self) -> &str {
        match self {
            Self::Text(text) => text,
            other => panic!("a string was expected, not {other:?}"),
        }
    }

    /// The value of an integer.
    #[track_caller]
    pub fn int(&self) -> i64 {
        match self {
            Self::Int(int) => *int,
            other => panic!("an integer was expected, not {other:?}"),
        }
    }

    /// The items of a list.
    #[track_caller]
    pub fn list(&self) -> &[Self] {
        match self {
            Self::List(items) => items,
            other => panic!("a list was expected, not {other:?}"),
        }
    }
}

/// A separate client, so that tests do not judge the library by the client that it uses itself.
pub struct Admin {
    stream: BufReader<Box<dyn Stream>>,
    broken: bool,
}

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

impl Admin {
    pub fn unix(socket: &Path, timeout: Duration) -> io::Result<Self> {
        let stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Self { stream: BufReader::new(Box::new(stream)), broken: false })
    }

    pub fn tcp(port: u16, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, port).into(), timeout)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Self { stream: BufReader::new(Box::new(stream)), broken: false })
    }

    /// Sends a command and returns its reply; an error reply is a reply.
    #[track_caller]
    pub fn command(&mut self, args: &[&str]) -> Reply {
        self.try_command(args).unwrap_or_else(|error| panic!("{args:?}: {error}"))
    }

    /// Like [`command`](Self::command), for a connection that may fail. After a failure it cannot be used any more,
    /// because a late reply would be taken for the next one.
    pub fn try_command(&mut self, args: &[&str]) -> io::Result<Reply> {
        self.send(args)?;
        self.read()
    }

    /// How often the server has executed a command, according to its statistics.
    #[track_caller]
    pub fn calls(&mut self, command: &str) -> u64 {
        let info = self.command(&["INFO", "commandstats"]);
        counter(info.text(), &format!("cmdstat_{command}:calls="))
    }

    /// How many scripts the server has run, whether they were sent in full or as digests.
    pub fn scripts(&mut self) -> u64 {
        let info = self.command(&["INFO", "all"]);
        let count = |prefix| counter(info.text(), prefix);
        count("cmdstat_eval:calls=") + count("cmdstat_evalsha:calls=") - count("errorstat_NOSCRIPT:count=")
    }

    /// How many bytes the server has received from all clients.
    pub fn bytes_received(&mut self) -> u64 {
        counter(self.command(&["INFO", "stats"]).text(), "total_net_input_bytes:")
    }

    /// The library's connections, as lines of `CLIENT LIST`.
    pub fn our_clients(&mut self) -> Vec<String> {
        let list = self.command(&["CLIENT", "LIST"]);
        list.text().lines().filter(|line| line.contains(" name=taskrunner ")).map(str::to_owned).collect()
    }

    /// The same without the subscriptions. A connection that has not subscribed yet is included.
    pub fn our_unsubscribed_clients(&mut self) -> Vec<String> {
        self.our_clients().into_iter().filter(|line| !line.contains(" cmd=subscribe ")).collect()
    }

    /// Sends a command without waiting for its reply.
    pub fn send(&mut self, args: &[&str]) -> io::Result<()> {
        let mut bytes = format!("*{}\r\n", args.len());
        for arg in args {
            bytes.push_str(&format!("${}\r\n{arg}\r\n", arg.len()));
        }
        self.guarded(|stream| stream.get_mut().write_all(bytes.as_bytes()))
    }

    /// Waits for the next reply or message, for instance of SUBSCRIBE, of MONITOR, or of a command that was only
    /// sent.
    pub fn read(&mut self) -> io::Result<Reply> {
        self.guarded(read_reply)
    }

    fn guarded<T>(
        &mut self,
        act: impl FnOnce(&mut BufReader<Box<dyn Stream>>) -> io::Result<T>,
    ) -> io::Result<T> {
        if self.broken {
            return Err(io::Error::other("this connection failed before"));
        }
        let result = act(&mut self.stream);
        self.broken = result.is_err();
        result
    }
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin").field("broken", &self.broken).finish_non_exhaustive()
    }
}

fn read_reply(stream: &mut BufReader<Box<dyn Stream>>) -> io::Result<Reply> {
    let mut line = String::new();
    stream.read_line(&mut line)?;
    let Some(line) = line.strip_suffix("\r\n") else {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection"));
    };
    let bad = || io::Error::new(io::ErrorKind::InvalidData, format!("not a RESP2 reply: {line:?}"));
    let (kind, rest) = line.split_at_checked(1).ok_or_else(bad)?;
    let number = || rest.parse::<i64>().map_err(|_| bad());
    match kind {
        "+" => Ok(Reply::Text(rest.to_owned())),
        "-" => Ok(Reply::Error(rest.to_owned())),
        ":" => Ok(Reply::Int(number()?)),
        "$" => {
            let Ok(length) = usize::try_from(number()?) else { return Ok(Reply::Nil) };
            let mut bytes = vec![0; length + 2];
            stream.read_exact(&mut bytes)?;
            Ok(Reply::Text(String::from_utf8_lossy(&bytes[..length]).into_owned()))
        }
        "*" => {
            let Ok(length) = usize::try_from(number()?) else { return Ok(Reply::Nil) };
            Ok(Reply::List((0..length).map(|_| read_reply(stream)).collect::<io::Result<_>>()?))
        }
        _ => Err(bad()),
    }
}

/// The number after this prefix in the reply to INFO, which leaves out counters that are zero.
fn counter(info: &str, prefix: &str) -> u64 {
    let line = info.lines().find_map(|line| line.strip_prefix(prefix));
    line.and_then(|line| line.split(',').next()).map_or(0, |count| count.parse().expect("a number"))
}
