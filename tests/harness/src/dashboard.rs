//! A running `taskrunner dashboard`.

use crate::command_line::taskrunner;
use crate::{CAP, Process, eventually};

pub const PASSWORD_VARIABLE: &str = "TASKRUNNER_DASHBOARD_PASSWORD";

pub struct Dashboard {
    pub process: Process,
    /// With a trailing slash.
    pub url: String,
}

impl Dashboard {
    pub fn start(redis: &str, password: Option<&str>, args: &[&str]) -> Self {
        let mut command = taskrunner(&["dashboard", "--redis", redis, "--listen", "127.0.0.1:0"]);
        command.args(args).env_remove(PASSWORD_VARIABLE).envs(password.map(|it| (PASSWORD_VARIABLE, it)));
        let process = Process::capture(&mut command);
        let line = eventually(CAP, || {
            process.stdout().split_once('\n').map(|(line, _)| line.to_owned()).ok_or("no address")
        });
        Self { process, url: line.rsplit(' ').next().expect("a word").to_owned() }
    }
}
