//! Leader work: the user's code that runs only while its instance leads.

pub(super) mod clean_up;
pub(super) mod service;
pub(super) mod threads;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};

use self::threads::WorkThreads;
use super::commands::{Command, Commands};
use super::thread::{ElectorId, ThreadRole};
use crate::base::{Instant, message_of};
use crate::election::leadership::Leadership;
use crate::election::model::{Error, WorkResult};

/// When to report that leader work waits for `on_promote`.
const LONG_CALLBACK: Duration = Duration::from_secs(5);

/// What is given to `lead`. It gets the shard's name.
pub(crate) type WorkFunction = Arc<dyn Fn(&str, Leadership) -> WorkResult + Send + Sync>;

/// Runs the leader work of one election.
pub(crate) struct LeaderWork {
    owner: ElectorId,
    commands: Commands,
    work: Option<WorkFunction>,
    has_on_promote: bool,
    /// Whether any work can run or have run. If not, nobody waits for it.
    is_used: AtomicBool,
    /// Whether a panic or an overrun has ended the last call of `run()`, so that nobody would do the work.
    is_abandoned: AtomicBool,
    pub(super) threads: WorkThreads,
}

impl LeaderWork {
    pub(crate) fn new(
        owner: ElectorId,
        commands: Commands,
        work: Option<WorkFunction>,
        has_on_promote: bool,
        threads: WorkThreads,
    ) -> Self {
        let (is_used, is_abandoned) = (AtomicBool::new(work.is_some()), AtomicBool::new(false));
        Self { owner, commands, work, has_on_promote, is_used, is_abandoned, threads }
    }

    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    /// Notes that the caller is going to call [`run_here`](Self::run_here) in each term.
    pub(crate) fn set_used(&self) {
        self.is_used.store(true, Ordering::Release);
        self.is_abandoned.store(false, Ordering::Release);
    }

    /// Notes that `run()` has returned while the election goes on. Its terms fail until it is called again.
    pub(crate) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Release);
    }

    /// Starts the builder's work for a term, on a new thread. Returns false if the builder was given none.
    pub(super) fn start(&self, shard: &Arc<str>, leadership: Leadership) -> Result<bool, Error> {
        let Some(work) = self.work.clone() else {
            return if self.is_abandoned.load(Ordering::Acquire) {
                Err(Error::run_abandoned())
            } else {
                Ok(false)
            };
        };
        let (shard, commands, has_on_promote) =
            (Arc::clone(shard), self.commands.clone(), self.has_on_promote);
        self.threads.spawn("tr-lead", move || {
            // Created on this thread: if the thread cannot be spawned, the driver drops this closure, and the driver must
            // not wait for room in its own inbox.
            let mut guard = WorkGuard::new(commands.clone(), leadership.clone());
            if has_on_promote && !wait_for_on_promote(&commands, &leadership) {
                return;
            }
            leadership.set_working(true);
            guard.failure = leadership.failure_of(|leadership| work(&shard, leadership));
        })?;
        Ok(true)
    }

    /// Runs `work` for a term on the calling thread, unless the driver refuses it.
    pub(crate) fn run_here(
        &self,
        leadership: Leadership,
        work: impl FnOnce(Leadership) -> WorkResult,
    ) -> Result<(), Error> {
        let token = leadership.token();
        let (reply, permission) = bounded(1);
        self.commands.send(Command::StartWork { token, reply });
        // Without an answer the driver has ended. The caller finds out how when it next waits for leadership.
        let Ok(permission) = permission.recv() else { return Ok(()) };
        permission?;
        let mut guard = WorkGuard::new(self.commands.clone(), leadership.clone());
        let is_callback = self.owner.role_of_caller() == Some(ThreadRole::Callback);
        if self.has_on_promote && !is_callback && !wait_for_on_promote(&self.commands, &leadership) {
            return Ok(());
        }
        leadership.set_working(true);
        let work = AssertUnwindSafe(|| guard.leadership.as_failure(work(leadership).err()?));
        match self.owner.run_as(ThreadRole::LeaderWork, || catch_unwind(work)) {
            Ok(failure) => guard.failure = failure,
            Err(panic) => {
                self.abandon();
                guard.failure = Some(Error::panicked("the leader work", &message_of(&*panic)));
                resume_unwind(panic);
            }
        }
        guard.wait();
        Ok(())
    }
}

/// Returns false if the term ends before `on_promote` has returned.
fn wait_for_on_promote(commands: &Commands, leadership: &Leadership) -> bool {
    leadership.wait_until_started(Instant::now() + LONG_CALLBACK).unwrap_or_else(|| {
        commands.send(Command::Report(Error::callback_blocks("the leader work begins", LONG_CALLBACK)));
        leadership.wait_until_started(Instant::NEVER) == Some(true)
    })
}

/// Reports to the driver that leader work has returned or panicked, when it is dropped.
struct WorkGuard {
    commands: Commands,
    leadership: Leadership,
    /// Why the work failed, if it did.
    failure: Option<Error>,
    noted: Option<Sender<()>>,
}

impl WorkGuard {
    fn new(commands: Commands, leadership: Leadership) -> Self {
        Self { commands, leadership, failure: None, noted: None }
    }

    /// Reports it, and waits until the election has noted it, so that the caller's next request finds no work running.
    fn wait(mut self) {
        let (noted, wait) = bounded(0);
        self.noted = Some(noted);
        drop(self);
        wait.recv().expect_err("nothing is sent");
    }
}

impl Drop for WorkGuard {
    fn drop(&mut self) {
        // First, so that the work does not count as silent while the driver is busy.
        self.leadership.set_working(false);
        let (token, failure, noted) = (self.leadership.token(), self.failure.take(), self.noted.take());
        self.commands.send_surely(Command::WorkReturned { token, failure, noted });
    }
}
