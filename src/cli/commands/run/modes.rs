//! The main loops of `taskrunner run`. Its options choose one.

pub(super) mod once;
pub(super) mod restart;
pub(super) mod scheduled;
