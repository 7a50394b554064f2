//! For how long the processes that a crontab's shell leaves behind may run: until the job is needed again.

use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, SystemTime};

use crate::base::{Instant, between, locked};
use crate::schedule::Schedule;

/// The default of `--linger`. A crontab gives this time to an idle daemon, and to any process of a shell that has failed or has
/// run past the next due time.
pub(super) const SHORT_LINGER: Duration = Duration::from_secs(3);
/// Takes its place while a daemon may be working. A mail program starts one to deliver the mail, and exits at once.
const DAEMON_LINGER: Duration = Duration::from_secs(30);

/// The time that a working daemon gets by default. It must not hold up a frequent job.
pub(crate) fn daemon_linger(schedule: Option<&Schedule>) -> Duration {
    let interval = schedule.and_then(|schedule| {
        let due = schedule.next_after(SystemTime::now())?;
        schedule.next_after(due)?.duration_since(due).ok()
    });
    interval.map_or(DAEMON_LINGER, |interval| (interval / 3).clamp(SHORT_LINGER, DAEMON_LINGER))
}

/// Shared by the threads of one run.
#[derive(Default)]
pub(crate) struct Background {
    /// Set only if the shell has exited by itself, and left processes behind.
    pub(crate) exit: OnceLock<ShellExit>,
    /// Set if the command before the line's final `&` has failed.
    pub(crate) detached_failure: OnceLock<ShellExit>,
    /// Whether `--notify` was run for that before the run had ended.
    has_notified: AtomicBool,
    /// The job's last success before this run's was recorded, if it was.
    pub(crate) earlier_success: OnceLock<Option<SystemTime>>,
    next_run: Mutex<Option<NextRun>>,
}

#[derive(Clone, Copy)]
pub(crate) struct ShellExit {
    pub(crate) status: ExitStatus,
    pub(crate) at: Instant,
}

/// When the processes get SIGTERM, and how long they then have until SIGKILL.
pub(crate) struct BackgroundLimit {
    pub(crate) stop_at: Instant,
    pub(crate) grace: Duration,
}

#[derive(Clone, Copy)]
struct NextRun {
    due: Instant,
    /// The most that the linger and the grace period may each delay it: a third of the time until the run after it.
    slack: Duration,
}

impl Background {
    /// Makes the processes end at the first due time after `done_until`.
    pub(crate) fn make_way_for(&self, schedule: &Schedule, done_until: SystemTime, server_now: SystemTime) {
        *locked(&self.next_run) = schedule.next_after(done_until).map(|due| {
            let interval = schedule.next_after(due).and_then(|next| next.duration_since(due).ok());
            NextRun {
                due: Instant::now() + between(server_now, due),
                slack: interval.unwrap_or(Duration::MAX) / 3,
            }
        });
    }

    /// Makes the processes end now, because an operator has asked for a run.
    pub(crate) fn make_way_now(&self) {
        if let Some(next) = &mut *locked(&self.next_run) {
            next.due = Instant::ORIGIN;
        }
    }

    /// The failure of the command before the final `&`, once, if other processes have kept its run going for this long.
    pub(crate) fn take_failure_after(&self, delay: Duration) -> Option<ExitStatus> {
        let failure = self.detached_failure.get().filter(|failure| Instant::now() >= failure.at + delay)?;
        (!self.has_notified.swap(true, Ordering::Relaxed)).then_some(failure.status)
    }

    pub(crate) fn has_notified(&self) -> bool {
        self.has_notified.load(Ordering::Relaxed)
    }

    /// `None` while the shell runs. A job is moving if its term has ended, and its lease only waits for these processes.
    ///
    /// They get at least `min_linger` after the shell's exit, unless the job is frequent.
    pub(crate) fn limit(
        &self,
        min_linger: Duration,
        grace: Duration,
        is_job_moving: bool,
    ) -> Option<BackgroundLimit> {
        let exit = self.exit.get()?;
        let next = locked(&self.next_run).unwrap_or(NextRun { due: Instant::NEVER, slack: Duration::MAX });
        let linger = SHORT_LINGER.min(next.slack);
        let grace = grace.min(next.slack);

        let needed_at = if !exit.status.success() {
            // The retry and the notification are waiting.
            exit.at
        } else if is_job_moving {
            // Release before the due time, or the next leader counts it as missed.
            next.due.saturating_sub(grace + linger)
        } else {
            next.due
        };
        Some(BackgroundLimit { stop_at: needed_at.max(exit.at + min_linger.min(next.slack)), grace })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_linger_and_the_grace_period_each_take_at_most_a_third_of_the_interval() {
        let background = Background::default();
        background.make_way_for(
            &Schedule::every(Duration::from_secs(3)),
            SystemTime::now(),
            SystemTime::now(),
        );
        // The shell ends after the next due time, so only the linger delays the stop.
        let at = Instant::now() + Duration::from_secs(10);
        background.exit.get_or_init(|| ShellExit { status: ExitStatus::default(), at });

        let limit =
            background.limit(DAEMON_LINGER, Duration::from_secs(3600), false).expect("the shell has exited");
        assert_eq!((limit.stop_at, limit.grace), (at + Duration::from_secs(1), Duration::from_secs(1)));
    }

    #[test]
    fn a_daemon_gets_a_third_of_a_frequent_jobs_interval_but_at_least_the_short_linger() {
        let seconds =
            |interval| daemon_linger(Some(&Schedule::every(Duration::from_secs(interval)))).as_secs();
        assert_eq!([3, 60, 3600].map(seconds), [3, 20, 30]);
        assert_eq!(daemon_linger(None), DAEMON_LINGER);
    }
}
