//! Counts, durations and names as people read them.

use std::borrow::{Borrow, Cow};
use std::fmt::Display;
use std::time::{Duration, SystemTime};

use super::time::between;

/// With thousands separators.
pub(crate) fn number(value: impl Display) -> String {
    let mut text = value.to_string();
    for position in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(position, ',');
    }
    text
}

/// A number with its noun, in the plural unless the number is 1.
pub(crate) fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// In at most two units. Templates pass references, hence `Borrow`.
pub(crate) fn duration(duration: impl Borrow<Duration>) -> String {
    match duration.borrow().as_secs() {
        0 => format!("{}ms", duration.borrow().as_millis()),
        seconds @ 1..60 => format!("{seconds}s"),
        seconds @ 60..3600 => format!("{}m {}s", seconds / 60, seconds % 60),
        seconds @ 3600..86400 => format!("{}h {}m", seconds / 3600, seconds / 60 % 60),
        seconds => format!("{}d {}h", seconds / 86400, seconds / 3600 % 24),
    }
}

/// The time between two moments. Zero if they are in the wrong order.
pub(crate) fn span(from: SystemTime, to: SystemTime) -> String {
    duration(between(from, to))
}

/// `3m 5s ago` or `in 2h 0m`.
pub(crate) fn relative(time: impl Borrow<SystemTime>, now: impl Borrow<SystemTime>) -> String {
    match now.borrow().duration_since(*time.borrow()).map_err(|error| error.duration()) {
        Ok(span) | Err(span) if span.as_secs() == 0 => "just now".to_owned(),
        Ok(span) => format!("{} ago", duration(span)),
        Err(span) => format!("in {}", duration(span)),
    }
}

/// A UTC time such as `2027-03-28T01:00:00Z`, with milliseconds only if there are any.
#[cfg(feature = "cli")]
pub(crate) fn rfc3339(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string().replace(".000Z", "Z")
}

pub(crate) fn capitalized(text: impl Display) -> String {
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

/// An argument for a shell, in quotes if it needs them.
pub(crate) fn shell_word(argument: &str) -> Cow<'_, str> {
    let is_plain = |character: char| character.is_alphanumeric() || "-_.:/@".contains(character);
    if !argument.is_empty() && argument.chars().all(is_plain) {
        return argument.into();
    }
    // Copying these from a terminal or a page would change them.
    let is_unprintable =
        |character: char| character.is_control() || character.is_whitespace() && character != ' ';
    if !argument.contains(is_unprintable) {
        return format!("'{}'", argument.replace('\'', r"'\''")).into();
    }
    format!("$'{}'", argument.as_bytes().escape_ascii()).into()
}

/// An option and its value. After a space, a value that starts with a hyphen would pass for another option.
pub(crate) fn shell_option(name: &str, value: &str) -> String {
    format!("--{name}{}{}", if value.starts_with('-') { "=" } else { " " }, shell_word(value))
}

/// Ends a message about a group that was not found. It is empty if the user has given a prefix.
pub(crate) fn prefix_hint(lease_prefix: Option<&str>) -> &'static str {
    if lease_prefix.is_none() { "; for a group with a lease prefix, pass --lease-prefix" } else { "" }
}

/// A command line, with `--lease-prefix` if there is a prefix.
pub(crate) fn with_prefix_flag(command: &str, lease_prefix: Option<&str>) -> String {
    match lease_prefix {
        Some(prefix) => format!("{command} {}", shell_option("lease-prefix", prefix)),
        None => command.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_are_grouped_in_threes() {
        assert_eq!(
            [0, 999, 1000, 100_000, 1_234_567].map(number),
            ["0", "999", "1,000", "100,000", "1,234,567"]
        );
    }

    #[test]
    fn one_of_something_is_not_many() {
        assert_eq!([0_u32, 1, 2].map(|count| counted(count, "task")), ["0 tasks", "1 task", "2 tasks"]);
    }

    #[test]
    fn a_name_stays_one_word_for_a_shell() {
        assert_eq!(shell_word("it's\\\u{85}\r"), r"$'it\'s\\\xc2\x85\r'");
    }
}
