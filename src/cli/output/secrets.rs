//! Keeps secrets that were passed in the wrong place out of the output.
//!
//! A password can contain any character, so nothing shows where it ends: the whole value is masked.

use std::sync::{PoisonError, RwLock};

use serde_json::Value;

pub(crate) use crate::base::MASK;
use crate::base::escape_controls;

/// Every spelling of the values passed to [`hide`].
static HIDDEN: RwLock<Vec<String>> = RwLock::new(Vec::new());

/// Whether a value is PEM text, or a URL or connection string with a password.
pub(crate) fn is_secret(value: &str) -> bool {
    let value = value.to_ascii_lowercase();
    let has_login = value.split_once("://").is_some_and(|(scheme, rest)| {
        // `ssh://git@host` names a user, but `redis://word@host` is usually a password without its colon.
        let is_redis = scheme.contains("redis") || scheme.contains("valkey");
        rest.rsplit_once('@').is_some_and(|(login, _)| is_redis || login.contains(':'))
    });
    has_login || is_pem(&value) || ["?pass=", "&pass=", "password="].iter().any(|mark| value.contains(mark))
}

/// Like [`is_secret`], but also matches malformed URLs. For rejected values, where masking too much does no harm.
pub(crate) fn may_be_secret(value: &str) -> bool {
    is_secret(value) || [":/", "@", "pass="].iter().any(|mark| value.contains(mark))
}

pub(crate) fn is_pem(value: &str) -> bool {
    value.to_ascii_lowercase().contains("-----begin")
}

/// Makes [`redact`] mask this value, whether it appears as is or escaped.
pub(crate) fn hide(value: &str) {
    let value = value.trim().trim_matches(['"', '\'']);
    let unquoted = |quoted: String| quoted[1..quoted.len() - 1].to_owned();
    let mut hidden = HIDDEN.write().unwrap_or_else(PoisonError::into_inner);
    let shell_quoted = value.replace('\'', r"'\''");
    for spelling in [shell_quoted, unquoted(format!("{value:?}")), escape_controls(value), value.to_owned()] {
        // A message is escaped once more when it becomes a JSON field.
        hidden.extend([unquoted(Value::from(spelling.as_str()).to_string()), spelling]);
    }
}

/// Masks the hidden values in text that is about to leave the process.
pub(crate) fn redact(text: String) -> String {
    let hidden = HIDDEN.read().unwrap_or_else(PoisonError::into_inner);
    hidden.iter().fold(text, |text, value| text.replace(value, MASK))
}
