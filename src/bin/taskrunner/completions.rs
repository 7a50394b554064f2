//! `taskrunner completions`: a completion script for a shell.

use std::io::Write;

use clap::{Command, CommandFactory};

use crate::args::{Args, CompletionsOptions};
use crate::output::{CliError, io_error};

pub(crate) fn run(options: &CompletionsOptions, out: &mut impl Write) -> Result<(), CliError> {
    // The generators would offer hidden subcommands, and they panic if a write fails.
    let all = Args::command();
    let visible = all.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    let mut command = Command::new("taskrunner").version(env!("CARGO_PKG_VERSION")).subcommands(visible);
    let mut script = Vec::new();
    clap_complete::generate(options.shell, &mut command, "taskrunner", &mut script);
    out.write_all(&script)
        .and_then(|()| out.flush())
        .map_err(|error| io_error("cannot write to standard output", &error))
}
