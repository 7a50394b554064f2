//! What an operator sees.

mod check;
mod dashboard;
mod http;
mod log_targets;
mod problems;
