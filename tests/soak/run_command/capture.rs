//! `run --capture` with a reader that never reads.

use std::io::{self, Write};
use std::thread;
use std::time::Duration;

use harness::command_line::taskrunner;
use harness::{Process, Server};
use rustix::io::ioctl_fionbio;

#[test]
fn a_reader_that_hangs_holds_a_run_for_a_minute_at_most() {
    let (server, (_reader, mut writer)) = (Server::start(), io::pipe().expect("a pipe"));
    ioctl_fionbio(&writer, true).expect("a pipe has that mode");
    while writer.write(&[b' '; 4096]).is_ok() {}
    ioctl_fionbio(&writer, false).expect("a pipe has that mode");

    let mut command = taskrunner(&["run", "--redis", &server.url(), "--group", "dump", "--capture"]);
    command.args(["--", "echo", "dump"]);
    let (mut run, _) = Process::capture_through(&mut command, writer.into());

    run.prints("waiting up to a minute for the reader");
    thread::sleep(Duration::from_secs(55));
    assert_eq!(run.exit_code(), 74);
    run.prints("nobody read it in time");
}
