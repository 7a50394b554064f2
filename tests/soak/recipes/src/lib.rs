//! The guide's recipes that need other crates. `tests/soak.sh recipes` runs their tests.
//!
//! The guide shows every other file of this folder verbatim, which `tests/local/texts.rs` checks.

pub mod listen;
pub mod query;
pub mod request;
pub mod server;
