//! A job's signs of life in one term.
//!
//! With the `heartbeat` option, a term ends if its job is *watched* and gives no sign of life for `max_silence`. Leader
//! work is always watched, except for a task runner's chores. Any other job is watched once it has called `alive()`, in
//! this term or an earlier one.
//!
//! `alive()` and `sleep()` count from every thread. A thread that paces the job and a bystander make the same calls, so we
//! cannot tell them apart. What we know of the threads therefore decides only what is logged.

use std::cell::Cell;
use std::sync::Mutex;
use std::thread::{self, ThreadId};
use std::time::Duration;

use crate::base::log::WarnOnce;
use crate::base::{Instant, locked};

thread_local! {
    /// Whether this thread has ever called `alive()`, and so is known to belong to a job. [`Heartbeat::note_sleep`]
    /// reads it to keep the sleep of other threads apart, for [`HeartbeatWarning::CoveredBySleep`].
    static HAS_CALLED_ALIVE: Cell<bool> = const { Cell::new(false) };
}

/// Tracks since when the jobs of one term have been silent, and whether that silence counts as a hang.
pub(crate) struct Heartbeat {
    is_watched: bool,
    /// How many jobs are running: the leader work, and those of `Leadership::spawn`.
    jobs: usize,
    /// Since when `jobs` has been above zero.
    jobs_since: Instant,
    /// Whether the last job has returned, and nothing has called `alive()` since. Silence is then no sign of a hang.
    is_done: bool,
    /// Set while the job has yet to start: silence counts only from this time. `Instant::NEVER` suspends the watch.
    starts_by: Option<Instant>,
    /// Whether `every` is waiting for its next run.
    is_between_runs: bool,
    /// The latest sign of life. It is in the future while a thread that calls `alive()` sleeps.
    last_sign: Instant,
    /// When the sleep of the threads that have never called `alive()` ends.
    others_sleep_until: Option<Instant>,
    threads: JobThreads,
    /// For how long the job had been silent when its first call of `alive()` began the watch.
    unwatched_silence: Duration,
}

/// The threads that have run the leader work, or have called `alive()` or `sleep()`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JobThreads {
    None,
    One(ThreadId),
    Several,
}

impl Heartbeat {
    /// A heartbeat that counts silence from `now`.
    pub(super) fn watched(now: Instant) -> Self {
        Self { is_watched: true, ..Self::unwatched(now) }
    }

    /// A heartbeat that ignores silence until `alive()` is called or leader work begins.
    pub(super) fn unwatched(now: Instant) -> Self {
        Self {
            is_watched: false,
            jobs: 0,
            jobs_since: now,
            is_done: false,
            starts_by: None,
            is_between_runs: false,
            last_sign: now,
            others_sleep_until: None,
            threads: JobThreads::None,
            unwatched_silence: Duration::ZERO,
        }
    }

    /// The last sign of life, if the job is watched. It is in the future while the job sleeps or has yet to start.
    pub(super) fn alive_at(&self) -> Option<Instant> {
        (self.is_watched && !self.is_done).then(|| self.latest_sign())
    }

    /// Whether only another thread's `sleep()` keeps a silent job from counting as hung. That deserves a warning, since a
    /// thread that is not part of the job would hide a real hang.
    pub(super) fn is_covered_by_sleep(&self, max_silence: Duration) -> bool {
        // `elapsed()` is zero for a time in the future, so a sleep or a start that is still going on is recent, too.
        let is_recent = |at: Instant| at.elapsed() < max_silence;
        let is_watched = self.alive_at().is_some();
        let is_starting = self.starts_by.is_some_and(is_recent);
        let is_silent = !is_starting && !is_recent(self.last_sign);

        // If only one thread is known, the sleeper is the job itself, even if it has never called `alive()`.
        let has_several_threads = self.threads == JobThreads::Several;
        let another_thread_sleeps = has_several_threads && self.others_sleep_until.is_some_and(is_recent);
        is_watched && is_silent && another_thread_sleeps
    }

    /// Whether another job is active while `every` waits: one that was spawned, or one that has called `alive()`. That
    /// deserves a warning, since a hang goes unnoticed between runs.
    pub(super) fn has_job_between_runs(&self) -> bool {
        // `every` itself counts as one job. It sets `starts_by` after each run, and `alive()` clears that.
        let has_spawned_job = self.jobs > 1;
        let was_alive_called = self.starts_by.is_none();
        self.is_between_runs && (has_spawned_job || was_alive_called)
    }

    /// Notes whether `every` is waiting for its next run. That only decides [`HeartbeatWarning::OnlyRunsWatched`].
    pub(crate) fn set_between_runs(&mut self, is_between_runs: bool) {
        self.is_between_runs = is_between_runs;
    }

    /// For how long spawned jobs have been silent without being watched. Zero if there are none.
    pub(super) fn silence_of_unwatched_jobs(&self) -> Duration {
        if self.is_watched || self.jobs == 0 {
            return Duration::ZERO;
        }
        self.latest_sign().max(self.jobs_since).elapsed()
    }

    pub(super) fn unwatched_silence(&self) -> Duration {
        self.unwatched_silence
    }

    /// Notes a call of `alive()`: the job has started, is making progress, and is watched from now on. Returns whether
    /// this call has begun the watch for a hang, or resumed it after all jobs had returned.
    pub(super) fn alive(&mut self) -> bool {
        let begins_watch = !self.is_watched || self.is_done;
        if !self.is_watched {
            // Kept for a warning: later terms are watched from their start, so a start this slow may fail them.
            self.unwatched_silence = self.latest_sign().elapsed();
        }

        self.is_watched = true;
        self.is_done = false;
        self.note_sign_from_job();
        // This thread-local marks the calling thread as part of the job, so its sleep counts as the job's own.
        HAS_CALLED_ALIVE.set(true);
        begins_watch
    }

    /// A sign of life that, unlike `alive()`, does not start the watch.
    pub(crate) fn progress(&mut self) {
        // `max` keeps the end of a sleep that is still going on.
        self.last_sign = self.last_sign.max(Instant::now());
    }

    /// Counts a sleep of the calling thread as a sign of life until `end`.
    ///
    /// A thread that has never called `alive()` may not belong to the job. Its sleep counts all the same, but is stored
    /// apart, so that we can warn if nothing else keeps the job alive.
    pub(super) fn note_sleep(&mut self, end: Instant) {
        self.count_calling_thread();
        if HAS_CALLED_ALIVE.get() {
            self.last_sign = self.last_sign.max(end);
        } else {
            self.others_sleep_until = self.others_sleep_until.max(Some(end));
        }
    }

    /// Notes that the leader work begins on the calling thread. It is watched even if it never calls `alive()`.
    pub(super) fn work_began(&mut self) {
        self.is_watched = true;
        self.job_began();
        self.note_sign_from_job();
    }

    /// Notes that a task runner's chores begin. Spawned jobs are watched from now on, as beside any leader work. The chores
    /// are not: their signs of life would hide the hang of such a job.
    pub(super) fn chores_began(&mut self) {
        if !self.is_watched {
            self.is_watched = true;
            self.is_done = self.jobs == 0;
            self.progress();
        }
    }

    /// Notes that the leader work has returned. For any jobs that it has spawned, that is a sign of life.
    pub(super) fn work_returned(&mut self) {
        self.job_returned();
        self.note_sign_from_job();
    }

    /// Notes a sign of life which also shows that the job has started, and that the calling thread is part of it.
    fn note_sign_from_job(&mut self) {
        self.starts_by = None;
        self.progress();
        self.count_calling_thread();
    }

    /// Counts a job. If all earlier ones had returned, silence counts from now.
    pub(super) fn job_began(&mut self) {
        if self.jobs == 0 {
            self.jobs_since = Instant::now();
        }
        self.jobs += 1;
        if self.is_done {
            self.is_done = false;
            self.progress();
        }
    }

    /// Counts one job fewer. After the last one, nothing is left to give signs of life, so the watch is suspended.
    pub(super) fn job_returned(&mut self) {
        // Leader work that never began is reported as returned, too.
        self.jobs = self.jobs.saturating_sub(1);
        self.is_done = self.jobs == 0;
    }

    /// Forgets the leader work's thread, which only starts and stops a service. If that thread counted, a service whose
    /// one thread sleeps would get the warning that *another* thread's sleep covers its silence.
    pub(crate) fn forget_work_thread(&mut self) {
        self.threads = JobThreads::None;
    }

    /// Notes that the job waits for its `on_promote`, or for its next run. It is not watched until then.
    pub(crate) fn await_start(&mut self) {
        self.starts_by = Some(Instant::NEVER);
    }

    /// Notes that `on_promote` is being called. If the watch was suspended for that call, silence counts after `limit`,
    /// so that a callback that hangs is noticed, too.
    pub(crate) fn begin_start(&mut self, limit: Duration) {
        if self.starts_by.is_some() {
            self.starts_by = Some(Instant::now() + limit);
        }
    }

    /// Notes that `on_promote` has returned, so silence counts from now.
    pub(super) fn end_start(&mut self) {
        self.starts_by = None;
        self.progress();
    }

    /// When silence begins to count: after the last sign of life, any sleep, and the time allowed for the start.
    fn latest_sign(&self) -> Instant {
        [self.others_sleep_until, self.starts_by].into_iter().flatten().fold(self.last_sign, Instant::max)
    }

    /// Counts the calling thread as one of the job's. A job with only one thread gets no warning about its sleep.
    fn count_calling_thread(&mut self) {
        let caller = JobThreads::One(thread::current().id());
        let is_alone = self.threads == JobThreads::None || self.threads == caller;
        self.threads = if is_alone { caller } else { JobThreads::Several };
    }
}

/// A use of the heartbeat that is probably not what the user meant. An instance logs each kind once, except `UnwatchedJob`.
#[derive(Clone, Copy)]
pub(crate) enum HeartbeatWarning {
    /// No job has ever called `alive()`.
    NeverCalled,
    /// A spawned job that has never called `alive()` has been silent for this long. It may hang, or have long steps.
    UnwatchedJob(Duration),
    /// The first call of `alive()` came after this long. Later terms are watched from their start.
    SlowStart(Duration),
    /// See [`Heartbeat::is_covered_by_sleep`].
    CoveredBySleep,
    /// See [`Heartbeat::has_job_between_runs`].
    OnlyRunsWatched,
}

impl HeartbeatWarning {
    pub(crate) fn message(self, max_silence: Duration) -> String {
        match self {
            Self::NeverCalled => format!(
                "heartbeat does nothing yet, because no job has called alive(); call it at least every {max_silence:?}, \
                 so that a job that hangs is taken over"
            ),
            Self::UnwatchedJob(silence) => format!(
                "spawned jobs have given no sign of life for {silence:.1?}; if one hangs, no other instance takes over, because \
                 heartbeat watches it only once it has called alive(); call that as the job starts, and at least every {max_silence:?}"
            ),
            Self::SlowStart(silence) => format!(
                "the job took {silence:.1?} to first call alive(), so this instance's later terms will fail: they are \
                 watched from their start, with a heartbeat of {max_silence:?}; call alive() during the start, or raise heartbeat"
            ),
            Self::CoveredBySleep => format!(
                "the job has not called alive() for {max_silence:?}, and keeps its term only because another thread is in sleep(); \
                 that is fine if this thread paces the job; otherwise it can hide a hang, and should wait with lost().recv_timeout()"
            ),
            Self::OnlyRunsWatched => {
                "heartbeat watches only the runs of every(), so a hang of the job that runs beside them goes unnoticed; \
                 to watch that job, give it an elector and a group of its own"
                    .to_owned()
            }
        }
    }
}

/// The warnings that an instance has logged, over all its terms and shards.
pub(crate) struct HeartbeatLog {
    kinds: WarnOnce,
    /// When [`HeartbeatWarning::UnwatchedJob`] may be repeated.
    repeat_at: Mutex<Option<Instant>>,
}

impl HeartbeatLog {
    const SHORTEST_PAUSE: Duration = Duration::from_secs(1);
    const LONGEST_PAUSE: Duration = Duration::from_secs(60);

    pub(super) fn new() -> Self {
        Self { kinds: WarnOnce::new(), repeat_at: Mutex::new(None) }
    }

    /// Returns whether to log this warning now, and then counts it as logged.
    pub(super) fn claim(&self, warning: HeartbeatWarning) -> bool {
        let kind = match warning {
            HeartbeatWarning::UnwatchedJob(silence) => return self.claim_repeat(silence),
            HeartbeatWarning::NeverCalled => "never called",
            HeartbeatWarning::SlowStart(_) => "slow start",
            HeartbeatWarning::CoveredBySleep => "covered by sleep",
            HeartbeatWarning::OnlyRunsWatched => "only runs watched",
        };
        self.kinds.is_first(kind)
    }

    /// The next warning is due when the silence has doubled.
    fn claim_repeat(&self, silence: Duration) -> bool {
        let now = Instant::now();
        let mut repeat_at = locked(&self.repeat_at);
        let is_due = repeat_at.is_none_or(|at| at <= now);
        if is_due {
            *repeat_at = Some(now + silence.clamp(Self::SHORTEST_PAUSE, Self::LONGEST_PAUSE));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG_AGO: Instant = Instant::from_millis(0);
    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn a_job_that_is_spawned_late_is_silent_only_from_its_start() {
        let mut heartbeat = Heartbeat::unwatched(LONG_AGO);
        let spawned_at = Instant::now();
        heartbeat.job_began();
        assert!(heartbeat.silence_of_unwatched_jobs() <= spawned_at.elapsed());
    }

    #[test]
    fn the_watch_ends_with_the_last_job_and_begins_again_with_the_next() {
        let mut heartbeat = Heartbeat::watched(LONG_AGO);
        heartbeat.job_began();
        heartbeat.job_returned();
        assert_eq!(heartbeat.alive_at(), None);

        let spawned_at = Instant::now();
        heartbeat.job_began();
        assert!(heartbeat.alive_at() >= Some(spawned_at));
    }

    #[test]
    fn an_on_promote_that_hangs_is_watched_after_its_limit() {
        let mut heartbeat = Heartbeat::watched(LONG_AGO);
        heartbeat.await_start();
        let called_at = Instant::now();
        heartbeat.begin_start(MINUTE);
        let silent_from = heartbeat.alive_at().expect("it is watched");
        assert!((called_at + MINUTE..=Instant::now() + MINUTE).contains(&silent_from));
    }

    #[test]
    fn the_warning_about_an_unwatched_job_is_not_repeated_at_once() {
        let log = HeartbeatLog::new();
        assert_eq!([(); 2].map(|()| log.claim(HeartbeatWarning::UnwatchedJob(MINUTE))), [true, false]);
    }
}
