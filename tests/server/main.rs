//! Tests that need a real server and make no claim about time. `tests/run.sh` runs them, many at once.

#![cfg_attr(not(target_os = "linux"), allow(unused, reason = "some helpers serve only the tests for Linux"))]

mod commands;
mod connections;
mod election;
mod formats;
mod guest;
mod guide;
mod monitoring;
mod settled;
mod tasks;

/// The folder with the Lua scripts as they are sent.
const ASSEMBLED: &str = concat!(env!("OUT_DIR"), "/lua");
