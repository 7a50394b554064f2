//! `taskrunner completions`: a completion script for a shell.

use clap::{Command, CommandFactory};

use crate::cli::args::{Args, CompletionsOptions};
use crate::cli::output::{CliError, write_stdout};

pub(crate) fn run(options: &CompletionsOptions) -> Result<(), CliError> {
    // The generators would offer hidden subcommands, and they panic if a write fails.
    let all = Args::command();
    let visible = all.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    let mut command = Command::new("taskrunner").version(env!("CARGO_PKG_VERSION")).subcommands(visible);
    let mut script = Vec::new();
    clap_complete::generate(options.shell, &mut command, "taskrunner", &mut script);
    write_stdout(&script)
}
