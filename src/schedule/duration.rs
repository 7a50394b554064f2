//! Reads durations as people write them.

use std::time::Duration;

use humantime::DurationError;

/// Parses a duration such as `30s` or `1h 30m`. The error does not repeat the text, which may be a misplaced secret.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let words = Vec::from_iter(text.split_whitespace());
    let lacks_unit =
        |pair: &[&str]| pair[0].ends_with(char::is_numeric) && pair[1].starts_with(char::is_numeric);

    let text = text.trim();
    Err(match humantime::parse_duration(text) {
        // The parser would read `5M` as five months, and `1 30s` as `130s`.
        Ok(_) if text.contains('M') => "M is ambiguous (write m for minutes, or months)",
        Ok(_) if words.windows(2).any(lacks_unit) => "a unit is missing between two numbers",
        Ok(duration) => return Ok(duration),
        Err(DurationError::Empty) => "the value is empty",
        Err(DurationError::NumberOverflow) => "the number is too large or has too many decimals",
        Err(DurationError::UnknownUnit { unit, .. }) if unit.is_empty() => "the unit is missing",
        Err(DurationError::UnknownUnit { .. }) => "unknown unit (use ms, s, m, h or d, in lower case)",
        Err(_) if text.starts_with('-') => "a duration cannot be negative",
        Err(_) if text.contains(',') => "commas are not allowed (use a decimal point)",
        Err(_) => "expected a number and a unit",
    })
}
