//! Preloaded into a Redis server, this makes it report an uptime of a week. A new group then leads at once,
//! as it does in production.
//!
//! The last release's tests start their own servers, and cannot call them ephemeral. Only `run_old_tests.sh`
//! builds this file.

use std::time::SystemTime;

const WEEK: i64 = 7 * 24 * 60 * 60;
/// For a server that saves every hour. A longer uptime would start a save at once, beside the test's own.
const HALF_AN_HOUR: i64 = 30 * 60;

unsafe extern "C" {
    static __libc_single_threaded: u8;
}

/// Replaces the C library's function. The server notes the time of its start before it starts a thread.
#[unsafe(no_mangle)]
pub extern "C" fn time(result: Option<&mut i64>) -> i64 {
    // SAFETY: the C library writes this flag only when the first thread starts another one.
    let is_starting = unsafe { __libc_single_threaded } != 0;
    let now = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs() as i64);
    let now = if is_starting { now - uptime() } else { now };
    if let Some(result) = result {
        *result = now;
    }
    now
}

fn uptime() -> i64 {
    let arguments = std::fs::read_to_string("/proc/self/cmdline").unwrap_or_default();
    if arguments.contains("3600 1") { HALF_AN_HOUR } else { WEEK }
}
