//! A running `taskrunner dashboard`. The browser tests use it too.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use crate::support::command_line::{Process, taskrunner};

pub(crate) const CAP: Duration = Duration::from_secs(30);
pub(crate) const PASSWORD_VARIABLE: &str = "TASKRUNNER_DASHBOARD_PASSWORD";

pub(crate) struct Dashboard {
    pub(crate) process: Process,
    /// With a trailing slash.
    pub(crate) url: String,
}

impl Dashboard {
    pub(crate) fn start(redis: &str, password: Option<&str>, args: &[&str]) -> Self {
        let mut command = taskrunner(&["dashboard", "--redis", redis, "--listen", "127.0.0.1:0"]);
        command.args(args).env_remove(PASSWORD_VARIABLE).envs(password.map(|it| (PASSWORD_VARIABLE, it)));
        let mut process = Process(command.stdout(Stdio::piped()).spawn().expect("it starts"));
        let output = BufReader::new(process.0.stdout.take().expect("a pipe"));
        let (sender, lines) = crossbeam_channel::bounded(1);
        thread::spawn(move || sender.send(output.lines().next().and_then(Result::ok)).ok());
        let line = lines.recv_timeout(CAP).ok().flatten().expect("it prints its address");
        Self { process, url: line.rsplit(' ').next().expect("a word").to_owned() }
    }
}
