//! The program `taskrunner`. Nothing here is part of the library's API.
//!
//! This folder may use all others. It alone prints, handles signals and starts processes.
//!
//! | Module | Job |
//! |---|---|
//! | `args` | the options and help of each subcommand |
//! | `commands` | what each subcommand does, except the next two |
//! | `cron` | runs scheduled jobs, as `jobs::planner` decides: a crontab's, and that of `run --cron` |
//! | `dashboard` | the web pages |
//! | `process` | starts, watches and stops the user's command |
//! | `http` | the server behind `--http` and the dashboard |
//! | `output` | printing, the log, and exit statuses |
//! | `text` | decodes the text files that users give us |

#![allow(clippy::disallowed_macros, reason = "the program installs its own logger, which does not panic")]

mod args;
mod commands;
mod cron;
mod dashboard;
mod http;
mod output;
mod process;
mod search;
mod start_directory;
mod text;

use std::ffi::OsString;
use std::process::ExitCode;
use std::{env, io};

use clap::{CommandFactory, FromArgMatches};

use self::args::{Args, CliCommand, errors, warnings};
use self::commands::{
    campaign, check, completions, demo, forget, groups, history, job, problems, queue, resign, run, shards,
    status,
};
use self::output::{CliError, Format, exit_with, flush_messages, report, start_log};
use self::process::{USAGE, keeper, launch, secret_arguments, unblock_signals};

/// Runs the subcommand that the process's arguments name.
pub fn main() -> ExitCode {
    unblock_signals();
    let line = secret_arguments::restore();
    // `exec` is about to become the user's command, with the same arguments.
    if line.get(1).is_some_and(|subcommand| subcommand != "exec")
        && let Err(error) = secret_arguments::hide()
    {
        report(&format!("cannot take a password out of the process list: {error}; pass it in REDIS_URL"));
    }

    let args = match start(&line) {
        Ok(args) => args,
        Err(error) => return show_clap_error(error, &line),
    };
    let result = match &args.command {
        CliCommand::Demo(options) => demo::run(options),
        CliCommand::Campaign(options) => campaign::run(options),
        CliCommand::Run(options) => return finish(Ok(run::run(options))),
        CliCommand::Cron(options) => return finish(cron::run(options)),
        CliCommand::Job { command } => job::run(command),
        CliCommand::Keeper(options) => return keeper::run(options),
        CliCommand::Exec(options) => return launch::exec(options),
        CliCommand::Status(options) => status::run(options),
        CliCommand::History(options) => history::run(options),
        CliCommand::Groups(options) => groups::run(options),
        CliCommand::Shards(options) => shards::run(options),
        CliCommand::Resign(options) => resign::run(options),
        CliCommand::Forget(target) => forget::run(target),
        CliCommand::Check(options) => return finish(check::run(options)),
        CliCommand::Problems(options) => problems::run(options),
        CliCommand::Dashboard(options) => dashboard::run(options),
        CliCommand::Completions(options) => completions::run(options),
        CliCommand::Queue { command } => queue::run(command),
    };
    finish(result.map(|()| ExitCode::SUCCESS))
}

fn finish(result: Result<ExitCode, CliError>) -> ExitCode {
    flush_messages();
    match result {
        Ok(status) => status,
        Err(CliError::Usage(message)) => exit_with(&message, 2),
        Err(CliError::Runtime(message)) => exit_with(&message, 1),
        Err(CliError::Status(status)) => ExitCode::from(status),
    }
}

/// Parses the command line, starts the log, and warns about suspicious values.
fn start(line: &[OsString]) -> Result<Args, clap::Error> {
    let mut command = Args::command();
    let matches = command.try_get_matches_from_mut(line)?;
    let args = Args::from_arg_matches(&matches)?;
    match &args.command {
        CliCommand::Keeper(_) | CliCommand::Exec(_) => return Ok(args),
        // The demo stages its failures and explains them itself.
        CliCommand::Demo(_) => start_log("off"),
        // The JSON lines already report each demotion. Counted warnings still show, in case nobody reads those lines.
        CliCommand::Campaign(options)
            if matches!(options.format, Format::Json) && env::var_os("RUST_LOG").is_none() =>
        {
            start_log("warn,taskrunner::election::runtime=off,taskrunner::election::runtime::warnings=warn");
        }
        // Some of its tasks fail on purpose, and it prints the other errors itself.
        CliCommand::Check(options) if options.tasks => {
            start_log("warn,taskrunner::runner=off,taskrunner::election::runtime=off");
        }
        _ => start_log("warn"),
    }
    warnings::review(&command, &matches);
    Ok(args)
}

/// Prints the help or the version if the user asked for it, else what is wrong with the arguments.
fn show_clap_error(error: clap::Error, line: &[OsString]) -> ExitCode {
    use clap::error::ErrorKind::{DisplayHelp, DisplayHelpOnMissingArgumentOrSubcommand, DisplayVersion};
    if !matches!(error.kind(), DisplayHelp | DisplayHelpOnMissingArgumentOrSubcommand | DisplayVersion) {
        // `run` leaves the small numbers to its command.
        let status = if errors::is_run(line) { USAGE } else { 2 };
        return exit_with(&errors::message(error, line), status);
    }
    match error.print() {
        Ok(()) if error.use_stderr() => ExitCode::from(2),
        Ok(()) => ExitCode::SUCCESS,
        // A reader such as `head` has seen enough.
        Err(cause) if cause.kind() == io::ErrorKind::BrokenPipe && !error.use_stderr() => ExitCode::SUCCESS,
        Err(error) => exit_with(&format!("cannot write to standard output: {error}"), 1),
    }
}
