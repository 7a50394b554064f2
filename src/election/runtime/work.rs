//! Leader work: the user's code that runs only while its instance leads.
//!
//! This file runs it, on `tr-lead` or on the caller of `Elector::run`. It reaches the driver only through commands. In `work/`:
//!
//! - `service.rs` makes leader work from a start and a stop.
//! - `threads.rs` keeps the threads of leader work and spawned jobs, so that a stop can join them.
//! - `clean_up.rs` finds out whether the user's code has outlasted its lease.

pub(super) mod clean_up;
pub(super) mod service;
pub(super) mod threads;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_channel::{RecvError, Sender, bounded};

use self::threads::WorkThreads;
use super::commands::{Command, Commands};
use super::thread::{ElectorId, ThreadRole};
use crate::base::{Instant, message_of};
use crate::election::leadership::{Leadership, OnPromoteWait};
use crate::election::model::{Error, WorkResult};
use crate::election::rules::held_up::HELD_UP_AFTER;

/// What is given to `lead`. It gets the shard's name.
pub(crate) type WorkFunction = Arc<dyn Fn(&str, Leadership) -> WorkResult + Send + Sync>;

/// The ways to set leader work.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WorkKind {
    /// A task runner's own work. It does not depend on `on_promote`, and needs no heartbeat, since each call has a timeout.
    Chores,
    Lead,
    Service,
    Every,
}

impl WorkKind {
    /// What messages call it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Chores => "the task runner's chores",
            Self::Lead => "lead()",
            Self::Service => "service()",
            Self::Every => "every()",
        }
    }
}

/// Runs the leader work of one election.
pub(crate) struct LeaderWork {
    owner: ElectorId,
    commands: Commands,
    /// The work that the builder was given, if any. `Elector::run` brings its own.
    work: Option<(WorkKind, WorkFunction)>,
    /// Whether there is an `on_promote` callback, which the work waits for.
    has_on_promote: bool,
    /// Whether any work can run or have run. If not, nobody waits for it.
    is_used: AtomicBool,
    /// Whether a panic or an overrun has ended the last call of `run()`, so that nobody would do the work.
    is_abandoned: AtomicBool,
    pub(super) threads: WorkThreads,
}

/// What [`LeaderWork::start`] has done.
pub(super) enum WorkStart {
    Spawned,
    /// The builder was given no work.
    NoWork,
}

impl LeaderWork {
    pub(crate) fn new(
        owner: ElectorId,
        commands: Commands,
        work: Option<(WorkKind, WorkFunction)>,
        has_on_promote: bool,
        threads: WorkThreads,
    ) -> Self {
        let is_used = AtomicBool::new(work.is_some());
        let is_abandoned = AtomicBool::new(false);
        Self { owner, commands, work, has_on_promote, is_used, is_abandoned, threads }
    }

    /// The kind of the work that the builder was given, if any.
    pub(crate) fn kind(&self) -> Option<WorkKind> {
        self.work.as_ref().map(|(kind, _)| *kind)
    }

    /// Whether the builder was given leader work, or `Elector::run` was ever called.
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    /// Notes that `Elector::run` is ready to work in the next term. A stop must from now on allow time for that work, and
    /// an earlier [`abandon`](Self::abandon) no longer applies.
    pub(crate) fn set_used(&self) {
        self.is_used.store(true, Ordering::Release);
        self.is_abandoned.store(false, Ordering::Release);
    }

    /// Notes that `Elector::run` has ended while the election goes on. Each new term fails until `run` is called again.
    /// Otherwise this instance would hold the lease while nobody does the work.
    pub(crate) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Release);
    }

    /// Starts the builder's work for a term, on a new thread.
    ///
    /// Fails if nobody would do the work: the thread cannot be spawned, or the program relies on `Elector::run` and that
    /// has ended.
    pub(super) fn start(&self, shard: &Arc<str>, leadership: Leadership) -> Result<WorkStart, Error> {
        let Some((kind, work)) = self.work.clone() else {
            if self.is_abandoned.load(Ordering::Acquire) {
                return Err(Error::run_abandoned());
            }
            return Ok(WorkStart::NoWork);
        };

        let shard = Arc::clone(shard);
        let commands = self.commands.clone();
        let has_on_promote = self.has_on_promote;
        self.threads.spawn("tr-lead", move || {
            // Dropping `running` sends the driver the outcome. It is created on the new thread, because a failed spawn
            // would otherwise drop it on the driver, which could block on its own message queue.
            let mut running = RunningWork::new(commands.clone(), leadership.clone());
            if has_on_promote
                && let Err(TermEndedFirst) = wait_for_on_promote(&commands, &leadership, Some(kind))
            {
                return;
            }

            if kind == WorkKind::Chores {
                leadership.chores_began();
            } else {
                // From here on, the heartbeat watches the work for hangs.
                leadership.work_began();
            }
            running.failure = leadership.failure_of(|leadership| work(&shard, leadership));
        })?;
        Ok(WorkStart::Spawned)
    }

    /// Runs `work` for one term on the calling thread.
    ///
    /// Fails only if the driver refuses, because the term has ended or other work is running. An error of `work` goes to
    /// the driver, which ends the term.
    ///
    /// Returns `Ok` without calling `work` if the driver has ended, or if the term ends while waiting for `on_promote`.
    pub(crate) fn run_here(
        &self,
        leadership: Leadership,
        work: impl FnOnce(Leadership) -> WorkResult,
    ) -> Result<(), Error> {
        let (reply, permission) = bounded(1);
        self.commands.send(Command::StartWork { token: leadership.token(), reply });
        match permission.recv() {
            Ok(Ok(())) => {}
            Ok(Err(refusal)) => return Err(refusal),
            // The driver has ended. The caller learns why when it next waits for leadership.
            Err(RecvError) => return Ok(()),
        }

        // The driver now holds the release back until `running` is dropped.
        let mut running = RunningWork::new(self.commands.clone(), leadership.clone());
        if self.must_wait_for_on_promote()
            && let Err(TermEndedFirst) = wait_for_on_promote(&self.commands, &leadership, None)
        {
            return Ok(());
        }

        // From here on, the heartbeat watches the work for hangs.
        leadership.work_began();
        self.call_work(work, &mut running);
        running.report_and_wait_for_driver();
        Ok(())
    }

    /// Work begins after `on_promote`, unless the caller is a callback, which could wait for itself.
    fn must_wait_for_on_promote(&self) -> bool {
        self.has_on_promote && self.owner.role_of_caller() != Some(ThreadRole::Callback)
    }

    /// Calls `work`, and stores its error or panic in `running`, which passes it to the driver. A panic then continues to
    /// unwind, out of the user's call of `Elector::run`.
    fn call_work(&self, work: impl FnOnce(Leadership) -> WorkResult, running: &mut RunningWork) {
        let leadership = &running.leadership;
        let call = AssertUnwindSafe(|| match work(leadership.clone()) {
            Ok(()) => None,
            // An error that only says that the term has ended is not a failure.
            Err(error) => leadership.as_failure(error),
        });

        // The role keeps a `stop()` inside the work from waiting for that work.
        match self.owner.run_as(ThreadRole::LeaderWork, || catch_unwind(call)) {
            Ok(failure) => running.failure = failure,
            Err(panic) => {
                // The panic ends `run`, so later terms must fail: nobody would do their work.
                self.abandon();
                running.failure = Some(Error::panicked("the leader work", &message_of(&*panic)));
                resume_unwind(panic);
            }
        }
    }
}

/// The term ended before `on_promote` returned.
struct TermEndedFirst;

/// Waits until `on_promote` has returned, or the term has ended. Tells the driver once if that takes long, and a task
/// runner's chores then stop waiting. `kind` is `None` for the work of `Elector::run`.
fn wait_for_on_promote(
    commands: &Commands,
    leadership: &Leadership,
    kind: Option<WorkKind>,
) -> Result<(), TermEndedFirst> {
    let mut report_at = Instant::now() + HELD_UP_AFTER;
    loop {
        match leadership.wait_for_on_promote(report_at) {
            OnPromoteWait::Returned => return Ok(()),
            OnPromoteWait::TermEnded => return Err(TermEndedFirst),
            OnPromoteWait::TimedOut => {
                commands.send_surely(Command::WorkHeldUp { token: leadership.token() });
                if kind == Some(WorkKind::Chores) {
                    return Ok(());
                }
                report_at = Instant::NEVER;
            }
        }
    }
}

/// Leader work that the driver waits for. Dropping this tells the driver that it has returned or panicked.
struct RunningWork {
    commands: Commands,
    leadership: Leadership,
    /// Why the work failed, if it did.
    failure: Option<Error>,
    /// The driver drops this once it knows that the work has returned.
    noted: Option<Sender<()>>,
}

impl RunningWork {
    fn new(commands: Commands, leadership: Leadership) -> Self {
        Self { commands, leadership, failure: None, noted: None }
    }

    /// Tells the driver that the work has returned, and waits until it knows. The caller can then start new work at once.
    fn report_and_wait_for_driver(mut self) {
        let (noted, until_noted) = bounded(0);
        self.noted = Some(noted);
        // The destructor sends the command, with `noted` in it.
        drop(self);
        until_noted.recv().expect_err("the driver only drops the sender");
    }
}

impl Drop for RunningWork {
    fn drop(&mut self) {
        // Tell the heartbeat first, which watches the work for hangs. The send can block, and the finished work would
        // meanwhile look hung.
        self.leadership.work_returned();
        self.commands.send_surely(Command::WorkReturned {
            token: self.leadership.token(),
            failure: self.failure.take(),
            noted: self.noted.take(),
        });
    }
}
