//! Warns about values that are valid, but probably not what the user meant.

use std::time::Duration;

use clap::{ArgMatches, Command};

use crate::cli::output::secrets::{self, MASK};

/// Checks every value of the chosen subcommand, and hides misplaced secrets from all later output.
pub(crate) fn review(command: &Command, matches: &ArgMatches) {
    if let Some((name, matches)) = matches.subcommand() {
        return review(command.find_subcommand(name).expect("it was just parsed"), matches);
    }
    // The URL is the right place for a password, and `--notify` and what follows `--` belong to the user's command.
    for arg in command
        .get_arguments()
        .filter(|arg| !["redis", "notify"].contains(&arg.get_id().as_str()) && !arg.is_last_set())
    {
        let id = arg.get_id().as_str();
        let option = arg.get_long().map_or_else(|| "an argument".to_owned(), |long| format!("--{long}"));
        for value in matches.try_get_raw(id).ok().flatten().into_iter().flatten() {
            let value = value.to_string_lossy();
            if id == "once_per" && matches.get_one(id) == Some(&Duration::ZERO) {
                log::warn!(
                    "--once-per is zero, so every machine may run the command; set it to the job's interval"
                );
            } else if secrets::is_secret(&value) && !option.starts_with("--tls") {
                // The TLS options are left out because reading the file fails with a better message.
                secrets::hide(&value);
                log::warn!(
                    "{option} seems to contain a password or key, so it is shown as {MASK}; \
                     a Redis URL belongs in REDIS_URL or --redis"
                );
            }
        }
    }
}
