//! The command line: its options, exit statuses and JSON.

mod campaign;
mod check;
mod checkpoints;
mod common;
mod cron;
mod groups;
mod lease_prefix;
mod problems;
mod queue;
mod run;
mod scheduled;
mod shards;
