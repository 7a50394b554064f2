//! What a dispatch promises while processes are killed: a committed task is added once, and a key's last change runs.

#![allow(clippy::print_stderr, reason = "the measured figures are printed beside the test's output")]

mod coalescing;
mod sqlite;
mod transactions;

use std::time::Duration;

const GROUP: &str = "shop";
const STREAM: &str = "shop:queue";
const SECOND: Duration = Duration::from_secs(1);
