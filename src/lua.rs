//! The Lua scripts of the election, its records and the task queue. This folder knows none of them.
//!
//! `build.rs` assembles the scripts at build time, by the rules in `assemble.rs`.

pub(crate) mod constants;

/// The assembled text of the script at this path within `src`.
macro_rules! lua {
    ($($path:literal),+) => {
        include_str!(concat!(env!("OUT_DIR"), "/lua/", $($path),+))
    };
}
pub(crate) use lua;
