//! Numbers, times and JSON as people read them.

use std::fmt::Display;
use std::time::SystemTime;

pub(crate) use crate::base::text::{capitalized, duration, excerpt, number, relative, span};
pub(crate) use crate::cli::output::group_status::timestamp;
pub(crate) use crate::cli::output::indent::indented;
pub(crate) use crate::election::instance_name;
pub(crate) use crate::runner::text::task_name;

/// What the runner's own errors say before they describe a payload. In formats up to 15, they go on to quote it.
const BEFORE_QUOTES: [&str; 2] = [crate::runner::text::UNREADABLE_PAYLOAD, "could not read the entry"];

/// With thousands separators.
pub(crate) fn counted(count: impl Display, noun: &str) -> String {
    crate::base::text::counted(number(count), noun)
}

/// For example `2027-03-28 01:00:00 UTC`.
pub(crate) fn date_and_time(time: SystemTime) -> String {
    timestamp(time).replace('T', " ").replace('Z', " UTC")
}

/// The start of a payload, for a list.
pub(crate) fn payload(json: &str) -> String {
    excerpt(json, 140)
}

/// The start of an error, without the runner's introduction.
pub(crate) fn cause(error: &str) -> String {
    excerpt(crate::runner::text::cause(error), 200)
}

/// Whether this is an error of the runner's own that can quote a payload.
pub(crate) fn quotes_payload(error: &str) -> bool {
    BEFORE_QUOTES.iter().any(|words| error.contains(words))
}

pub(crate) fn remove_payload(error: &mut String) {
    if let Some(words) = BEFORE_QUOTES.iter().find(|words| error.contains(*words)) {
        *error = (*words).to_owned();
    }
}

/// Splits a text at its pairs of backticks. Each item is some prose, and the code that follows it, which may be empty.
pub(crate) fn prose_and_code(mut text: &str) -> Vec<(&str, &str)> {
    let mut parts = Vec::new();
    while let Some((prose, rest)) = text.split_once('`')
        && let Some((code, rest)) = rest.split_once('`')
    {
        parts.push((prose, code));
        text = rest;
    }
    parts.push((text, ""));
    parts
}

/// The first lines of a text that is too tall to show at once.
pub(crate) fn preview(text: &str) -> Option<String> {
    let is_tall = text.lines().nth(25).is_some() || text.chars().nth(2000).is_some();
    is_tall.then(|| excerpt(&Vec::from_iter(text.lines().take(8)).join("\n"), 500))
}

/// A valid Redis URL without its login and options, which can hold passwords.
pub(crate) fn server_name(url: &str) -> String {
    let (address, options) = url.trim().split_once(['?', '#']).unwrap_or((url.trim(), ""));
    // An `@` among the options leaves it unclear where the login ends.
    let Some((scheme, rest)) = address.split_once("://").filter(|_| !options.contains('@')) else {
        return "Redis".to_owned();
    };
    let database = options.split('&').find_map(|option| option.strip_prefix("db=")?.parse::<u16>().ok());
    let database = database.map(|number| format!("?db={number}")).unwrap_or_default();
    format!("{scheme}://{}{database}", rest.rsplit_once('@').map_or(rest, |(_, hosts)| hosts))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_name_has_the_database_but_no_password() {
        for (url, name) in [
            ("redis://me:se@c/ret@db:1/2", "redis://db:1/2"),
            ("unix:///socket?pass=secret&db=3", "unix:///socket?db=3"),
            ("unix:///socket?pass=se@cret", "Redis"),
            ("redis://:se?cret@db", "Redis"),
        ] {
            assert_eq!(server_name(url), name);
        }
    }
}
