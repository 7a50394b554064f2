//! Numbers, times and JSON as people read them. Templates pass references, hence `Borrow`.

use std::borrow::Borrow;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::record;

/// With thousands separators.
pub(crate) fn number(value: impl ToString) -> String {
    let mut text = value.to_string();
    for position in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(position, ',');
    }
    text
}

pub(crate) fn counted(count: impl ToString, noun: &str) -> String {
    let count = number(count);
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

pub(crate) fn duration(duration: impl Borrow<Duration>) -> String {
    match UNIX_EPOCH.checked_add(*duration.borrow()) {
        Some(end) => record::span(UNIX_EPOCH, end),
        None => "forever".to_owned(),
    }
}

/// `3m 5s ago` or `in 2h 0m`.
pub(crate) fn relative(time: impl Borrow<SystemTime>, now: impl Borrow<SystemTime>) -> String {
    match now.borrow().duration_since(*time.borrow()).map_err(|error| error.duration()) {
        Ok(span) | Err(span) if span.as_secs() == 0 => "just now".to_owned(),
        Ok(span) => format!("{} ago", duration(span)),
        Err(span) => format!("in {}", duration(span)),
    }
}

pub(crate) fn timestamp(time: impl Borrow<SystemTime>) -> String {
    record::timestamp(*time.borrow())
}

pub(crate) fn capitalized(text: impl ToString) -> String {
    let mut text = text.to_string();
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text
}

pub(crate) fn excerpt(text: &str, max_characters: usize) -> String {
    text.char_indices()
        .nth(max_characters)
        .map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

pub(crate) fn task_name(name: Option<&str>) -> String {
    excerpt(name.filter(|name| !name.is_empty()).unwrap_or("(unreadable)"), 200)
}

/// The start of an error, without the task's name, id and attempt that the runner puts before the cause.
pub(crate) fn cause(error: &str, task: Option<&str>) -> String {
    let rest = task.and_then(|task| error.strip_prefix(&format!("task {task:?} ("))?.split_once(") "));
    excerpt(rest.map_or(error, |(_, rest)| rest.strip_prefix("failed: ").unwrap_or(rest)), 200)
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

/// Indents JSON without parsing it, which would reorder keys and round large numbers.
pub(crate) fn indented(json: &str) -> String {
    /// Deeper levels stay on one line, so that nesting cannot multiply the size.
    const MAX_DEPTH: usize = 6;
    let (mut text, mut depth, mut previous) = (String::new(), 0, ' ');
    let (mut in_string, mut is_escaped) = (false, false);
    for character in json.chars() {
        if in_string {
            in_string = is_escaped || character != '"';
            is_escaped = !is_escaped && character == '\\';
            text.push(character);
        } else if !character.is_whitespace() {
            let (has_opened, closes) = (matches!(previous, '{' | '['), matches!(character, '}' | ']'));
            let breaks = depth <= MAX_DEPTH && (previous == ',' || has_opened != closes);
            depth = depth.saturating_sub(closes.into());
            if breaks {
                text.extend(["\n", &"  ".repeat(depth)]);
            } else if previous == ':' {
                text.push(' ');
            }
            text.push(character);
            depth += usize::from(matches!(character, '{' | '['));
            (in_string, previous) = (character == '"', character);
        }
    }
    text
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

    #[test]
    fn digits_are_grouped_in_threes() {
        assert_eq!(
            [0, 999, 1000, 100_000, 1_234_567].map(number),
            ["0", "999", "1,000", "100,000", "1,234,567"]
        );
    }

    #[test]
    fn indenting_changes_only_whitespace_outside_strings() {
        let expected =
            "{\n  \"z\": \"a, \\\"{\\\\\",\n  \"a\": [\n    123456789012345678901234,\n    {}\n  ]\n}";
        assert_eq!(indented(r#"{"z": "a, \"{\\","a":[123456789012345678901234,{ }]}"#), expected);
        assert!(indented(&"[".repeat(10_000)).len() < 10_100);
    }
}
