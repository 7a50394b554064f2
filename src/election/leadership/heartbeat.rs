//! A job's signs of life in one term.
//!
//! With the `heartbeat` option, a term ends if its job is *watched* and gives no sign of life for `max_silence`. Leader
//! work, a spawned job and `on_promote` are watched from their start, but a task runner's chores are not. A job on the
//! user's own thread is watched once it has called `alive()`, in this term or an earlier one.
//!
//! Once the spawned jobs have returned, the term is *idle*. Silence still ends it, but is no hang.
//!
//! `alive()` and `sleep()` count from every thread. A thread that paces the job and a bystander make the same calls, so we
//! cannot tell them apart. What we know of the threads therefore decides only what is logged.

use std::cell::Cell;
use std::thread::{self, ThreadId};
use std::time::Duration;

use crate::base::Instant;

/// How much silence calls for the checkpoint can excuse: one call with its repeats while Redis is unreachable.
pub(super) const LONGEST_CALL: Duration = Duration::from_secs(7);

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
    has_spawned: bool,
    is_in_on_promote: bool,
    /// Whether the last job has returned, and nothing has called `alive()` since. Silence is then no sign of a hang.
    is_done: bool,
    /// Whether the job waits for its `on_promote` or its next run, which suspends the watch.
    awaits_start: bool,
    /// Whether `every` is waiting for its next run.
    is_between_runs: bool,
    /// The latest sign of life. It is in the future while a thread that calls `alive()` sleeps.
    last_sign: Sign,
    /// When the sleep of the threads that have never called `alive()` ends.
    others_sleep_until: Option<Sign>,
    threads: JobThreads,
    /// How many calls for the checkpoint are waiting for the store, and since when any has.
    calls: Option<(usize, Instant)>,
}

/// A sign of life.
#[derive(Clone, Copy)]
struct Sign {
    at: Instant,
    /// How long finished calls for the checkpoint have waited since.
    time_in_calls: Duration,
}

impl Sign {
    fn new(at: Instant) -> Self {
        Self { at, time_in_calls: Duration::ZERO }
    }

    /// Adds the time of the calls that are still waiting.
    fn with_calls(self, calls: Option<(usize, Instant)>) -> Self {
        let waited = calls.map_or(Duration::ZERO, |(_, since)| since.max(self.at).elapsed());
        Self { time_in_calls: self.time_in_calls + waited, ..self }
    }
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

    /// A heartbeat that ignores silence until `alive()` is called or a job begins.
    pub(super) fn unwatched(now: Instant) -> Self {
        Self {
            is_watched: false,
            jobs: 0,
            has_spawned: false,
            is_in_on_promote: false,
            is_done: false,
            awaits_start: false,
            is_between_runs: false,
            last_sign: Sign::new(now),
            others_sleep_until: None,
            threads: JobThreads::None,
            calls: None,
        }
    }

    /// The last sign of life, if the job is watched. It is in the future while the job sleeps.
    pub(super) fn alive_at(&self) -> Option<Instant> {
        let job_runs = self.is_watched && !self.is_done && !self.awaits_start;
        (job_runs || self.is_in_on_promote).then(|| self.latest_sign())
    }

    /// The last sign of life, if the term is idle.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        (self.has_spawned && self.is_done && !self.is_in_on_promote).then(|| self.latest_sign())
    }

    /// The last sign of life, or the end of any sleep.
    pub(super) fn latest_sign(&self) -> Instant {
        let last_sign = self.silent_since(self.last_sign);
        self.others_sleep_until.map_or(last_sign, |end| self.silent_since(end).max(last_sign))
    }

    /// The time of a sign, moved on by the time that calls have waited since. That is excused only up to the length of
    /// one call, so that a job which repeats a failing call still counts as hung.
    fn silent_since(&self, sign: Sign) -> Instant {
        sign.at + sign.with_calls(self.calls).time_in_calls.min(LONGEST_CALL)
    }

    fn note_sign(&mut self, at: Instant) {
        // `max` keeps the end of a sleep that is still going on.
        self.last_sign = Sign::new(self.last_sign.at.max(at));
    }

    pub(super) fn call_began(&mut self) {
        self.calls.get_or_insert((0, Instant::now())).0 += 1;
    }

    pub(super) fn call_ended(&mut self) {
        self.last_sign = self.last_sign.with_calls(self.calls);
        self.others_sleep_until = self.others_sleep_until.map(|end| end.with_calls(self.calls));
        self.calls = self.calls.filter(|(count, _)| *count > 1).map(|(count, _)| (count - 1, Instant::now()));
    }

    /// Whether nothing but `on_promote` has ever been watched.
    pub(super) fn is_unused(&self) -> bool {
        !self.is_watched && !self.is_in_on_promote
    }

    /// Whether only another thread's `sleep()` keeps a silent job from counting as hung. That deserves a warning, since a
    /// thread that is not part of the job would hide a real hang.
    pub(super) fn is_covered_by_sleep(&self, max_silence: Duration) -> bool {
        // `elapsed()` is zero for a time in the future, so a sleep that is still going on is recent, too.
        let is_recent = |at: Instant| at.elapsed() < max_silence;
        let is_watched = self.alive_at().is_some();
        let is_silent = !is_recent(self.silent_since(self.last_sign));

        // If only one thread is known, the sleeper is the job itself, even if it has never called `alive()`.
        let has_several_threads = self.threads == JobThreads::Several;
        let another_thread_sleeps =
            has_several_threads && self.others_sleep_until.is_some_and(|end| is_recent(end.at));
        is_watched && is_silent && another_thread_sleeps
    }

    /// Whether another job is active while `every` waits: one that was spawned, or one that has called `alive()`. That
    /// deserves a warning, since a hang goes unnoticed between runs.
    pub(super) fn has_job_between_runs(&self) -> bool {
        // `every` itself counts as one job. It sets `awaits_start` after each run, and `alive()` clears that.
        let has_spawned_job = self.jobs > 1;
        let was_alive_called = !self.awaits_start;
        self.is_between_runs && (has_spawned_job || was_alive_called)
    }

    /// Notes whether `every` is waiting for its next run. That only decides [`HeartbeatWarning::OnlyRunsWatched`].
    pub(crate) fn set_between_runs(&mut self, is_between_runs: bool) {
        self.is_between_runs = is_between_runs;
    }

    /// Notes a call of `alive()`: the job has started, is making progress, and is watched from now on. Returns whether
    /// this call has begun the watch for a hang, or resumed it after all jobs had returned.
    pub(super) fn alive(&mut self) -> bool {
        let begins_watch = !self.is_watched || self.is_done;
        self.is_watched = true;
        self.is_done = false;
        self.note_sign_from_job();
        // This thread-local marks the calling thread as part of the job, so its sleep counts as the job's own.
        HAS_CALLED_ALIVE.set(true);
        begins_watch
    }

    /// A sign of life that, unlike `alive()`, does not start the watch.
    pub(crate) fn progress(&mut self) {
        self.note_sign(Instant::now());
    }

    /// Counts a sleep of the calling thread as a sign of life until `end`.
    ///
    /// A thread that has never called `alive()` may not belong to the job. Its sleep counts all the same, but is stored
    /// apart, so that we can warn if nothing else keeps the job alive.
    pub(super) fn note_sleep(&mut self, end: Instant) {
        self.count_calling_thread();
        if HAS_CALLED_ALIVE.get() {
            self.note_sign(end);
        } else {
            self.others_sleep_until =
                Some(Sign::new(self.others_sleep_until.map_or(end, |last| last.at.max(end))));
        }
    }

    /// Notes that the leader work begins on the calling thread. It is watched even if it never calls `alive()`.
    pub(crate) fn work_began(&mut self) {
        self.job_began();
        self.note_sign_from_job();
    }

    /// Ends every sleep, as the end of the term does. The heartbeat goes on watching the clean-up.
    pub(super) fn term_ended(&mut self) {
        let now = Instant::now();
        self.last_sign.at = self.last_sign.at.min(now);
        self.others_sleep_until = self.others_sleep_until.map(|end| Sign { at: end.at.min(now), ..end });
    }

    /// Notes that the leader work has returned. For any jobs that it has spawned, that is a sign of life.
    pub(crate) fn work_returned(&mut self) {
        self.job_returned();
        self.note_sign_from_job();
    }

    /// Notes a sign of life which also shows that the job has started, and that the calling thread is part of it.
    fn note_sign_from_job(&mut self) {
        self.awaits_start = false;
        self.progress();
        self.count_calling_thread();
    }

    pub(super) fn job_spawned(&mut self) {
        self.job_began();
        self.has_spawned = true;
    }

    /// Counts a job, which is watched from now on. If no other is, silence counts from now.
    fn job_began(&mut self) {
        if !self.is_watched || self.is_done {
            self.progress();
        }
        self.jobs += 1;
        self.is_watched = true;
        self.is_done = false;
    }

    /// Counts one job fewer. After the last one nothing can hang, and the term is idle from now.
    pub(super) fn job_returned(&mut self) {
        self.jobs -= 1;
        self.is_done = self.jobs == 0;
        if self.is_done {
            self.progress();
        }
    }

    /// Forgets the leader work's thread, which only starts and stops a service. If that thread counted, a service whose
    /// one thread sleeps would get the warning that *another* thread's sleep covers its silence.
    pub(crate) fn forget_work_thread(&mut self) {
        self.threads = JobThreads::None;
    }

    /// Notes that the job waits for its `on_promote`, or for its next run. It is not watched until then.
    pub(crate) fn await_start(&mut self) {
        self.awaits_start = true;
    }

    /// Notes that `on_promote` is being called, or has returned. Silence counts from now.
    pub(crate) fn set_in_on_promote(&mut self, is_in_on_promote: bool) {
        self.is_in_on_promote = is_in_on_promote;
        self.awaits_start = false;
        self.progress();
    }

    /// Counts the calling thread as one of the job's. A job with only one thread gets no warning about its sleep.
    fn count_calling_thread(&mut self) {
        let caller = JobThreads::One(thread::current().id());
        let is_alone = self.threads == JobThreads::None || self.threads == caller;
        self.threads = if is_alone { caller } else { JobThreads::Several };
    }
}

/// A use of the heartbeat that is probably not what the user meant. Each may be the only sign that nobody does
/// the job, and an instance logs it once.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HeartbeatWarning {
    /// No job has ever called `alive()`.
    NeverCalled,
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
        assert!(heartbeat.alive_at() >= Some(spawned_at));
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
    fn on_promote_is_watched_only_while_it_runs() {
        let mut heartbeat = Heartbeat::unwatched(LONG_AGO);
        heartbeat.await_start();
        let called_at = Instant::now();
        heartbeat.set_in_on_promote(true);
        assert!(heartbeat.alive_at() >= Some(called_at));

        heartbeat.set_in_on_promote(false);
        assert_eq!(heartbeat.alive_at(), None);
    }

    #[test]
    fn calls_excuse_no_more_silence_than_one_call_takes() {
        let mut heartbeat = Heartbeat::watched(LONG_AGO);
        heartbeat.last_sign.time_in_calls = MINUTE;
        heartbeat.call_began();
        assert_eq!(heartbeat.alive_at(), Some(LONG_AGO + LONGEST_CALL));
        heartbeat.call_ended();
        assert_eq!(heartbeat.alive_at(), Some(LONG_AGO + LONGEST_CALL));

        heartbeat.progress();
        assert!(heartbeat.alive_at().expect("it is watched") <= Instant::now());
    }

    #[test]
    fn a_call_is_excused_for_a_job_that_only_sleeps() {
        let mut heartbeat = Heartbeat::watched(LONG_AGO);
        let woke_at = LONG_AGO + LONGEST_CALL;
        heartbeat.note_sleep(woke_at);
        heartbeat.calls = Some((1, woke_at));
        let waited = woke_at.elapsed().min(LONGEST_CALL);
        assert!(heartbeat.alive_at() >= Some(woke_at + waited));
        heartbeat.call_ended();
        assert!(heartbeat.alive_at() >= Some(woke_at + waited));
    }

    #[test]
    fn a_sleep_hides_no_hang_after_its_term() {
        let mut heartbeat = Heartbeat::watched(LONG_AGO);
        heartbeat.note_sleep(Instant::now() + MINUTE);
        heartbeat.term_ended();
        assert!(heartbeat.alive_at().expect("it is watched") <= Instant::now());
    }
}
