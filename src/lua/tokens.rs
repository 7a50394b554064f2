//! Splits a line of Lua into tokens, so that the build never takes a string or a comment for code.

/// The line without its comment, and without the spaces before that.
pub(crate) fn without_comment(line: &str) -> &str {
    let mut end = 0;
    for token in tokens(line) {
        if line[end..].starts_with("--") {
            break;
        }
        end += token.len();
    }
    line[..end].trim_end()
}

/// A name includes its fields, as in `string.find`.
pub(crate) fn is_name_char(next: char) -> bool {
    next.is_alphanumeric() || next == '_' || next == '.'
}

pub(crate) fn is_string(token: &str) -> bool {
    token.starts_with(['\'', '"'])
}

pub(crate) fn tokens(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let token = first_token(text)?;
        text = &text[token.len()..];
        Some(token)
    })
}

/// The string, name, number or single character with which this text starts.
fn first_token(text: &str) -> Option<&str> {
    let first = text.chars().next()?;
    let length = match first {
        '\'' | '"' => length_of_string(text, first),
        _ if is_name_char(first) => text.find(|next| !is_name_char(next)).unwrap_or(text.len()),
        _ => first.len_utf8(),
    };
    Some(&text[..length])
}

/// The length of the string with which this text starts, with both its quotes.
fn length_of_string(text: &str, quote: char) -> usize {
    let mut is_escaped = false;
    for (at, next) in text.char_indices().skip(1) {
        if next == quote && !is_escaped {
            return at + 1;
        }
        is_escaped = next == '\\' && !is_escaped;
    }
    text.len()
}
