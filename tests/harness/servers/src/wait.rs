//! How tests wait: for the event that they mean, with one generous limit.

use std::fmt::Debug;
use std::thread;
use std::time::{Duration, Instant};

/// The limit for anything that must happen, long enough for the slowest machine. Only a failing test waits this long.
pub const CAP: Duration = Duration::from_secs(30);

/// The limit for hundreds of tasks or processes, or for megabytes. Their time grows with the machine's load.
pub const BULK_CAP: Duration = Duration::from_secs(150);

/// Polls until `look` succeeds, and returns its result. Panics after `cap` with the last error.
///
/// Only for conditions that no event announces. Where there is an event, wait for that.
#[track_caller]
pub fn eventually<T, S: Debug>(cap: Duration, mut look: impl FnMut() -> Result<T, S>) -> T {
    let from = Instant::now();
    loop {
        let looked_at = Instant::now();
        match look() {
            Ok(found) => return found,
            Err(seen) => assert!(from.elapsed() < cap, "not within {cap:?}; seen last: {seen:?}"),
        }
        // Long waits poll less often, so that they leave the cores to what they wait for. A slow look, such as one
        // that runs a program, may be followed by an equally long pause.
        let longest_pause = looked_at.elapsed().clamp(Duration::from_millis(10), Duration::from_millis(100));
        thread::sleep((from.elapsed() / 20).clamp(Duration::from_millis(1), longest_pause));
    }
}

/// Polls until the condition holds. Panics after [`CAP`].
#[track_caller]
pub fn wait_until(mut holds: impl FnMut() -> bool) {
    eventually(CAP, || holds().then_some(()).ok_or("the condition does not hold"));
}
