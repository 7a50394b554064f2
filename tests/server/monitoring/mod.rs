//! What an operator sees.

mod advice;
mod check;
mod check_tasks;
mod check_warnings;
mod checklist;
pub(crate) mod dashboard;
mod http;
mod log_targets;
mod problems;
mod secrets;
