//! Explains a rejected command line in one line, without repeating secrets.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Error, Parser};

use super::Args;
use super::values::{PEM_TEXT, shell_mistake, with_hint};
use crate::cli::output::secrets::{MASK, is_pem, may_be_secret};

const URL_HINT: &str = "a Redis URL belongs in REDIS_URL or --redis";

/// The message for an error in `line`, which starts with the program's name.
pub(crate) fn message(mut error: Error, line: &[OsString]) -> String {
    let context = match error.kind() {
        ErrorKind::InvalidUtf8 => return "an argument or REDIS_URL is not valid UTF-8".to_owned(),
        ErrorKind::UnknownArgument => return unexpected_argument(&error, line),
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    let value = text(&error, context);
    // These tips repeat the value.
    error.remove(ContextKind::Suggested);
    // For a mistyped setting, the closest value is often `server`, which would ignore far more.
    if value.starts_with("server:") {
        error.remove(ContextKind::SuggestedValue);
    }
    // An address is easily mixed up with the Redis login, so it is shown only if it is numeric.
    let is_address = text(&error, ContextKind::InvalidArg).starts_with("--http");
    if may_be_secret(&value) || is_address && value.contains(char::is_alphabetic) {
        error.insert(context, ContextValue::String(MASK.to_owned()));
    }
    with_hint(flatten(&error), value_hint(&value))
}

fn unexpected_argument(error: &Error, line: &[OsString]) -> String {
    let argument = text(error, ContextKind::InvalidArg);
    // clap does not report the position: find the shortest prefix that fails in the same way.
    let fails = |end: &usize| Args::try_parse_from(&line[..=*end]).is_err_and(|it| it.kind() == error.kind());
    let position = (1..line.len()).find(fails).unwrap_or_default();
    let before = line[..position].iter().filter_map(|word| word.to_str()).take_while(|word| *word != "--");
    let option = before.filter(|word| word.starts_with("--")).last().and_then(|word| word.split('=').next());
    let is_negative = argument.parse::<i32>().is_ok_and(|_| argument.starts_with('-'));
    match option {
        Some(option) if is_pem(&argument) && option.starts_with("--tls") => format!("{option}: {PEM_TEXT}"),
        Some(option) if is_negative && line[position - 1] == option => {
            format!("{option} cannot be negative; write {option}=VALUE if the hyphen is part of a name")
        }
        _ if argument.starts_with('-') && !may_be_secret(&argument) => {
            unknown_option(error, &argument, position)
        }
        // A stray word may be a password, so it is identified by its position.
        _ => {
            let after = option.map(|option| format!(", after {option}")).unwrap_or_default();
            let hint = value_hint(&argument).unwrap_or(match option {
                Some("--try") if argument.starts_with(char::is_numeric) => {
                    "use --try-for to set a time limit"
                }
                _ if is_run(line) && !line.iter().any(|word| word == "--") => "write -- before the command",
                Some(_) => "each value needs its own option, and quotes if it contains spaces",
                None => "each value needs an option, as in --group NAME",
            });
            format!("unexpected argument at position {position}{after}; {hint}")
        }
    }
}

fn unknown_option(error: &Error, argument: &str, position: usize) -> String {
    let name = argument.split_whitespace().next().unwrap_or_default();
    let similar = error.get(ContextKind::SuggestedArg).map(|option| format!("did you mean {option}?"));
    let hint = shell_mistake(argument).or(match name {
        // The options of redis-cli and similar tools.
        "-a" | "-p" | "-n" | "--pass" | "--password" | "--auth" | "--user" | "--username" | "--host"
        | "--port" | "--db" => {
            Some("connection settings go in the URL: REDIS_URL=redis://USER:PASSWORD@HOST:PORT/DATABASE")
        }
        "-u" | "--url" | "--uri" => Some(URL_HINT),
        "--tls" | "--ssl" => Some("for TLS, start the URL with rediss://"),
        "--insecure" => Some("to skip certificate verification, end the rediss:// URL with #insecure"),
        "--cacert" | "--cert" | "--key" => Some("use --tls-ca, --tls-cert and --tls-key"),
        _ if name != argument => Some("pass the option and its value as two arguments, or join them with ="),
        _ if similar.is_some() => similar.as_deref(),
        _ if !name.starts_with("--") => Some("options have long names that start with two hyphens"),
        _ if position == 1 => Some("options go after the subcommand"),
        _ => None,
    });
    with_hint(format!("unexpected option '{name}'"), hint)
}

pub(crate) fn is_run(line: &[OsString]) -> bool {
    line.get(1).is_some_and(|subcommand| subcommand == "run")
}

fn value_hint(value: &str) -> Option<&'static str> {
    let is_url = value.contains(":/") && ["redis", "valkey", "unix"].iter().any(|it| value.starts_with(it));
    if is_url { Some(URL_HINT) } else { shell_mistake(value) }
}

fn text(error: &Error, context: ContextKind) -> String {
    error.get(context).map(ToString::to_string).unwrap_or_default()
}

/// clap's own message in one line, without the usage.
fn flatten(error: &Error) -> String {
    let rendered = error.render().to_string();
    let parts = rendered
        .trim_start_matches("error: ")
        .lines()
        .map(str::trim)
        .take_while(|line| !line.starts_with("Usage:") && !line.starts_with("For more information"))
        .filter(|line| !line.is_empty());
    parts.collect::<Vec<_>>().join(" ").replace(" tip:", "; tip:")
}
