//! Tests that need a real server and make no claim about time. `tests/run.sh` runs them, many at once.

#[path = "../support/mod.rs"]
mod support;

mod callbacks;
mod check;
mod command_line;
mod cron;
mod dashboard;
mod deadlines;
mod demo;
mod examples;
mod failing_jobs;
mod fencing;
mod following;
mod formats;
mod history;
mod hosted;
mod http;
mod logins;
mod one_leader;
mod problems;
mod recovery;
mod resign;
mod run_command;
mod scripts;
mod shards;
mod standbys;
mod stopping;
mod succession;
mod switchover;
mod takeover;
mod tasks;
mod tls;
mod topologies;
