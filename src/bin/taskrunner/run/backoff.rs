//! How long a scheduled job waits after failures that are not its command's.

use std::time::Duration;

use super::planner::POLL_INTERVAL;

/// The pause after each of the first failed Redis calls in a row.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);
const QUICK_RETRIES: u32 = 5;
const FIRST_REFUSAL_PAUSE: Duration = Duration::from_secs(5);
const LONGEST_REFUSAL_PAUSE: Duration = Duration::from_secs(60);

/// The pause after this many failed Redis calls in a row. A short outage is noticed quickly, and a long one is polled as
/// often as a healthy server.
pub(super) fn after_redis_errors(failures: u32) -> Duration {
    if failures <= QUICK_RETRIES { RETRY_PAUSE } else { POLL_INTERVAL }
}

/// The pause after the system has refused a job's command or thread this many times in a row. It doubles each time.
pub(super) fn after_refusals(refusals: u32) -> Duration {
    let factor = 2_u32.saturating_pow(refusals.saturating_sub(1));
    FIRST_REFUSAL_PAUSE.saturating_mul(factor).min(LONGEST_REFUSAL_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_their_limits() {
        let millis = [1, 5, 6, u32::MAX].map(|failures| after_redis_errors(failures).as_millis());
        assert_eq!(millis, [200, 200, 1000, 1000]);
        let seconds = [1, 2, 4, 5, u32::MAX].map(|refusals| after_refusals(refusals).as_secs());
        assert_eq!(seconds, [5, 10, 40, 60, 60]);
    }
}
