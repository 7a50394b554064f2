//! The proof of leadership: a token, and a deadline that every call compares with the clock.
//!
//! This folder has what the user's code holds. It decides nothing about the lease, and knows no thread of the runtime.
//!
//! The *driver* is the thread that runs the election. `state.rs` has what it shares with the user's threads, and explains
//! the words job, guard and overrun.

// Rustdoc lists the methods of `Leadership` in the order of these modules, and then those of this file.
mod between_steps;
mod checkpoint;
mod ended;
mod interrupt;
mod spawn;

mod common;
mod event;
mod fence;
mod guard;
mod heartbeat;
mod lockout;
mod owner;
mod run_scope;
mod service_start;
mod state;

use std::fmt;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Weak};
use std::thread::ThreadId;
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded, never, select};

use super::model::{
    Answer, Error, ErrorKind, Group, HIGHEST_FLOOR, InstanceId, JobAnswer, JobScript, LeaseOperation,
    LeaseScript, look,
};
use crate::base::{Instant, defer_on_this_thread, log};
pub(crate) use common::CommonState;
pub use event::Event;
pub use fence::Fence;
pub use guard::ReleaseGuard;
use heartbeat::Heartbeat;
#[cfg(feature = "runner")]
pub(crate) use lockout::is_connect_error;
pub(crate) use lockout::{LockoutWatch, is_record_inaccessible};
pub(crate) use run_scope::{RunScope, Setback};
use state::ProvenTerm;
pub(crate) use state::{DriverLink, IfEnded, LeaseState, LeaseUse, OnPromoteWait, SharedState};

/// The longest wait for the driver's answer to a question: two call limits, and some slack.
const ASK_LIMIT: Duration = Duration::from_millis(4500);

/// One term in which this instance leads. Your job gets it, and uses it to stop when the term ends.
///
/// ```
/// use std::sync::mpsc::{self, Sender};
/// use std::time::Duration;
/// use taskrunner::election::{Elector, Leadership, MemoryStore, WorkResult};
///
/// fn send_invoices(leadership: &Leadership, outbox: &Sender<&'static str>) -> WorkResult {
///     loop {
///         for customer in ["acme", "globex"] {
///             leadership.check()?; // Fails once the term has ended.
///             leadership.alive(); // Tells the heartbeat that the job does not hang.
///             outbox.send(customer)?;
///         }
///         leadership.sleep(Duration::from_secs(60))?; // Fails as soon as the term ends.
///     }
/// }
///
/// let (outbox, sent) = mpsc::channel();
/// let elector = Elector::builder(MemoryStore::new(), "invoices")
///     .heartbeat(Duration::from_secs(30))
///     .lead(move |leadership| send_invoices(&leadership, &outbox))
///     .start()?;
///
/// assert_eq!(sent.recv_timeout(Duration::from_secs(10))?, "acme");
/// elector.stop()?; // Does not have to wait for the minute to pass.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Every call compares the term's deadline with the clock, so no thread has to run for the term to end. Clones are cheap.
///
/// The term can still end between a check and the effect of what you do after it. So pass the [`token`](Self::token) to the
/// resource that you change, and have that refuse older tokens.
///
/// # Methods by purpose
///
/// - **Between the steps of a job:** [`sleep`](Self::sleep), [`check`](Self::check), [`alive`](Self::alive) and
///   [`is_valid`](Self::is_valid).
/// - **While a job waits:** [`lost`](Self::lost) for channels, [`ended`](Self::ended) for async code, and
///   [`interruptible`](Self::interruptible) for `accept`, a read or a query.
/// - **Work on other threads:** [`spawn`](Self::spawn) and [`hold_release`](Self::hold_release).
/// - **Tell the next leader where to go on:** [`checkpoint`](Self::checkpoint) and [`save_checkpoint`](Self::save_checkpoint).
/// - **Give up the term:** [`fail`](Self::fail) and [`step_down`](Self::step_down).
/// - **Reject a former leader's writes:** [`token`](Self::token), [`check_token`](Self::check_token) and
///   [`hash_tag`](Self::hash_tag).
/// - **Tell the time:** [`remaining`](Self::remaining), [`lease_remaining`](Self::lease_remaining), [`since`](Self::since)
///   and [`due`](Self::due).
/// - **Test a job or a hook:** [`for_test`](Self::for_test).
#[doc(alias("term", "lease"))]
#[derive(Clone)]
pub struct Leadership {
    shared: Arc<SharedState>,
    token: u64,
    since: Instant,
    lost: Receiver<()>,
    /// Set if this was given to the start of a service. Counts how often that start has checked its term.
    start_checks: Option<Arc<AtomicU32>>,
    /// Set if this was given to a run of `every`.
    run: Option<Arc<RunScope>>,
    ownership: Ownership,
}

/// Whether the thread that owns a `Leadership` counts as the term's job. `owner.rs` has the rules.
#[derive(Default)]
struct Ownership {
    /// The thread that has handed the value out for the job.
    given_by: Option<ThreadId>,
}

/// # Giving up the term
impl Leadership {
    /// Reports that your job has failed, so that another instance takes it over. Call it from any thread. To hand over
    /// without an error, use [`step_down`](Self::step_down).
    ///
    /// This does what an error from [leader work](super::Builder::lead) does: the error is reported, the term ends with
    /// [`WorkFailed`](super::Reason::WorkFailed), the release waits for any clean-up, and this instance does not contend for
    /// one `wait`. The start of the error's text is stored in Redis, so keep secrets out of it.
    ///
    /// This call returns at once, and the term is then invalid on every thread. If the term had already ended, nothing
    /// is reported, so you can pass on the errors of [`check`](Self::check) and [`sleep`](Self::sleep), too. A run of
    /// [`every`](super::Builder::every) that calls this never counts as successful.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::election::{Elector, MemoryStore, Reason};
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "demo").start()?;
    /// elector.wait_for_leadership(None)?.fail("the database is read-only");
    /// assert_eq!(elector.on_demote().recv()?.reason, Reason::WorkFailed);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn fail(&self, error: impl Into<Box<dyn std::error::Error + Send + Sync>>) {
        // A *setback* keeps a run of `every` from counting as successful. For any other job, noting one does nothing.
        match self.as_failure(error.into()) {
            // The term may still end before the driver gets the error, which then goes unreported.
            Some(error) if self.is_valid() => self.fail_with(error, IfEnded::Ignore),
            // The term has already ended, so this failure is not reported.
            Some(error) => self.note_setback(Setback::Failed(error.to_string())),
            // The error only says that the term has ended. A run of `every` is then interrupted, but has not failed.
            None => self.note_setback(Setback::Interrupted),
        }
    }

    /// Gives up this term, unless it has ended, and does not contend for one `wait`. If the reason is an error, use
    /// [`fail`](Self::fail), which also reports it.
    ///
    /// The term is invalid on every thread when this returns. The call does not wait for the release, unlike
    /// [`Elector::step_down`](super::Elector::step_down). [`lease_remaining`](Self::lease_remaining) has an example.
    #[doc(alias("resign", "release"))]
    pub fn step_down(&self) {
        self.note_own_step_down();
        // The driver releases the lease later, on its own thread. `give_up` makes the term invalid right now.
        self.shared.request_step_down(self.token);
        self.shared.give_up(self.token);
    }
}

/// # Fencing
impl Leadership {
    /// The term's fencing token. It is larger than that of every earlier term of the group.
    ///
    /// For data in Redis, a [`Fence`] refuses older tokens. For any other database, use [`check_token`](Self::check_token), which
    /// has an example.
    #[doc(alias("fencing_token", "epoch"))]
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Fails if your database has seen a larger token than this term's, and then ends the term.
    ///
    /// Begin each transaction by raising a stored token to [`token`](Self::token), and pass the result as `highest`. Roll back if
    /// this call fails. Each group or shard needs a stored token of its own. [The guide](crate::guide::fenced_writes) has the SQL.
    ///
    /// If `highest` is not above this term's token, the call returns `Ok`, even after the term. So a clean-up can save its
    /// position, and a loop still needs [`check`](Self::check) or [`sleep`](Self::sleep) to notice a handover.
    ///
    /// A larger token usually belongs to a successor, which is not disturbed. But after a failover or a loss of data in Redis,
    /// the only leader can be behind its database. The group then recovers by itself:
    ///
    /// - The term is invalid when this call returns, and ends as [`SteppedDown`](super::Reason::SteppedDown). The log says why.
    /// - The elector stores `highest` before it releases the lease. The next term gets a larger token, whichever instance wins.
    /// - A standby takes over at once. This instance contends again after one `wait`, as after any step-down.
    ///
    /// The call sends nothing itself, but a rejection waits up to a second for the logger.
    ///
    /// If the elector has stopped, or cannot reach Redis before its lease expires, another instance
    /// may still get a smaller token. That term's own call then ends it in the same way.
    ///
    /// # Errors
    ///
    /// - [`NotLeading`](super::ErrorKind::NotLeading) if `highest` is larger than this term's token. Leader work can pass that
    ///   on with `?`, and does not count as failed.
    /// - [`Permanent`](super::ErrorKind::Permanent) if it is also above 9 × 10<sup>15</sup>, and so would use up the group's
    ///   tokens. The elector ignores such a number, and the term goes on. Correct the number in your database.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "invoices").wait(Duration::from_millis(10)).start()?;
    /// let leadership = elector.wait_for_leadership(None)?;
    /// leadership.check_token(leadership.token())?;
    ///
    /// let highest = leadership.token() + 120_000_000;
    /// assert!(leadership.check_token(highest).is_err());
    /// assert!(elector.wait_for_leadership(None)?.token() > highest);
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    pub fn check_token(&self, highest: u64) -> Result<(), Error> {
        if highest <= self.token {
            return Ok(());
        }
        if highest > HIGHEST_FLOOR {
            let cause = describe_too_large("the database", highest);
            return Err(Error::options(format!("the write with token {} was rejected: {cause}", self.token)));
        }
        Err(self.yield_to_fence("the database", highest))
    }

    /// The hash tag of the lease, without braces. In a cluster, data for [`Fence::by_lease`](super::Fence::by_lease)
    /// needs the same tag.
    ///
    /// It equals [`Elector::key`](super::Elector::key), or for a shard [`Shards::hash_tag`](super::Shards::hash_tag).
    /// If a [lease prefix](super::RedisStore::with_lease_prefix) gives the key a hash tag of its own, it is that tag.
    /// A term made by [`for_test`](Self::for_test) has the tag `test`.
    ///
    /// # Examples
    ///
    /// ```
    /// let leadership = taskrunner::election::Leadership::for_test(1);
    /// let key = format!("{{{}}}:cursor", leadership.hash_tag());
    /// assert_eq!(key, "{test}:cursor");
    /// ```
    #[must_use]
    pub fn hash_tag(&self) -> &str {
        self.group().map_or("test", Group::hash_tag)
    }
}

/// # Time
impl Leadership {
    /// How long the term lasts if no renewal succeeds. Zero once it has ended, so a clean-up needs
    /// [`lease_remaining`](Self::lease_remaining), whose example shows both.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        let remaining = self.remaining_unnoticed();
        if remaining.is_zero() {
            self.note_may_know_end();
        }
        remaining
    }

    /// How long this term's lease keeps other instances from leading if no renewal succeeds. Choose it over
    /// [`remaining`](Self::remaining) in a clean-up.
    ///
    /// During the term the two are equal. After it, this tells a clean-up how long it is still
    /// protected. It is zero once the lease has been released or lost.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "invoices").start()?;
    /// let leadership = elector.wait_for_leadership(Duration::from_secs(10))?;
    /// let clean_up = leadership.hold_release()?;
    /// leadership.step_down();
    /// assert!(leadership.remaining().is_zero());
    /// assert!(!leadership.lease_remaining().is_zero());
    ///
    /// drop(clean_up);
    /// elector.stop()?;
    /// assert!(leadership.lease_remaining().is_zero());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn lease_remaining(&self) -> Duration {
        let remaining = self.shared.lease_remaining(self.token);
        if remaining.is_zero() {
            self.note_may_know_end();
        }
        remaining
    }

    /// When this instance was promoted.
    #[must_use]
    pub fn since(&self) -> Instant {
        self.since
    }
}

/// # Testing
impl Leadership {
    /// A term for unit tests of jobs and hooks. It needs no elector, store or thread, and lasts until
    /// [`step_down`](Self::step_down) or [`fail`](Self::fail).
    ///
    /// # Examples
    ///
    /// Call your hooks directly, with this and [`Demotion::for_test`](super::Demotion::for_test). Check the state after each
    /// call, since one check at the end would also pass if neither hook did anything.
    ///
    /// ```
    /// use std::sync::{Arc, Mutex};
    /// use taskrunner::election::{Builder, Demotion, Elector, Leadership, Reason};
    ///
    /// #[derive(Default)]
    /// struct Gateway {
    ///     term: Mutex<Option<u64>>,
    /// }
    ///
    /// impl Gateway {
    ///     fn on_promote(&self, leadership: Leadership) {
    ///         *self.term.lock().unwrap() = Some(leadership.token());
    ///     }
    ///
    ///     fn on_demote(&self, _demotion: Demotion) {
    ///         *self.term.lock().unwrap() = None;
    ///     }
    /// }
    ///
    /// // The program registers the hooks.
    /// fn election(url: &str, gateway: Arc<Gateway>) -> Builder {
    ///     let promoted = Arc::clone(&gateway);
    ///     Elector::builder(url, "gateway")
    ///         .on_promote(move |leadership| promoted.on_promote(leadership))
    ///         .on_demote(move |demotion| gateway.on_demote(demotion))
    /// }
    ///
    /// // The test calls them.
    /// let gateway = Gateway::default();
    /// let leadership = Leadership::for_test(7);
    /// gateway.on_promote(leadership.clone());
    /// assert_eq!(*gateway.term.lock().unwrap(), Some(7));
    ///
    /// leadership.step_down(); // A real term also ends before its `on_demote`.
    /// assert!(!leadership.is_valid());
    /// gateway.on_demote(Demotion::for_test(7, Reason::SteppedDown));
    /// assert_eq!(*gateway.term.lock().unwrap(), None);
    /// ```
    #[doc(alias = "mock")]
    #[must_use]
    pub fn for_test(token: u64) -> Self {
        // A step-down calls the function given to `SharedState::new`, which normally tells the election's thread. Here
        // it ends the term itself. The state owns that function, so a strong reference to the state would leak.
        let shared = Arc::new_cyclic(|shared: &Weak<SharedState>| {
            let shared = Weak::clone(shared);
            SharedState::new(move |_token| {
                if let Some(shared) = shared.upgrade() {
                    shared.step_down_without_driver();
                }
            })
        });
        let term = ProvenTerm::new(token, Instant::NEVER);
        let leadership = shared.leadership_of(&term);
        shared.lock().begin(term);
        leadership
    }
}

/// What the elector's store says about a term's lease.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LeaseLookup {
    Held,
    Lost,
    /// The look has failed, or the term was made for a test and has no store.
    NoAnswer,
}

impl Leadership {
    pub(super) fn shared(&self) -> &SharedState {
        &self.shared
    }

    /// Like [`remaining`](Self::remaining), where the answer does not reach the user's code.
    fn remaining_unnoticed(&self) -> Duration {
        self.note_check_by_service_start();
        self.shared.lock().remaining(self.token)
    }

    /// The group whose lease this term holds. `None` for a term that was made for a test.
    pub(crate) fn group(&self) -> Option<&Group> {
        self.shared.link.as_ref().map(|link| &link.group)
    }

    /// The id of this term's instance. `None` for a term that was made for a test.
    fn instance_id(&self) -> Option<&InstanceId> {
        self.shared.link.as_ref().map(|link| &link.id)
    }

    /// Ends this term because `fence` has seen the larger token `highest`, and returns the error for the rejected write.
    fn yield_to_fence(&self, fence: &str, highest: u64) -> Error {
        let token = self.token;
        let was_valid = self.is_valid();
        let cause = if highest > HIGHEST_FLOOR {
            describe_too_large(fence, highest)
        } else {
            format!(
                "{fence} has a higher token, {highest}, from a later term, from before a failover or a loss of data, \
                 or from another group or shard; the next term gets a larger one"
            )
        };

        if was_valid {
            self.record_rejection(&cause);
            // The message precedes the term's end, since a callback may exit then. A blocked logger must not
            // delay that end.
            let _defers = self.shared.common().map(|_| defer_on_this_thread());
            let group = self.group().map_or("test", Group::name);
            log::warn!(
                "group {group:?}: stepping down because a fenced write with token {token} was rejected: {cause}"
            );
        }
        match &self.shared.link {
            // The driver must hear of the token before it notices the term's end, or it could release the lease first.
            Some(link) if highest <= HIGHEST_FLOOR => (link.fence_ahead)(highest),
            _ => self.step_down(),
        }
        self.shared.give_up(token);
        self.note_may_know_end();

        // The caller may exit on this error. The term has ended, so it can wait longer than a callback.
        if was_valid {
            log::wait_for_reasons(Duration::from_secs(1));
        }
        Error::fence_rejected(token, &cause)
    }

    /// Has the store count this term as rejected, so that a monitor can report a fence that does so again and again.
    fn record_rejection(&self, cause: &str) {
        let Some(link) = &self.shared.link else { return };
        let script =
            LeaseScript::Job(JobScript::RecordRejection { token: self.token, error: cause.to_owned() });
        let operation = LeaseOperation { id: link.id.clone(), ..LeaseOperation::new(&link.group, script) };
        // Nobody waits for the answer. The release that follows reports what is wrong with the store.
        let (done, _) = bounded(1);
        (link.ask)(Box::new(operation), done);
    }

    /// Changes the term's heartbeat, unless a later term has begun.
    pub(crate) fn with_heartbeat(&self, change: impl FnOnce(&mut Heartbeat)) {
        if let Some(heartbeat) = self.shared.lock().heartbeat_of(self.token) {
            change(heartbeat);
        }
    }

    /// Waits for the end of the term. Unlike `sleep`, this is no sign of life, so it cannot hide a hang from the
    /// heartbeat.
    pub(crate) fn wait_until_ended(&self) {
        self.wait_until(Instant::NEVER).expect_err("only the end of the term ends this wait");
    }

    /// Waits until `end`. Fails if the term ends first.
    fn wait_until(&self, end: Instant) -> Result<(), Error> {
        self.wait_until_or(end, &never())
    }

    /// Waits until `end`, or for a message. Fails if the term ends first.
    fn wait_until_or(&self, end: Instant, messages: &Receiver<()>) -> Result<(), Error> {
        loop {
            self.check()?;
            let left = end.time_left();
            if left.is_zero() {
                return Ok(());
            }
            // The channel disconnects when the term ends. That can be late, so the wait ends by the deadline, too.
            select! {
                recv(self.lost) -> _ => {}
                recv(messages) -> _ => return self.check(),
                default(left.min(self.remaining())) => {}
            }
        }
    }

    /// Turns a job's error into a failure. Returns `None` if it only says that the term has ended.
    pub(crate) fn as_failure(&self, error: Box<dyn std::error::Error + Send + Sync>) -> Option<Error> {
        (!self.only_says_term_ended(&*error)).then(|| Error::work_failed(error))
    }

    /// Whether a job's error merely reports the end of this term, as that of [`check`](Self::check) does.
    pub(crate) fn only_says_term_ended(&self, error: &(dyn std::error::Error + 'static)) -> bool {
        if Error::is_end_of_term(error, self.token) {
            return true;
        }
        // Any other `NotLeading` error, such as one from another term, is harmless only once this term has ended.
        // Before that it must count as a failure, or this instance would go on leading after its job has returned.
        let kind = error.downcast_ref::<Error>().map(Error::kind);
        kind == Some(ErrorKind::NotLeading) && !self.is_valid()
    }

    /// Ends the term because its job has failed. Unlike [`fail`](Self::fail), this reports the error even if the term has
    /// already ended.
    pub(crate) fn report_failure(&self, error: Error) {
        self.fail_with(error, IfEnded::Report);
    }

    /// Ends the term because its job has failed. The driver, which runs the election on its own thread, reports the
    /// error. `if_ended` says whether it still does so if it has already ended the term.
    fn fail_with(&self, error: Error, if_ended: IfEnded) {
        // If the job is a run of `every`, a setback keeps that run from counting as successful.
        self.note_setback(Setback::Failed(error.to_string()));

        match &self.shared.link {
            Some(link) => (link.fail)(self.token, error, if_ended),
            // A term made for a test has no driver to report to, so it only ends.
            None => self.step_down(),
        }
        // The driver acts later, but the term must be invalid on every thread when this call returns.
        self.shared.give_up(self.token);
    }

    /// Reports an error that keeps the job waiting, and does not end the term.
    pub(crate) fn report(&self, error: Error) {
        if let Some(link) = &self.shared.link {
            (link.report)(error);
        }
    }

    /// Has the election renew the lease at once, which ends the term if the lease has expired.
    pub(crate) fn renew_now(&self) {
        if let Some(link) = &self.shared.link {
            (link.renew_now)();
        }
    }

    /// Asks the elector's store whether this term holds the lease. A fenced write uses this to tell a lost lease from a
    /// connection to the wrong server.
    fn look_up_lease(&self) -> LeaseLookup {
        let Some(DriverLink { group, id, .. }) = &self.shared.link else { return LeaseLookup::NoAnswer };
        // An answer shortens a long id, unless it is the operation's own.
        match self.ask_store(LeaseOperation { id: id.clone(), ..look(group) }) {
            Some(Answer::Held(lease)) if lease.holder == *id && lease.token == Some(self.token) => {
                LeaseLookup::Held
            }
            Some(_) => LeaseLookup::Lost,
            None => LeaseLookup::NoAnswer,
        }
    }

    /// Whether the election's connection has worked since then.
    pub(crate) fn has_renewed_since(&self, since: Instant) -> bool {
        self.shared.status().renewed_at.is_some_and(|at| at > since)
    }

    /// Calls a script over the election's connection, and returns its reply. `None` if that fails.
    pub(crate) fn relay(&self, text: &'static str, arguments: Vec<Vec<u8>>) -> Option<redis::Value> {
        // In an outage, the renewals need the connection.
        if self.shared.status().failing_since.is_some() {
            return None;
        }

        let script = LeaseScript::Job(JobScript::Relay { text, arguments });
        match self.ask_store(LeaseOperation::new(self.group()?, script))? {
            Answer::Job(JobAnswer::Relayed(reply)) => Some(*reply),
            _ => None,
        }
    }

    /// Sends an operation over the election's connection. Returns `None` if it fails, or takes longer than `ASK_LIMIT`.
    fn ask_store(&self, operation: LeaseOperation) -> Option<Answer> {
        // A term made for a test has no driver.
        let driver = self.shared.link.as_ref()?;
        let (done, answer) = bounded(1);
        (driver.ask)(Box::new(operation), done);
        answer.recv_timeout(ASK_LIMIT).ok()?.ok()
    }

    /// Whether this term's code can still rely on the lease to keep other instances out. That holds during the term, and
    /// during a clean-up for which the lease is kept.
    pub(crate) fn is_protected(&self) -> bool {
        let state = self.shared.lock();
        let has_lease = !state.lease_remaining(self.token).is_zero();
        has_lease && !state.has_given_up_on_job()
    }

    /// Whether the term ended before its deadline, and its lease is still kept for its job.
    /// Fenced writes are still allowed then, so that the job can save a last checkpoint.
    pub(crate) fn is_handing_over(&self) -> bool {
        let state = self.shared.lock();
        let is_latest_term = state.last_token == Some(self.token);
        let has_job = state.guards.hold().is_some() || (state.guards.awaits_reader() && state.keeps_lease);
        is_latest_term && state.has_ended_early && has_job && !state.has_given_up_on_job()
    }
}

fn describe_too_large(fence: &str, highest: u64) -> String {
    format!(
        "{fence} has a higher token, {highest}, and a number above {HIGHEST_FLOOR} would use up the group's tokens; \
         store only Leadership::token() there, and set it back to the leader's token"
    )
}

impl fmt::Debug for Leadership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leadership")
            .field("token", &self.token)
            .field("since", &self.since)
            .field("remaining", &self.remaining_unnoticed())
            .finish()
    }
}

#[cfg(all(test, loom))]
mod loom_models;

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Context, Wake, Waker};

    use super::*;
    use crate::election::model::{Counters, Hold, Leader, Role};

    const HOUR: Duration = Duration::from_secs(3600);

    fn shared() -> Arc<SharedState> {
        Arc::new(SharedState::new(|_| {}))
    }

    #[test]
    fn a_term_stands_until_its_deadline_without_anybody_ending_it() {
        let shared = shared();
        let leadership =
            shared.begin_term(7, Instant::now(), Instant::now() + HOUR).expect("it has not ended");
        assert!(shared.is_leader() && leadership.is_valid());
        assert_eq!(leadership.token(), 7);
        leadership.check().expect("it stands");
        assert!(
            shared.renew_term(Instant::now(), Instant::now()),
            "a deadline may be set to any instant while the term stands"
        );
        assert!(!shared.is_leader() && !leadership.is_valid());
        assert_eq!(leadership.remaining(), Duration::ZERO);
        let error = leadership.check().expect_err("it has ended");
        assert!(error.to_string().contains("token 7"), "{error}");
    }

    #[test]
    fn no_extension_brings_back_a_term_whose_deadline_has_passed() {
        let shared = shared();
        let leadership = shared.begin_term(7, Instant::now(), Instant::now()).expect("it has not ended");
        assert!(!shared.renew_term(Instant::now(), Instant::now() + HOUR));
        assert!(!shared.is_leader() && !leadership.is_valid() && shared.leadership().is_none());
    }

    #[test]
    fn the_end_of_the_elector_ends_its_term_and_no_term_begins_after_it() {
        let shared = shared();
        let first = shared.begin_term(7, Instant::now(), Instant::now() + HOUR).expect("it has not ended");
        assert!(first.lost().try_recv().is_err_and(|error| error.is_empty()));
        assert!(shared.outcome().is_none());
        shared.end_elector(Ok(()));
        assert!(shared.outcome().is_some_and(|outcome| outcome.is_ok()));
        // As by a driver that was held up, and then comes to an answer that it received long ago.
        assert!(shared.begin_term(8, Instant::now(), Instant::now() + HOUR).is_none());
        assert!(!shared.is_leader() && shared.leadership().is_none() && !first.is_valid());
        assert!(first.lost().try_recv().is_err_and(|error| error.is_disconnected()));
        shared.wait(None).expect_err("stopped");
    }

    #[test]
    fn the_end_of_an_expired_term_is_its_deadline() {
        let shared = shared();
        let deadline = Instant::now();
        shared.begin_term(7, Instant::now(), deadline).expect("it has not ended");
        assert_eq!(shared.end_term(), deadline);
        let before = Instant::now();
        shared.begin_term(8, Instant::now(), before + HOUR).expect("it has not ended");
        let ended = shared.end_term();
        assert!(before <= ended && ended <= Instant::now());
    }

    #[test]
    fn an_earlier_leadership_does_not_become_valid_with_a_later_term() {
        let shared = shared();
        let earlier = shared.begin_term(7, Instant::now(), Instant::now() + HOUR).expect("it has not ended");
        shared.end_term();
        let later = shared.begin_term(8, Instant::now(), Instant::now() + HOUR).expect("it has not ended");
        assert!(later.is_valid() && !earlier.is_valid());
    }

    #[test]
    fn the_status_says_leader_only_while_the_term_stands_and_counts_what_has_happened() {
        let shared = shared();
        let role_and_token = || {
            let status = shared.status();
            assert_eq!(status.role == Role::Leader, !status.remaining.is_zero());
            (status.role, status.token)
        };
        assert_eq!(role_and_token(), (Role::Follower, None));
        let sent_at = Instant::now();
        shared.begin_term(7, sent_at, sent_at + HOUR).expect("it has not ended");
        assert_eq!(role_and_token(), (Role::Leader, Some(7)));
        // The deadline passes, and the driver has not ended the term yet.
        assert!(shared.renew_term(sent_at + HOUR, Instant::now()));
        assert_eq!(role_and_token(), (Role::Follower, None));
        shared.end_term();
        assert_eq!(role_and_token(), (Role::Releasing, None));
        let status = shared.status();
        assert_eq!(status.renewed_at, Some(sent_at + HOUR));
        let Counters { promotions, renewals, demotions, .. } = status.counters;
        assert_eq!((promotions, renewals, demotions), (1, 1, 1));
        shared.end_elector(Ok(()));
        assert_eq!(role_and_token(), (Role::Stopped, None));
    }

    #[test]
    fn waiting_ends_with_the_term_the_timeout_or_the_elector() {
        let shared = shared();
        let timeout = shared.wait(Some(Duration::ZERO)).expect_err("nobody leads");
        assert_eq!(timeout.kind(), ErrorKind::Timeout);
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| shared.wait(None));
            shared.begin_term(7, Instant::now(), Instant::now() + HOUR).expect("it has not ended");
            assert_eq!(waiter.join().expect("no panic").expect("leads").token(), 7);
            shared.end_term();
            let waiter = scope.spawn(|| shared.wait(Some(Duration::MAX)));
            shared.end_elector(Ok(()));
            let stopped = waiter.join().expect("no panic").expect_err("stopped");
            assert_eq!(stopped.kind(), ErrorKind::Stopped);
        });
    }

    #[test]
    fn the_status_names_no_leader_once_this_instances_term_has_expired() {
        let shared = shared();
        shared.begin_term(7, Instant::now(), Instant::now()).expect("it has not ended");
        for (token, is_named) in [(7, false), (8, true)] {
            let leader = Leader { id: "somebody".into(), token: Some(token), metadata: None };
            shared.update_status(|status| status.leader = Some(leader));
            assert_eq!(shared.status().leader.is_some(), is_named);
        }
    }

    #[test]
    fn the_status_shows_no_outage_during_an_overrun_that_sends_nothing() {
        let shared = shared();
        shared.add_guard(Hold::Guard);
        let now = Instant::now();
        shared.update_status(|status| status.failing_since = Some(now));
        assert_eq!(shared.status().failing_since, Some(now));
        shared.update_status(|status| status.overrun = Some((7, now)));
        assert_eq!(shared.status().failing_since, None);
    }

    #[test]
    fn a_failed_clean_up_fails_the_health_check_until_it_is_cleared_and_no_guard_is_left() {
        for has_guard in [false, true] {
            let shared = shared();
            if has_guard {
                shared.add_guard(Hold::Guard);
            }
            shared.set_clean_up_failed(7, Instant::now());
            let error = shared.check_health().expect_err("the job may still run");
            assert!(error.to_string().contains("on_demote has panicked"), "{error}");

            shared.clear_failed_clean_up();
            assert_eq!(shared.check_health().is_err(), has_guard);
        }
    }

    #[test]
    fn a_term_for_a_test_ends_with_its_step_down_and_keeps_its_lease_for_a_guard() {
        struct Woken(AtomicBool);
        impl Wake for Woken {
            fn wake(self: Arc<Self>) {
                self.0.store(true, Ordering::Relaxed);
            }
        }

        let leadership = Leadership::for_test(7);
        let guard = leadership.hold_release().expect("it leads");
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let waker = Waker::from(Arc::clone(&woken));
        let mut ended = leadership.ended();
        assert!(Pin::new(&mut ended).poll(&mut Context::from_waker(&waker)).is_pending());

        leadership.step_down();
        assert!(woken.0.load(Ordering::Relaxed));
        assert_ne!(leadership.lease_remaining(), Duration::ZERO);
        drop(guard);
        assert_eq!(leadership.lease_remaining(), Duration::ZERO);
    }
}
