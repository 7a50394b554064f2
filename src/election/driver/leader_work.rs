//! Leader work: the user's code that runs only while its instance leads.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use crossbeam_channel::{Receiver, Sender, bounded};

use super::callbacks::PromotionSignal;
use super::commands::{Command, Commands};
use super::thread::{ElectorId, Thread, ThreadRole};
use crate::election::error::Error;
use crate::election::leadership::Leadership;
use crate::panics::{caught, locked, message_of};

/// What leader work returns. The `?` operator makes one of any error.
///
/// `Ok(())` means that there is nothing more to do in this term, and the instance goes on leading. After an error it steps down
/// and does not contend for one `wait`, so that another instance can try.
///
/// The error of [`Leadership::check`] is not a failure, even if `anyhow` or your own error type wraps it.
pub type WorkResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// What is given to [`Builder::lead`](crate::election::Builder::lead).
pub(crate) type WorkFunction = Arc<dyn Fn(Leadership) -> WorkResult + Send + Sync>;

/// Runs the leader work of an elector. Clones share its threads.
#[derive(Clone)]
pub(crate) struct LeaderWork {
    owner: ElectorId,
    commands: Commands,
    work: Option<WorkFunction>,
    /// If there is a callback for promotions, the work waits for it.
    promotion: Option<PromotionSignal>,
    /// Whether any work can run or have run. If not, nobody waits for it.
    is_used: Arc<AtomicBool>,
    /// Whether a panic has ended the last call of `run()`, so that nobody would do the work.
    is_abandoned: Arc<AtomicBool>,
    /// The threads that run `work`, or have run it and are not joined yet.
    threads: Arc<Mutex<Vec<Thread>>>,
}

impl LeaderWork {
    pub(crate) fn new(
        owner: ElectorId,
        commands: Commands,
        work: Option<WorkFunction>,
        promotion: Option<PromotionSignal>,
    ) -> Self {
        let is_used = Arc::new(AtomicBool::new(work.is_some()));
        Self {
            owner,
            commands,
            work,
            promotion,
            is_used,
            is_abandoned: Arc::default(),
            threads: Arc::default(),
        }
    }

    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    /// Notes that the caller is going to call [`run_here`](Self::run_here) in each term.
    pub(crate) fn set_used(&self) {
        self.is_used.store(true, Ordering::Release);
        self.is_abandoned.store(false, Ordering::Release);
    }

    /// Starts the builder's work for a term, on a new thread. Returns false if the builder was given none.
    pub(super) fn start(&self, leadership: Leadership) -> Result<bool, Error> {
        let Some(work) = self.work.clone() else {
            return if self.is_abandoned.load(Ordering::Acquire) {
                Err(Error::run_abandoned())
            } else {
                Ok(false)
            };
        };
        let (commands, promotion) = (self.commands.clone(), self.promotion.clone());
        let thread = Thread::spawn(self.owner, ThreadRole::LeaderWork, "tr-lead", move || {
            // Created on this thread: if the thread cannot be spawned, the driver drops this closure, and the driver must
            // not wait for room in its own inbox.
            let mut guard = WorkGuard::new(commands.clone(), leadership.clone());
            if promotion.is_some_and(|promotion| !promotion.wait(&leadership, &commands)) {
                return;
            }
            leadership.set_working(true);
            guard.failure = caught(|| guard.leadership.as_failure(work(leadership).err()?))
                .unwrap_or_else(|panic| Some(Error::panicked("the leader work", &panic)));
        })?;
        let mut threads = self.threads();
        // At most one of them is running: no term begins while the work of an earlier one runs.
        threads.retain(|thread| !thread.has_ended());
        threads.push(thread);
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
        if let Some(promotion) = self.promotion.as_ref().filter(|_| !is_callback)
            && !promotion.wait(&leadership, &self.commands)
        {
            return Ok(());
        }
        leadership.set_working(true);
        let work = AssertUnwindSafe(|| guard.leadership.as_failure(work(leadership).err()?));
        match self.owner.run_as(ThreadRole::LeaderWork, || catch_unwind(work)) {
            Ok(failure) => guard.failure = failure,
            Err(panic) => {
                self.is_abandoned.store(true, Ordering::Release);
                guard.failure = Some(Error::panicked("the leader work", &message_of(&*panic)));
                resume_unwind(panic);
            }
        }
        guard.wait();
        Ok(())
    }

    /// For each thread, a channel that disconnects when it has ended.
    pub(crate) fn ended(&self) -> Vec<Receiver<()>> {
        self.threads().iter().map(Thread::ended).collect()
    }

    pub(crate) fn join_ended(&self) {
        let ended: Vec<_> = self.threads().extract_if(.., |thread| thread.has_ended()).collect();
        ended.into_iter().for_each(Thread::join);
    }

    fn threads(&self) -> MutexGuard<'_, Vec<Thread>> {
        locked(&self.threads)
    }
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
