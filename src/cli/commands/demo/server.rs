//! A private Redis server that ends with this process, however that ends.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, io, thread};

use crate::base::Instant;
use crate::cli::output::{CliError, io_error};

const START_LIMIT: Duration = Duration::from_secs(20);
const NOT_INSTALLED: &str = "this demo needs redis-server or valkey-server on the PATH; install one, for example with \
    `apt install redis-server`, `dnf install valkey` or `brew install valkey`";

/// Runs the server `$1` in the directory `$2`. The kernel closes the shell's input when this process ends, even by
/// SIGKILL. The shell then kills its process group, which has only itself, the server and its clients.
const WATCHDOG: &str = r#"
("$1" --port 0 --unixsocket "$2/socket" --dir "$2" --save '' >"$2/log" 2>&1; mv "$2/log" "$2/ended") &
trap '' HUP INT TERM
read -r line
rm -rf "$2"
kill -KILL 0
"#;

/// Listens only on a Unix socket, in a directory that other users cannot enter.
pub(super) struct PrivateServer {
    watchdog: Child,
    directory: PathBuf,
}

impl PrivateServer {
    pub(super) fn start() -> Result<Self, CliError> {
        let program = find_program().ok_or_else(|| CliError::Runtime(NOT_INSTALLED.to_owned()))?;
        let directory = temporary_directory().join(format!("taskrunner-demo-{:08x}", rand::random::<u32>()));
        let created = DirBuilder::new().mode(0o700).create(&directory);
        created.map_err(|error| io_error(&format!("cannot create {}", directory.display()), &error))?;
        let watchdog = Command::new("/bin/sh")
            .args(["-c", WATCHDOG, "sh"])
            .args([&program, &directory])
            // Redis refuses to start under a locale that is not installed.
            .env("LC_ALL", "C")
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .inspect_err(|_| _ = fs::remove_dir(&directory))
            .map_err(|error| io_error("cannot start /bin/sh", &error))?;
        let (server, began) = (Self { watchdog, directory }, Instant::now());
        while UnixStream::connect(server.directory.join("socket")).is_err() {
            server.check()?;
            if began.elapsed() > START_LIMIT {
                return Err(CliError::Runtime(format!(
                    "{} did not start within {START_LIMIT:?}",
                    program.display()
                )));
            }
            thread::sleep(Duration::from_millis(10));
        }
        Ok(server)
    }

    pub(super) fn url(&self) -> String {
        format!("unix://{}/socket", self.directory.display())
    }

    /// With this URL, a new group has a leader at once.
    pub(super) fn ephemeral_url(&self) -> String {
        format!("{}?ephemeral=true", self.url())
    }

    /// Starts a silent client, which is killed together with the server.
    pub(super) fn spawn(&self, client: &mut Command) -> io::Result<()> {
        client.process_group(self.watchdog.id().cast_signed());
        client.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(drop)
    }

    /// Fails if the server has exited.
    pub(super) fn check(&self) -> Result<(), CliError> {
        let Ok(log) = fs::read_to_string(self.directory.join("ended")) else { return Ok(()) };
        Err(CliError::Runtime(format!(
            "the demo's server has exited: {}",
            log.lines().last().unwrap_or("it printed nothing")
        )))
    }
}

impl Drop for PrivateServer {
    fn drop(&mut self) {
        // This closes the shell's input first, so it returns promptly.
        self.watchdog.wait().ok();
    }
}

fn find_program() -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?)
        .flat_map(|directory| ["redis-server", "valkey-server"].map(|name| directory.join(name)))
        .find(|program| program.is_file())
}

/// `TMPDIR`, unless it is too long for a socket's path or would need escaping in a URL.
fn temporary_directory() -> PathBuf {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte);
    let fits = |path: &str| path.starts_with('/') && path.len() <= 64 && path.bytes().all(is_plain);
    Some(env::temp_dir()).filter(|path| path.to_str().is_some_and(fits)).unwrap_or_else(|| "/tmp".into())
}
