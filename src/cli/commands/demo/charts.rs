//! Generates a day of history for the sample shop, so that its charts are not empty at the start.
//!
//! The library cannot write past history, so this uses the format in `runner/store/stats/history.rs`.

use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

use rand::random_range;

use super::shop::{GROUP, IMAGE_BACKLOG, orders_per_minute};

const CALL_LIMIT: Duration = Duration::from_secs(5);
/// How many minutes ago the problems began.
const INCIDENT: u64 = 20;

pub(super) fn fill(url: &str) -> Result<(), Box<dyn Error>> {
    let mut connection = redis::Client::open(url)?.get_connection_with_timeout(CALL_LIMIT)?;
    connection.set_read_timeout(Some(CALL_LIMIT))?;
    connection.set_write_timeout(Some(CALL_LIMIT))?;
    let seconds = UNIX_EPOCH.elapsed()?.as_secs();
    let now = seconds / 60;
    for queue in ["queue", "mail", "images"] {
        let mut write = redis::cmd("HSET");
        write.arg(format!("{GROUP}:{queue}:history:{GROUP}"));
        for (ring, minutes, length) in [("hour", 1, 60), ("day", 10, 144)] {
            for step in (0..=now / minutes).rev().take(length as usize) {
                let start = step * minutes;
                let [mut succeeded, mut failed, mut depth] = [0; 3];
                for minute in start..(start + minutes).min(now + 1) {
                    let [successes, failures, waiting] = sample(queue, minute, now - minute);
                    // The shop's real runs fill the rest of the current minute.
                    let elapsed = (seconds - minute * 60).min(60);
                    succeeded += successes * elapsed / 60;
                    failed += failures * elapsed / 60;
                    depth = depth.max(waiting);
                }
                write
                    .arg(format!("{ring}:{}", step % length))
                    .arg(format!("{} {succeeded} {failed} {depth}", start * 60));
            }
        }
        write.exec(&mut connection)?;
    }
    Ok(())
}

/// The successes, failures and depth in a Unix minute that was `age` minutes ago.
fn sample(queue: &str, minute: u64, age: u64) -> [u64; 3] {
    let orders = (orders_per_minute(minute) * random_range(0.9..1.1)) as u64;
    match (queue, age < INCIDENT) {
        ("images", true) => [random_range(28..33), 0, IMAGE_BACKLOG * (INCIDENT - age) / INCIDENT],
        ("images", false) => [random_range(18..28), 0, random_range(0..3)],
        ("mail", true) => [orders, random_range(3..9), random_range(0..4)],
        ("mail", false) => [orders, random_range(0..2), random_range(0..4)],
        _ => [orders, random_range(3..12), random_range(0..5)],
    }
}
