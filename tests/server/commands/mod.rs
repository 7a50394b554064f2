//! The command line, except for the task queue and monitoring.

mod command_line;
pub(crate) mod cron;
mod demo;
mod oversized;
mod resign;
pub(crate) mod run_command;
