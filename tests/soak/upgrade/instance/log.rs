//! The lines on standard error that the test's ledger reads.

use std::io::{self, Write};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::Payload;

/// The monotonic clock that all processes share.
pub(super) fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the clock is not negative")
}

pub(super) fn log_task(event: &str, kind: &str, (process, at): Payload) {
    log(format!("{event} {kind} {process}-{} {}", at.as_nanos(), now().as_nanos()));
}

pub(super) fn log(line: String) {
    io::stderr().write_all((line + "\n").as_bytes()).expect("the log is writable");
}
