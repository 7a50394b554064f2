//! Names that look like another name.

use super::Error;
use crate::base::log::{self, WarnOnce};

/// Fails if a name has a control character. One machine's stray line ending would elect a second leader.
pub(crate) fn refuse_controls(what: &str, name: &str) -> Result<(), Error> {
    if !name.contains(char::is_control) {
        return Ok(());
    }
    Err(Error::options(format!(
        "the {what} has a control character, such as a line ending from a file; remove it from {name:?}"
    )))
}

/// Logs a warning, once, if a name seems to carry stray characters from an env file or the clipboard. `noun` says what
/// is being named, such as "group" or "shard".
///
/// The name is not cleaned up: running instances may already use it, and a different key would elect a second leader.
pub(crate) fn warn_if_odd(noun: &str, name: &str) {
    static REPORTED: WarnOnce = WarnOnce::new();
    let Some(oddity) = oddity(name) else { return };
    if !REPORTED.is_first(name) {
        return;
    }
    log::warn!(
        "the {noun} name {name:?} {oddity}; it is used as is, so instances that spell it differently use a separate {noun}"
    );
}

/// What looks accidental about a name, worded for the warning. `None` for an ordinary name.
fn oddity(name: &str) -> Option<&'static str> {
    const QUOTES: [char; 7] = ['"', '\'', '`', '“', '”', '‘', '’'];
    // Joiners (U+200C, U+200D) are left out, because some scripts and emoji need them.
    let is_invisible = |c: char| {
        c.is_control()
            || c.is_whitespace() && c != ' '
            // The soft hyphen, the zero-width space, direction marks and the byte order mark.
            || matches!(c, '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
            // Controls of the text's direction, the word joiner and invisible operators.
            || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
    };
    if name.trim() != name {
        Some("begins or ends with whitespace")
    } else if name.contains(is_invisible) {
        Some("contains an invisible character")
    } else if name.starts_with(QUOTES) && name.ends_with(QUOTES) {
        Some("has quotes around it")
    } else {
        None
    }
}
