//! Starts the user's command, or explains why that failed.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use rustix::io::Errno;
use rustix::process::Pid;

use super::exit::LOST;
use super::protocol::own_program;
use super::secret_arguments;
use crate::cli::args::ExecOptions;
use crate::cli::args::values::{shell_mistake, with_hint};
use crate::cli::output::exit_with;
use crate::cli::output::secrets::{MASK, may_be_secret};

/// Starts the command in this process' group. On Linux, it dies with this process.
pub(crate) fn start(command: &[OsString], input: Stdio) -> io::Result<Pid> {
    let mut launcher = Command::new(own_program()?);
    secret_arguments::withhold_from(&mut launcher);
    let child = launcher
        .arg0("taskrunner")
        .args(["exec", "--parent", &std::process::id().to_string(), "--"])
        .args(command)
        .stdin(input)
        .spawn()?;
    Ok(Pid::from_child(&child))
}

/// The third process: it becomes the command.
pub(crate) fn exec(options: &ExecOptions) -> ExitCode {
    #[cfg(target_os = "linux")]
    if rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL)).is_err() {
        return ExitCode::from(LOST);
    }
    // If the parent ended before, no signal comes.
    if parent_id() != options.parent {
        return ExitCode::from(LOST);
    }

    let (program, arguments) = options.command.split_first().expect("the command line has a command");
    let error = Command::new(program).args(arguments).exec();
    if cfg!(target_env = "musl") && Errno::from_io_error(&error) == Some(Errno::NOEXEC) {
        // Other C libraries pass a script without a `#!` line to the shell. If there is none, the first error is reported.
        drop(Command::new("/bin/sh").args(["-c", r#"exec "$0" "$@""#]).args(&options.command).exec());
    }
    let status = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
    exit_with(&message(program, &error), status)
}

fn message(program: &OsStr, error: &io::Error) -> String {
    let name = program.to_string_lossy();
    if name.is_empty() {
        return "cannot run the command: its name is empty".to_owned();
    }
    if Path::new(program).is_file() {
        let hint = match error.kind() {
            io::ErrorKind::NotFound if name.contains('/') => {
                Some("the file exists, but its interpreter does not: check the #! line and CRLF line endings")
            }
            io::ErrorKind::NotFound => Some("write ./ before a program in the current directory"),
            _ => None,
        };
        return with_hint(format!("cannot run {name}: {error}"), hint);
    }
    // The rest of a shell line or of an assignment may hold a password.
    let (shown, hint) = match name.trim().split_once([' ', '=']) {
        Some((first, _)) => {
            (format!("{first}..."), Some("if this is a shell line or sets a variable, use sh -c '...'"))
        }
        None => (name.to_string(), None),
    };
    let shown = if may_be_secret(&shown) { MASK } else { &shown };
    with_hint(format!("cannot run {shown}: {error}"), shell_mistake(&name).or(hint))
}
