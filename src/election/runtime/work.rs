//! Leader work: the user's code that runs only while its instance leads.
//!
//! This file runs it, on `tr-lead` or on the caller of `Elector::run`. It holds the lease with a guard, like any other job. In `work/`:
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

use self::threads::WorkThreads;
use super::thread::{ElectorId, ThreadRole};
use super::warnings::{HELD_UP_AFTER, REMIND_EVERY};
use crate::base::{Instant, message_of};
use crate::election::leadership::{Leadership, OnPromoteWait, ReleaseGuard};
use crate::election::model::{Error, Hold, WorkResult};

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

/// What an `on_promote` means for the leader work.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnPromote {
    /// It may prepare the work.
    Awaited,
    OnlyNotifies,
}

/// Runs the leader work of one election.
pub(crate) struct LeaderWork {
    owner: ElectorId,
    /// The work that the builder was given, if any. `Elector::run` brings its own.
    work: Option<(WorkKind, WorkFunction)>,
    /// Set if there is an `on_promote`, which the work waits for.
    on_promote: Option<OnPromote>,
    /// Whether any work can run or have run. If not, nobody waits for it.
    is_used: AtomicBool,
    /// Whether a panic or an overrun has ended the last call of `run()`, so that nobody would do the work.
    is_abandoned: AtomicBool,
    pub(super) threads: WorkThreads,
}

impl LeaderWork {
    pub(crate) fn new(
        owner: ElectorId,
        work: Option<(WorkKind, WorkFunction)>,
        on_promote: Option<OnPromote>,
        threads: WorkThreads,
    ) -> Self {
        Self {
            owner,
            is_used: AtomicBool::new(work.is_some()),
            work,
            on_promote,
            is_abandoned: AtomicBool::new(false),
            threads,
        }
    }

    /// The kind of the work that the builder was given, if any.
    pub(crate) fn kind(&self) -> Option<WorkKind> {
        self.work.as_ref().map(|(kind, _)| *kind)
    }

    /// Whether the builder was given leader work, or `Elector::run` was ever called.
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    /// Whether there is leader work other than a task runner's chores.
    pub(crate) fn is_users(&self) -> bool {
        self.is_used() && self.kind() != Some(WorkKind::Chores)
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
    pub(super) fn start(&self, shard: &Arc<str>, leadership: Leadership) -> Result<(), Error> {
        let Some((kind, work)) = self.work.clone() else {
            return if self.is_abandoned.load(Ordering::Acquire) {
                Err(Error::run_abandoned())
            } else {
                Ok(())
            };
        };

        let guard = ReleaseGuard::on_promotion(&leadership, Hold::LeaderWork);
        let shard = Arc::clone(shard);
        let on_promote = self.on_promote;
        self.threads.spawn("tr-lead", move || {
            perform(&leadership, kind, on_promote, || leadership.failure_of(|term| work(&shard, term)));
            // Last, so that a failure is known before the lease is released.
            drop(guard);
        })
    }

    /// Runs `work` for one term on the calling thread. Its error ends the term, and so does its panic, which then
    /// continues to unwind.
    ///
    /// Fails only if the term has ended.
    pub(crate) fn run_here(
        &self,
        leadership: Leadership,
        work: impl FnOnce(Leadership) -> WorkResult,
    ) -> Result<(), Error> {
        let _guard = leadership.hold_for_work()?;
        // A callback would wait for itself.
        let on_promote =
            self.on_promote.filter(|_| self.owner.role_of_caller() != Some(ThreadRole::Callback));

        let mut unwinding = None;
        perform(&leadership, WorkKind::Lead, on_promote, || {
            // An error that only says that the term has ended is not a failure.
            let call = || work(leadership.clone()).err().and_then(|error| leadership.as_failure(error));
            // The role keeps a `stop()` inside the work from waiting for that work.
            let outcome = self.owner.run_as(ThreadRole::LeaderWork, || catch_unwind(AssertUnwindSafe(call)));
            outcome.unwrap_or_else(|panic| {
                // The panic ends `run`, so later terms must fail: nobody would do their work.
                self.abandon();
                let panic = unwinding.insert(panic);
                Some(Error::panicked("the leader work", &message_of(&**panic)))
            })
        });
        unwinding.map_or(Ok(()), |panic| resume_unwind(panic))
    }
}

/// Calls `work` once `on_promote` has returned, and reports the failure that it returns. Without one, the term ends with
/// its last job. Only the user's own loop returns early: a service, `every` and the chores wait for the term's end.
fn perform(
    leadership: &Leadership,
    kind: WorkKind,
    on_promote: Option<OnPromote>,
    work: impl FnOnce() -> Option<Error>,
) {
    let is_chores = kind == WorkKind::Chores;
    if let Some(on_promote) = on_promote
        && let Err(TermEndedFirst) =
            wait_for_on_promote(leadership, on_promote == OnPromote::Awaited && !is_chores)
    {
        return;
    }

    // The chores' signs of life would hide the hang of a job beside them, so the heartbeat does not count them.
    if !is_chores {
        leadership.with_heartbeat(|heartbeat| heartbeat.work_began());
    }
    let failure = work();
    if !is_chores {
        leadership.with_heartbeat(|heartbeat| heartbeat.work_returned());
    }
    match failure {
        Some(error) => leadership.report_failure(error),
        None => leadership.shared().note_work_returned(),
    }
}

/// The term ended before `on_promote` returned.
struct TermEndedFirst;

/// Waits until `on_promote` has returned, or the term has ended. A long wait is reported, and ends there unless the work
/// depends on the callback.
fn wait_for_on_promote(leadership: &Leadership, depends_on_it: bool) -> Result<(), TermEndedFirst> {
    let began_at = Instant::now();
    let mut report_at = began_at + HELD_UP_AFTER;
    loop {
        match leadership.wait_for_on_promote(report_at) {
            OnPromoteWait::Returned => return Ok(()),
            OnPromoteWait::TermEnded => return Err(TermEndedFirst),
            OnPromoteWait::TimedOut => {}
        }

        let consequence = if depends_on_it {
            "the leader work begins only then, so nobody does the job; with a heartbeat, another instance takes over"
        } else {
            "the leader work begins without it"
        };
        let callback = if depends_on_it { "on_promote" } else { "on_promote or an earlier callback" };
        leadership.report(Error::callback_blocks(callback, began_at.elapsed(), consequence));
        if !depends_on_it {
            return Ok(());
        }
        report_at = Instant::now() + REMIND_EVERY;
    }
}
