//! Takes passwords out of the process list, where every user of the machine can read them.
//!
//! Safe code cannot overwrite its arguments. So the program executes itself again with a mask in place of each secret, and
//! passes the secrets in its environment, which only its own user can read.

use std::convert::Infallible;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, io};

use super::protocol::own_program;
use crate::cli::output::secrets::{MASK, is_secret};

/// Begins the name of each such variable. The argument's position follows.
const PREFIX: &str = "TASKRUNNER_MASKED_";
/// Linux names a process after the path that it has executed, which is now `/proc/self/exe`. `pgrep` needs the former name.
#[cfg(target_os = "linux")]
const PROCESS_NAME: &str = "TASKRUNNER_MASKED_NAME";

/// Replaces this process if one of its arguments is a secret. Otherwise it returns.
pub(crate) fn hide() -> io::Result<()> {
    if !env::args_os().skip(1).any(|argument| has_secret(&argument)) {
        return Ok(());
    }
    let Err(error) = execute_masked();
    Err(error)
}

/// The arguments as the user has typed them. It also gives the process its name back.
pub(crate) fn restore() -> Vec<OsString> {
    #[cfg(target_os = "linux")]
    if let Ok(name) = env::var(PROCESS_NAME)
        && let Ok(name) = std::ffi::CString::new(name)
    {
        // Nothing but the process list depends on it.
        rustix::thread::set_name(&name).ok();
    }

    let unmask = |(position, argument): (usize, OsString)| {
        env::var_os(format!("{PREFIX}{position}")).filter(|_| argument == MASK).unwrap_or(argument)
    };
    env::args_os().enumerate().map(unmask).collect()
}

/// Keeps a child from inheriting the secrets.
pub(super) fn withhold_from(child: &mut Command) {
    for (name, _) in env::vars_os() {
        if name.as_encoded_bytes().starts_with(PREFIX.as_bytes()) {
            child.env_remove(name);
        }
    }
}

fn has_secret(argument: &OsString) -> bool {
    is_secret(&argument.to_string_lossy())
}

fn execute_masked() -> io::Result<Infallible> {
    let mut program = Command::new(own_program()?);
    for (position, argument) in env::args_os().enumerate() {
        if position == 0 {
            program.arg0(argument);
        } else if has_secret(&argument) {
            program.arg(MASK).env(format!("{PREFIX}{position}"), argument);
        } else {
            program.arg(argument);
        }
    }
    #[cfg(target_os = "linux")]
    program.env(PROCESS_NAME, &*rustix::thread::name()?.to_string_lossy());
    Err(program.exec())
}
