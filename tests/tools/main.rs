//! Tests of the test tools in `tests/harness`: `tests/soak.sh tools` runs them.

mod fleet;
mod harness;
mod history;
mod journal;
