//! Tests that need a real server and make no claim about time. `tests/run.sh` runs them, many at once.

#[path = "../support/mod.rs"]
mod support;

mod commands;
mod connections;
mod election;
mod formats;
mod guide;
mod monitoring;
mod settled;
mod tasks;
