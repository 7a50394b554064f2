//! How long a scheduled job waits after a Redis error.

use std::time::Duration;

use crate::jobs::planner::POLL_INTERVAL;

/// The pause after each of the first failed Redis calls in a row.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// They cover five seconds, in which a server usually restarts.
const QUICK_RETRIES: u32 = 25;

/// The pause after this many failed Redis calls in a row. The end of a short outage is noticed quickly, and a long one is
/// polled as often as a healthy server.
pub(super) fn after_redis_errors(failures: u32) -> Duration {
    if failures <= QUICK_RETRIES { RETRY_PAUSE } else { POLL_INTERVAL }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_slow_down_after_five_seconds() {
        let millis = [1, 25, 26, u32::MAX].map(|failures| after_redis_errors(failures).as_millis());
        assert_eq!(millis, [200, 200, 1000, 1000]);
    }
}
