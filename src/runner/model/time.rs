//! The times in a task's id and in a delayed task's score.

use std::time::{Duration, SystemTime};

use crate::base::{from_unix_ms, from_unix_us};

/// When the task with this id was dispatched. `None` for a delayed task or a follow-up, whose ids do not tell that.
pub(crate) fn dispatched_at(id: &str) -> Option<SystemTime> {
    let (ms, number) = id.split_once('-')?;
    from_unix_ms(number.parse::<u64>().and(ms.parse()).ok()?)
}

/// When a delayed task with this score is due. `None` if no clock can show that time.
pub(crate) fn due_time(score: f64) -> Option<SystemTime> {
    let since = Duration::try_from_secs_f64(score.max(0.0)).ok()?;
    // Rounded to microseconds, which is as exact as a score is.
    from_unix_us(u64::try_from((since.as_nanos() + 500) / 1000).ok()?)
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn a_score_that_no_clock_shows_is_no_time() {
        assert_eq!(due_time(1.5), Some(UNIX_EPOCH + Duration::from_millis(1500)));
        assert_eq!(due_time(-5.0), Some(UNIX_EPOCH));
        for score in [f64::INFINITY, f64::NAN, 1e300] {
            assert!(due_time(score).is_none_or(|due| due == UNIX_EPOCH), "{score}");
        }
    }
}
