//! Reduces an error to what it has in common with other errors of the same cause.

use crate::runner::text::cause;

/// How many characters a long pattern keeps at each end. The root cause usually comes last.
const KEPT_CHARS: usize = 120;
/// After these words, a short number tells causes apart.
const BEFORE_CODE: [&str; 6] = ["http", "status", "code", "error", "returned", "answered"];

/// The error on one line, with `*` for each word that has a digit or an `@`, other than a status code.
pub(crate) fn error_pattern(error: &str) -> String {
    let is_in_word = |c: char| c.is_ascii_alphanumeric() || matches!(c, '@' | '-' | '_' | '.' | '+');
    let (mut pattern, mut previous) = (String::with_capacity(error.len()), "");
    for piece in cause(error).split_inclusive(|c| !is_in_word(c)) {
        let word = piece.trim_end_matches(|c| !is_in_word(c) || c == '.');
        let varies = word.bytes().any(|byte| byte.is_ascii_digit() || byte == b'@')
            && !(word.len() <= 3 && BEFORE_CODE.iter().any(|before| before.eq_ignore_ascii_case(previous)));
        pattern.push_str(if varies { "*" } else { word });
        for c in piece[word.len()..].chars() {
            if !c.is_whitespace() && !c.is_control() {
                pattern.push(c);
            } else if !pattern.ends_with(' ') {
                pattern.push(' ');
            }
        }
        if !word.is_empty() {
            previous = word;
        }
    }
    shortened(pattern.trim())
}

fn shortened(text: &str) -> String {
    let length = text.chars().count();
    if length <= 2 * KEPT_CHARS {
        return text.to_owned();
    }
    text.chars()
        .take(KEPT_CHARS)
        .chain(" ... ".chars())
        .chain(text.chars().skip(length - KEPT_CHARS))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_addresses_are_masked_but_status_codes_are_not() {
        for (error, expected) in [
            ("no mailbox <ada.l@example.com>.", "no mailbox <*>."),
            ("GET /orders/417: HTTP 503 after 1.5s.", "GET /orders/*: HTTP 503 after *."),
            ("job dead-beef-4abc: status: 404, code 123456", "job *: status: 404, code *"),
            (" größe\r\n\t订单17失败\0", "größe 订单*失败"),
            (r#"task "s3" (1-0 in queue "q", attempt 2) panicked: no (a) b"#, "panicked: no (a) b"),
            ("", ""),
        ] {
            assert_eq!(error_pattern(error), expected);
        }
        let long = error_pattern(&format!("start {} cause", "é".repeat(9000)));
        assert!(long.starts_with("start") && long.ends_with("cause") && long.chars().count() == 245);
    }
}
