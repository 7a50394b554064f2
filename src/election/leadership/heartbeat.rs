//! A job's signs of life in one term.
//!
//! `alive()` counts from every thread. A sleep counts only on the thread that sets the job's pace, so that a bystander
//! cannot excuse a hang.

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
    /// The end of the longest sleep on any thread. It counts while no thread is known to belong to the job.
    sleeps_until: Instant,
    leader_work: Option<Weak<()>>,
    /// The threads that have called `alive()`, and that of the leader work once it has slept. The most recent is last.
    threads: Vec<JobThread>,
}

struct JobThread {
    thread: Weak<()>,
    /// When its last sleep ends. `None` for a thread that sets no pace, such as a pool's, which may be idle.
    sleeps_until: Option<Instant>,
}

impl Heartbeat {
    pub(super) fn new(now: Instant, is_watched: bool) -> Self {
        Self {
            is_watched,
            starts_by: None,
            last_sign: now,
            sleeps_until: now,
            leader_work: None,
            threads: Vec::new(),
        }
    }

    /// The last sign of life, if the job is watched. It is in the future while the job sleeps or has yet to start.
    pub(super) fn alive_at(&self) -> Option<Instant> {
        let mut running = self.threads.iter().rev().filter(|it| it.is_running()).peekable();
        let sleeps_until = match running.peek() {
            Some(_) => running.find_map(|it| it.sleeps_until),
            None => Some(self.sleeps_until),
        };
        sleeps_until.max(self.starts_by).max(Some(self.last_sign)).filter(|_| self.is_watched)
    }

    /// Notes a call of `alive()`. Returns whether the job was not watched before.
    pub(super) fn alive(&mut self) -> bool {
        self.progress();
        self.starts_by = None;
        let known = self.take_caller();
        self.threads.push(known.unwrap_or_else(|| JobThread { thread: caller(), sleeps_until: None }));
        !std::mem::replace(&mut self.is_watched, true)
    }

    /// A sign of life that, unlike `alive()`, does not start the watch.
    pub(crate) fn progress(&mut self) {
        self.last_sign = Instant::now();
    }

    pub(super) fn sleep_until(&mut self, end: Instant) {
        self.sleeps_until = self.sleeps_until.max(end);
        let known = self.take_caller();
        self.threads.extend(known.map(|it| JobThread { sleeps_until: Some(end), ..it }));
    }

    /// Notes that the leader work begins on the calling thread, or has ended.
    pub(super) fn set_working(&mut self, works: bool) {
        *self = Self { leader_work: works.then(caller), ..Self::new(Instant::now(), works) };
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
        self.take_caller();
        if self.starts_by.take().is_some() {
            self.progress();
        }
    }

    /// Removes the calling thread from the list, and returns its entry if it belongs to the job.
    fn take_caller(&mut self) -> Option<JobThread> {
        let thread = caller();
        if let Some(at) = self.threads.iter().rposition(|it| it.thread.ptr_eq(&thread)) {
            return Some(self.threads.remove(at));
        }
        self.threads.retain(JobThread::is_running);
        let is_leader_work = self.leader_work.as_ref().is_some_and(|it| it.ptr_eq(&thread));
        is_leader_work.then_some(JobThread { thread, sleeps_until: Some(self.last_sign) })
    }
}

impl JobThread {
    fn is_running(&self) -> bool {
        self.thread.strong_count() > 0
    }
}

/// A thread that is already running its destructors counts as ended.
fn caller() -> Weak<()> {
    THREAD.try_with(Arc::downgrade).unwrap_or_default()
}
