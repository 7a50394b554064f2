//! How long the long loops run.

use std::env;

/// Returns `full` in a full soak run, which sets `SOAK_FULL=1`. Otherwise returns `few`.
pub fn rounds<T>(full: T, few: T) -> T {
    if env::var_os("SOAK_FULL").is_some_and(|value| value == "1") { full } else { few }
}
