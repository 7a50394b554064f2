//! Keeps a huge name, key or error from filling a message.

use std::borrow::Cow;

/// How many characters a log message can have, and an error's own message without its causes.
pub(crate) const MAX_MESSAGE_CHARS: usize = 10_000;

/// A text in at most this many characters. The middle is left out, because the root cause is at the end.
pub(crate) fn abridged(text: &str, max_chars: usize) -> Cow<'_, str> {
    const GAP: &str = " ... ";
    if text.len() <= max_chars || text.chars().nth(max_chars).is_none() {
        return text.into();
    }

    let kept = max_chars - GAP.len();
    let head: usize = text.chars().take(kept / 2).map(char::len_utf8).sum();
    let tail: usize = text.chars().rev().take(kept.div_ceil(2)).map(char::len_utf8).sum();
    [&text[..head], GAP, &text[text.len() - tail..]].concat().into()
}
