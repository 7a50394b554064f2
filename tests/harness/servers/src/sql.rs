//! Starts SQL servers. `tests/scripts/sql_packages.sh` puts their programs on the `PATH`.

use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::geteuid;

use crate::{BULK_CAP, Process};

/// Does not wait until the server accepts connections. End it with SIGQUIT, which also ends its children.
pub fn start_postgres(dir: &Path, port: u16) -> Process {
    let mut init = unprivileged("initdb", dir);
    init.args(["--pgdata=data", "--username=postgres", "--auth=trust", "--no-locale", "--no-sync"]);
    let mut init = Process::capture(&mut init);
    assert!(init.wait_within(BULK_CAP).success());

    let mut server = unprivileged("postgres", dir);
    server.args(["-D", "data", "--listen_addresses=127.0.0.1", "--unix_socket_directories=", "--fsync=off"]);
    Process::capture(server.arg(format!("--port={port}")))
}

/// A command that runs in `dir` and owns it. The servers refuse to run as root.
pub fn unprivileged(program: &str, dir: &Path) -> Command {
    const NOBODY: u32 = 65534;
    let mut command = Command::new(program);
    command.current_dir(dir).env("LC_ALL", "C").stdin(Stdio::null());
    if geteuid().is_root() {
        chown(dir, Some(NOBODY), Some(NOBODY)).expect("root can give a directory away");
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}
