//! The command line, except for the task queue and monitoring.

mod command_line;
pub(crate) mod cron;
mod demo;
mod oversized;
#[cfg(target_os = "linux")]
mod process_list;
mod requests;
mod resign;
pub(crate) mod run_command;
