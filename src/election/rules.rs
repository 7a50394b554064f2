//! The rules of an election. This folder has no I/O, clock, thread or randomness, and imports only `model`.

pub(crate) mod machine;
pub(crate) mod succession;
