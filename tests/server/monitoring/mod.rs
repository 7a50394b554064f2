//! What an operator sees.

mod check;
pub(crate) mod dashboard;
mod http;
mod log_targets;
mod problems;
