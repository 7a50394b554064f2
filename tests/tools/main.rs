//! Tests of the test tools in `tests/support`: `tests/soak.sh tools` runs them.

#[path = "../support/mod.rs"]
mod support;

mod fleet;
mod harness;
mod history;
mod journal;
