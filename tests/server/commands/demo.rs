//! `taskrunner demo --dashboard` and its private server.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::{env, fs, iter};

use harness::command_line::{fails, taskrunner};
use harness::dashboard::Dashboard;
use harness::server::Admin;
use harness::{CAP, Process, eventually};
use taskrunner::election::RedisStore;
use taskrunner::runner::{HistorySpan, Monitor};

/// The demo, with this directory for temporary files and first on the PATH.
fn demo(directory: &Path) -> Command {
    let path = env::var_os("PATH").unwrap_or_default();
    let path = env::join_paths(iter::once(directory.to_owned()).chain(env::split_paths(&path)));
    let mut command = taskrunner(&["demo", "--dashboard"]);
    command.env("TMPDIR", directory).env("PATH", path.expect("a valid PATH"));
    command
}

#[test]
fn the_demo_shows_a_system_with_problems_and_leaves_nothing_behind_when_it_is_killed() {
    let directory = tempfile::tempdir().expect("a directory");
    if let Some(server) = env::var_os("REDIS_SERVER").and_then(|server| fs::canonicalize(server).ok()) {
        symlink(server, directory.path().join("redis-server")).expect("a link");
    }
    let demo = Dashboard::of(Process::capture(&mut demo(directory.path())));
    let socket = eventually(CAP, || {
        let printed = demo.process.stdout();
        let socket = printed.split_once("unix://").and_then(|(_, rest)| rest.split_once('\n'));
        socket.map(|(socket, _)| socket.to_owned()).ok_or("no socket")
    });
    demo.shows("/", &["price-feeds", "search-indexer", "exit status 1", "paused", "dead letter"]);
    let monitor = Monitor::new(RedisStore::open(&format!("unix://{socket}")).expect("a valid URL"));
    let images = monitor.client("shop").and_then(|shop| shop.for_queue("images")).expect("a client");
    eventually(CAP, || {
        images.history(HistorySpan::Hour).expect("a history").growing_since().map(drop).ok_or("no growth")
    });

    let mut server = Admin::unix(socket.as_ref(), CAP).expect("a connection");
    assert_eq!(server.command(&["CONFIG", "GET", "port"]).list()[1].text(), "0");
    drop(demo);
    eventually(CAP, || server.try_command(&["PING"]).err().ok_or("the server is still running"));
    assert!(!Path::new(&socket).parent().expect("a directory").exists());
}

#[test]
fn the_demo_explains_a_missing_or_broken_server() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut without_server = demo(directory.path());
    without_server.env("PATH", directory.path());
    assert!(fails(without_server, 1).contains("apt install redis-server"));
    fs::write(directory.path().join("valkey-server"), "").expect("a file that cannot be run");
    assert!(fails(demo(directory.path()), 1).contains("valkey-server: Permission denied"));
    assert_eq!(fs::read_dir(&directory).expect("a listing").count(), 1);
}
