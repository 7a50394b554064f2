//! A job's signs of life in one term.
//!
//! `alive()` counts from every thread, and so does a sleep, unless its thread is a bystander. An idle thread looks like
//! one that hangs, so it takes evidence to call a thread a bystander.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::clock::Instant;

thread_local! {
    /// A weak reference to it identifies the thread, and shows whether it still runs.
    static THREAD: Arc<()> = Arc::new(());
}

pub(crate) struct Heartbeat {
    is_watched: bool,
    /// Until `on_promote` has started the job: when silence begins to count anyway.
    starts_by: Option<Instant>,
    last_sign: Instant,
    threads: Vec<JobThread>,
}

/// A thread that runs the leader work, or has called `alive()` or `sleep()`.
#[derive(Default)]
struct JobThread {
    thread: Weak<()>,
    is_leader_work: bool,
    calls_alive: bool,
    /// When its last sleep ends.
    sleeps_until: Option<Instant>,
    /// Whether another thread has called `alive()` during one of its sleeps.
    has_slept_through_work: bool,
}

impl Heartbeat {
    pub(super) fn new(now: Instant, is_watched: bool) -> Self {
        Self { is_watched, starts_by: None, last_sign: now, threads: Vec::new() }
    }

    /// The last sign of life, if the job is watched. It is in the future while the job sleeps or has yet to start.
    pub(super) fn alive_at(&self) -> Option<Instant> {
        let sleeps = self.threads.iter().filter(|it| !self.is_bystander(it)).filter_map(|it| it.sleeps_until);
        sleeps.chain(self.starts_by).chain([self.last_sign]).max().filter(|_| self.is_watched)
    }

    /// Whether a thread never calls `alive()`, and the job evidently runs on another.
    fn is_bystander(&self, sleeper: &JobThread) -> bool {
        let runs_job = |other: &JobThread| {
            let has_worked_meanwhile = other.calls_alive && sleeper.has_slept_through_work;
            match (sleeper.is_leader_work, other.is_leader_work) {
                // Leader work may sleep while its pool is idle. A thread that sleeps itself has a loop of its own.
                (true, _) => has_worked_meanwhile && other.sleeps_until.is_some(),
                (false, true) => other.calls_alive || other.sleeps_until.is_some(),
                (false, false) => has_worked_meanwhile,
            }
        };
        !sleeper.calls_alive && self.threads.iter().any(|other| other.is_running() && runs_job(other))
    }

    /// Notes a call of `alive()`. Returns whether the job was not watched before.
    pub(super) fn alive(&mut self) -> bool {
        self.progress();
        self.starts_by = None;
        self.caller().calls_alive = true;
        for thread in &mut self.threads {
            thread.has_slept_through_work |= thread.sleeps_until > Some(self.last_sign);
        }
        !std::mem::replace(&mut self.is_watched, true)
    }

    /// A sign of life that, unlike `alive()`, does not start the watch.
    pub(crate) fn progress(&mut self) {
        self.last_sign = Instant::now();
    }

    pub(super) fn sleep_until(&mut self, end: Instant) {
        self.caller().sleeps_until = Some(end);
    }

    /// Notes that the leader work begins on the calling thread, or has ended.
    pub(super) fn set_working(&mut self, works: bool) {
        *self = Self::new(Instant::now(), works);
        self.caller().is_leader_work = works;
    }

    /// Notes that the job waits for its `on_promote`.
    pub(crate) fn await_start(&mut self) {
        self.starts_by = Some(Instant::NEVER);
    }

    /// Notes that `on_promote` is called. It has this long to start the job.
    pub(crate) fn begin_start(&mut self, limit: Duration) {
        self.starts_by = self.starts_by.map(|_| Instant::now() + limit);
    }

    /// Notes that `on_promote` has returned, so the calling thread no longer belongs to the job.
    pub(super) fn end_start(&mut self) {
        let thread = current_thread();
        self.threads.retain(|it| !it.thread.ptr_eq(&thread));
        self.starts_by = None;
        self.progress();
    }

    fn caller(&mut self) -> &mut JobThread {
        let thread = current_thread();
        let at = self.threads.iter().position(|it| it.thread.ptr_eq(&thread)).unwrap_or_else(|| {
            self.threads.retain(JobThread::is_running);
            self.threads.push(JobThread { thread, ..JobThread::default() });
            self.threads.len() - 1
        });
        &mut self.threads[at]
    }
}

impl JobThread {
    fn is_running(&self) -> bool {
        self.thread.strong_count() > 0
    }
}

/// A thread that is already running its destructors counts as ended.
fn current_thread() -> Weak<()> {
    THREAD.try_with(Arc::downgrade).unwrap_or_default()
}
