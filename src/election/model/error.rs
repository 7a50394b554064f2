//! The error of every fallible call, and of [`Event::Error`](crate::election::Event::Error).

mod cause;

use std::convert::Infallible;
use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use cause::Cause;

use super::Hold;
use crate::base::{CallStage, MAX_MESSAGE_CHARS, abridged, with_causes};
use crate::redis::{CallError, ErrorClass, ErrorCode};

/// What leader work returns. The `?` operator converts any error that is `Send` and `Sync`, an `anyhow::Error` or a string.
///
/// After `Ok(())` from [`lead`](crate::election::Builder::lead), the instance steps down, since nobody is doing the job any more.
/// After an error it also reports a failure, and does not contend for one `wait`, so that another instance can try.
///
/// The error of [`Leadership::check`](crate::election::Leadership::check) is not a failure, even if `anyhow` or your own error type wraps it.
///
/// # Other kinds of result
///
/// - **`anyhow::Result<()>`** is a different type, so wrap the call: `.lead(|leadership| Ok(job(&leadership)?))`.
///   [`Builder::lead`](crate::election::Builder::lead) has an example.
/// - **`Box<dyn Error>`** is neither `Send` nor `Sync`, so `?` cannot convert it. Change your function to return
///   `Box<dyn Error + Send + Sync>`. If you cannot, convert its error to a string, but never the error of `check` or `sleep`.
///
/// ```
/// use std::error::Error;
/// use taskrunner::election::{Leadership, WorkResult};
///
/// fn load_rates() -> Result<Vec<f64>, Box<dyn Error>> {
///     Err("the file is missing".into())
/// }
///
/// fn job(leadership: Leadership) -> WorkResult {
///     leadership.check()?;
///     let rates = load_rates().map_err(|error| error.to_string())?;
///     println!("{} rates", rates.len());
///     Ok(())
/// }
///
/// assert_eq!(job(Leadership::for_test(1)).unwrap_err().to_string(), "the file is missing");
/// ```
pub type WorkResult = Result<(), Box<dyn StdError + Send + Sync>>;

/// An error of the election. Its message says what failed, why, and what to do.
///
/// Branch on its [`kind`](Error::kind), not on the message. [`ErrorKind`] may get more variants, so a `match` needs a `_` arm.
///
/// An elector reports failed calls to Redis to [`on_error`](crate::election::Builder::on_error), and tries again by itself.
/// An attempt that finds another leader is not a failure.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use taskrunner::election::{Elector, Error, ErrorKind, MemoryStore};
///
/// fn await_turn(elector: &Elector, timeout: Duration) -> Result<&'static str, Error> {
///     match elector.wait_for_leadership(timeout) {
///         Ok(_leadership) => Ok("leading"),
///         Err(error) => match error.kind() {
///             // Another instance leads, or `source()` has an error from Redis.
///             ErrorKind::Timeout => Ok("standing by"),
///             ErrorKind::Stopped => Ok("shutting down"),
///             _ => Err(error),
///         },
///     }
/// }
///
/// let store = MemoryStore::new();
/// let first = Elector::builder(&store, "invoices").start()?;
/// assert_eq!(await_turn(&first, Duration::from_secs(10))?, "leading");
///
/// let second = Elector::builder(&store, "invoices").start()?;
/// assert_eq!(await_turn(&second, Duration::from_millis(10))?, "standing by");
/// second.stop()?;
/// assert_eq!(await_turn(&second, Duration::from_secs(10))?, "shutting down");
/// first.stop()?;
/// # Ok::<(), Error>(())
/// ```
#[derive(Clone)]
pub struct Error {
    kind: ErrorKind,
    operation: Option<Operation>,
    /// The callback that panicked, if this reports a panic.
    panicked: Option<&'static str>,
    /// Whether a run was not recorded because the store does not know its term.
    is_term_unknown: bool,
    /// Includes the causes, so that showing an error runs no user code.
    message: Arc<str>,
    /// Shared, because every subscription gets a clone of the error.
    source: Option<Arc<Cause>>,
}

/// What a caller can do about an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The store could not be reached, did not answer in time, or is temporarily unavailable. The elector
    /// tries again.
    Transient,
    /// The server is a replica, or another node of the cluster has the group. The elector connects again.
    WrongNode,
    /// An option, the URL, a password or a key's type is wrong, or a permission is missing. Retrying does not
    /// help until somebody fixes that.
    Permanent,
    /// A thread, a callback, a release guard or the leader work has not finished in time.
    Overrun,
    /// A wait has timed out, or [`health`](crate::election::Elector::health) has found that the elector
    /// hangs.
    Timeout,
    /// The elector has been stopped.
    Stopped,
    /// A callback, the leader work or a job that held a guard has panicked.
    Panicked,
    /// The leader's job has returned an error, has called [`fail`](crate::election::Leadership::fail), or has missed its
    /// [`heartbeat`](crate::election::Builder::heartbeat).
    Failed,
    /// This instance does not lead, or its term has ended.
    NotLeading,
    /// The system refused a thread, a file descriptor or random bytes.
    System,
    /// A thread of the elector has panicked, or a fork has left its threads behind. It never leads again; drop it.
    Crashed,
}

/// The store operation that an [`Error`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Operation {
    /// Looking up the server's name, connecting and logging in. The operation that needed the connection was not sent.
    Connect,
    /// Trying to win the lease.
    Acquire,
    /// Extending this instance's lease.
    Renew,
    /// Deleting this instance's lease.
    Release,
    /// Subscribing to release notifications.
    Subscribe,
    /// Reading who holds the lease, or a group's record.
    Look,
    /// Asking the leader to step down.
    Resign,
    /// Recording a run, a due time or a checkpoint.
    Record,
    /// Updating this instance's membership in a sharded group.
    Register,
}

impl Operation {
    /// The operation's name in the command line's JSON, which is a stable interface. `Subscribe` is named `wake` there.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connect => "connect",
            Self::Acquire => "acquire",
            Self::Renew => "renew",
            Self::Release => "release",
            Self::Subscribe => "wake",
            Self::Look => "look",
            Self::Resign => "resign",
            Self::Record => "record",
            Self::Register => "register",
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Error {
    /// What a caller can do about it.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The store operation that failed, if it was one.
    #[must_use]
    pub fn operation(&self) -> Option<Operation> {
        self.operation
    }

    /// An error without a source. A very long message is abridged, unless it may quote the user's own error or panic.
    pub(crate) fn new(kind: ErrorKind, message: impl Into<Arc<str>>) -> Self {
        let message = match kind {
            // The user needs these in full. Other messages are long only if they repeat a huge name.
            ErrorKind::Failed | ErrorKind::Panicked => message.into(),
            _ => abridged(&message.into(), MAX_MESSAGE_CHARS).into(),
        };
        Self { kind, operation: None, panicked: None, is_term_unknown: false, message, source: None }
    }

    fn with_operation(self, operation: Operation) -> Self {
        Self { operation: Some(operation), ..self }
    }

    fn with_source(self, source: impl StdError + Send + Sync + 'static) -> Self {
        self.with_cause(Cause::Ours(Box::new(source)))
    }

    pub(crate) fn with_optional_source(self, source: Option<impl StdError + Send + Sync + 'static>) -> Self {
        match source {
            Some(source) => self.with_source(source),
            None => self,
        }
    }

    /// Adds what holds a late job up, if it is in `interruptible`.
    pub(crate) fn with_call_stage(self, call: Option<CallStage>) -> Self {
        let Some(call) = call else { return self };
        Self { message: format!("{}; {}", self.message, call.explanation()).into(), ..self }
    }

    /// Sets the source, and appends its text to the message now, so that showing the error later runs no user code.
    fn with_cause(self, cause: Cause) -> Self {
        Self {
            message: with_causes(&self.message, cause.error()).into(),
            source: Some(Arc::new(cause)),
            ..self
        }
    }

    /// An option or an argument is invalid, so trying again cannot help.
    pub(crate) fn options(message: impl Into<Arc<str>>) -> Self {
        Self::new(ErrorKind::Permanent, message)
    }

    pub(crate) fn system(
        message: impl Into<Arc<str>>,
        source: impl StdError + Send + Sync + 'static,
    ) -> Self {
        Self::new(ErrorKind::System, message).with_source(source)
    }

    /// A session with the store could not be opened.
    pub(crate) fn session(error: std::io::Error) -> Self {
        Self::system("could not open a session with the store; too many files may be open", error)
    }

    pub(crate) fn thread_refused(name: &str, error: std::io::Error) -> Self {
        Self::system(format!("could not spawn the thread {name}; the system's limits may be reached"), error)
    }

    /// `Elector::run` is called although there is this other leader work.
    pub(crate) fn run_beside(other_work: &str) -> Self {
        Self::options(format!(
            "run() is called beside {other_work}, but a term has only one job; start its work with Leadership::spawn, \
             or give it an elector and a group of its own"
        ))
    }

    pub(crate) fn stopped() -> Self {
        Self::new(ErrorKind::Stopped, "the elector has been stopped; build a new one to contend again")
    }

    pub(crate) fn crashed() -> Self {
        let message =
            "a thread of the elector has panicked, so this instance never leads again; build a new elector";
        Self::new(ErrorKind::Crashed, message)
    }

    pub(crate) fn forked() -> Self {
        let message = "this process has forked since start(), and a fork copies no threads, so this instance cannot win or renew a lease; \
             call start() after forking or daemonizing";
        Self::new(ErrorKind::Crashed, message)
    }

    pub(crate) fn hangs(group: &str) -> Self {
        let message = format!(
            "the thread that decides for group {group:?} hangs, so this instance cannot lead; is the machine overloaded?"
        );
        Self::new(ErrorKind::Timeout, message)
    }

    pub(crate) fn timeout(waited: Duration) -> Self {
        Self::new(ErrorKind::Timeout, format!("this instance did not become the leader within {waited:?}"))
    }

    /// The term with this token has ended. The source is a marker, by which [`is_end_of_term`](Self::is_end_of_term)
    /// recognizes this error even after the user's code has wrapped it.
    pub(crate) fn not_leading(token: u64) -> Self {
        let error = Self::new(ErrorKind::NotLeading, format!("the term with token {token} has ended"));
        Self { source: Some(Arc::new(Cause::Ours(Box::new(TermEnded(token))))), ..error }
    }

    /// Whether an error of leader work only says that the term with this token has ended, however it was wrapped.
    pub(crate) fn is_end_of_term(error: &(dyn StdError + 'static), token: u64) -> bool {
        let mut causes = std::iter::successors(Some(error), |&error| error.source());
        causes.any(|cause| cause.downcast_ref() == Some(&TermEnded(token)))
    }

    /// A fenced write was rejected. This is [`not_leading`](Self::not_leading) with the cause in its message, so leader
    /// work that returns it does not count as failed.
    pub(crate) fn fence_rejected(token: u64, cause: &str) -> Self {
        let message = format!("the term with token {token} has ended: {cause}");
        Self { message: message.into(), ..Self::not_leading(token) }
    }

    /// The elector renews its lease, but the server of a fenced write has an outdated copy.
    pub(crate) fn fenced_on_old_primary() -> Self {
        let message = "the fenced write did not run, because its server has missed the lease's renewals, \
             as the old primary does after a failover; reconnect to the current primary";
        Self::new(ErrorKind::Transient, message)
    }

    /// The elector holds its lease, but the database of a fenced write has no trace of the group.
    pub(crate) fn fenced_elsewhere() -> Self {
        let message = "the fenced write did not run, because the lease is on another server or in another database; \
             after a failover, reconnect to the current primary; for data that is kept elsewhere, use Fence::by_key";
        Self::new(ErrorKind::Transient, message)
    }

    /// A fenced write has failed on the user's connection. The message has advice for the usual causes.
    pub(crate) fn fenced_write(error: redis::RedisError) -> Self {
        let code = error.code().map(|code| ErrorCode::parse(code, error.detail().unwrap_or_default()));
        let kind = if is_transient(&error, code) { ErrorKind::Transient } else { ErrorKind::Permanent };

        let is_dropped = error.is_connection_dropped();
        let message = match code {
            Some(ErrorCode::CrossSlot) => {
                "the fenced write spans several slots; give all keys the tag from Leadership::hash_tag(), \
                 or use Fence::by_key and one tag of your own"
            }
            Some(ErrorCode::ReadOnly | ErrorCode::MasterDown) => {
                "the fenced write reached a replica; after a failover, reconnect to the current primary"
            }
            Some(ErrorCode::NoReplicas) => {
                "the fenced write reached a server with too few replicas; after a failover, reconnect to the current primary"
            }
            Some(ErrorCode::Moved) => {
                "the fenced write reached the wrong node; after a failover or resharding, reconnect to the slot's primary"
            }
            _ if error.is_timeout() => {
                "the fenced write got no reply in time, and may still run; reconnect before the next one"
            }
            _ if is_dropped => {
                "the fenced write lost its connection; after a failover or restart, reconnect to the current primary"
            }
            _ => "the fenced write failed",
        };
        let failed = Self::new(kind, message);
        if is_dropped {
            // The message names this cause, and the `redis` crate's error already has its text twice in its chain.
            Self { source: Some(Arc::new(Cause::Ours(Box::new(error)))), ..failed }
        } else {
            failed.with_source(error)
        }
    }

    /// The callback of this name, or the leader work, has panicked.
    pub(crate) fn panicked(callback: &'static str, panic: &str) -> Self {
        let error = Self::new(ErrorKind::Panicked, format!("{callback} panicked: {panic}"));
        Self { panicked: Some(callback), ..error }
    }

    /// The leader work has returned this error.
    pub(crate) fn work_failed(error: Box<dyn StdError + Send + Sync>) -> Self {
        Self::new(ErrorKind::Failed, "the leader work failed").with_cause(Cause::Users(Some(error)))
    }

    pub(crate) fn silent(max_silence: Duration) -> Self {
        let message = format!(
            "the leader work hangs: it has not called alive() within its heartbeat of {max_silence:?}"
        );
        Self::new(ErrorKind::Failed, message)
    }

    /// The job has missed its heartbeat while it waited in `interruptible`.
    pub(crate) fn silent_in_call(max_silence: Duration) -> Self {
        let message = format!(
            "the leader work hangs or is idle in interruptible(): it has not called alive() within its heartbeat of \
             {max_silence:?}, and waiting there is no sign of life; if the job can be idle for that long, give the call \
             a shorter timeout and call alive() after it, or raise heartbeat"
        );
        Self::new(ErrorKind::Failed, message)
    }

    pub(crate) fn guard_panicked() -> Self {
        Self::new(ErrorKind::Panicked, "the leader work panicked while it held a release guard")
    }

    pub(crate) fn thread_panicked() -> Self {
        Self::new(ErrorKind::Panicked, "the job panicked on a thread that owned its Leadership")
    }

    pub(crate) fn run_abandoned() -> Self {
        let message = "this instance has no leader work, because run() has panicked or failed; call it again, or stop the elector";
        Self::new(ErrorKind::Panicked, message)
    }

    /// An instance's work has repeatedly failed on shards that run well elsewhere.
    pub(crate) fn keeps_failing(group: &str) -> Self {
        let message = format!(
            "the work on this instance keeps failing for shards of group {group:?} that run on other instances, \
             so it is offered them ever more rarely; the earlier errors of its leader work say why"
        );
        Self::new(ErrorKind::Failed, message)
    }

    /// An instance of a sharded group is not ready in time. `cause` is an error from that time.
    pub(crate) fn not_ready(group: &str, waited: Duration, cause: Option<Self>) -> Self {
        let message =
            format!("this instance has not joined group {group:?} and acquired its shards within {waited:?}");
        Self::new(ErrorKind::Timeout, message).with_optional_source(cause)
    }

    /// A job has waited this long for the callback of this name. `consequence` says what becomes of the job.
    pub(crate) fn callback_blocks(callback: &str, waited: Duration, consequence: &str) -> Self {
        let message = format!(
            "{callback} has not returned within {waited:.0?}, and {consequence}; \
             run a long job with lead() or Leadership::spawn, and restart this process if it hangs"
        );
        Self::new(ErrorKind::Overrun, message)
    }

    /// `on_demote` has panicked while the release was waiting for it to stop the job.
    pub(crate) fn clean_up_unfinished(token: u64) -> Self {
        let message =
            format!("the job of the term with token {token} may still run, because on_demote has panicked");
        Self::new(ErrorKind::Overrun, message)
    }

    /// `clean_up` names the user's function that has panicked while stopping a job. The job held no release guard, so
    /// nothing will ever show that it has ended.
    pub(crate) fn job_unstopped(group: &str, token: u64, clean_up: &str) -> Self {
        let message = format!(
            "the job of group {group:?} with token {token} may still run, because {clean_up} has panicked; \
             restart this process; a job that is started with Leadership::spawn needs no restart"
        );
        Self::new(ErrorKind::Overrun, message)
    }

    pub(crate) fn dropped_by_panic() -> Self {
        Self::new(ErrorKind::Panicked, "the thread that owned the elector panicked")
    }

    /// Whether this reports a panic of the callback of this name. A panic of `on_error` must not be passed to `on_error`,
    /// which could go on for ever.
    pub(crate) fn is_panic_of(&self, callback: &str) -> bool {
        self.panicked == Some(callback)
    }

    /// The user's code has outlived its grace period, and its term ended `since_end` ago.
    pub(crate) fn overrun(
        token: u64,
        since_end: Duration,
        hold: Hold,
        keeps_lease: bool,
        call: Option<CallStage>,
    ) -> Self {
        let unfinished = describe_unfinished(hold);
        let consequence = if keeps_lease {
            "this instance keeps the lease until it ends, so no other can take over; restart this process if it hangs"
        } else {
            "this instance does not contend until it ends, and the job may run twice; \
             restart this process if it hangs, or raise grace_period if the clean-up needs more time"
        };
        let advice = match (call, hold) {
            (Some(call), _) => call.explanation(),
            (None, Hold::OnPromote) => {
                "on_demote is called only after it, so end a loop with Leadership::check, and run it with lead() or Leadership::spawn"
            }
            (None, Hold::Callbacks) => "set wait_for_callbacks(false) if the callbacks only notify",
            (None, _) => "Leadership::interruptible ends a blocking call with its term",
        };
        let message = format!(
            "{unfinished} {since_end:.1?} after the term with token {token} ended; {consequence}; {advice}"
        );
        Self::new(ErrorKind::Overrun, message)
    }

    /// Threads still run at the end of a stop. `running` has one description for each thread, and the message merges
    /// adjacent duplicates. `stop_error` is any other failure of the stop.
    pub(crate) fn threads_left(group: &str, running: &[&str], stop_error: Option<Self>) -> Self {
        let mut kinds: Vec<&str> = running.to_vec();
        kinds.dedup();
        let message = format!(
            "stopped the elector of group {group:?}, but {} of its threads did not end in time: {} still running",
            running.len(),
            kinds.join(", "),
        );
        Self::new(ErrorKind::Overrun, message).with_optional_source(stop_error)
    }

    /// A lease is left to expire, because its job has not ended or its release has failed.
    ///
    /// - `token` is `None` if an unanswered acquire may or may not have won the lease.
    /// - `unfinished` is the user's code that still holds the release back, if any.
    /// - `error` is why the last release failed.
    pub(crate) fn unreleased(
        group: &str,
        token: Option<u64>,
        expires_in: Duration,
        unfinished: Option<Hold>,
        error: Option<CallError>,
    ) -> Self {
        let (kind, why) = match (unfinished, &error) {
            (Some(hold), _) => (ErrorKind::Overrun, describe_unfinished(hold)),
            (None, Some(error)) => (error.class().into(), "the release failed"),
            (None, None) => (ErrorKind::Transient, "the store did not answer in time"),
        };
        let message = match token {
            Some(token) => format!(
                "the lease of group {group:?} with token {token} was not released, because {why}; \
                 it expires within {expires_in:.1?}",
            ),
            None => format!(
                "an unanswered attempt may have won the lease of group {group:?}, which was not released, because {why}; \
                 it would expire within {expires_in:.1?}",
            ),
        };
        Self::new(kind, message).with_operation(Operation::Release).with_optional_source(error)
    }

    /// An operation on the lease of this group failed.
    pub(crate) fn store(operation: Operation, group: &str, error: CallError) -> Self {
        let action = match operation {
            Operation::Connect => "connect to the store of",
            Operation::Acquire => "acquire the lease of",
            Operation::Renew => "renew the lease of",
            Operation::Release => "release the lease of",
            Operation::Subscribe => "subscribe to the release notifications of",
            Operation::Look => "look up the leader of",
            Operation::Resign => "ask the leader to step down in",
            Operation::Record => "record the run of",
            Operation::Register => "update the membership of",
        };
        Self::call_failed(operation, format!("could not {action} group {group:?}"), error)
    }

    /// The source of a timeout, if the last operation on the lease has failed.
    pub(crate) fn store_failing(group: &str, error: CallError) -> Self {
        Self::new(error.class().into(), format!("the last request for group {group:?} failed"))
            .with_source(error)
    }

    /// A run was not recorded, although no call has failed.
    pub(crate) fn run_unrecorded(group: &str, cause: &str) -> Self {
        let message = format!("could not record the run of group {group:?}: {cause}");
        Self::new(ErrorKind::Transient, message).with_operation(Operation::Record)
    }

    /// A run was not recorded, because its connection has reached a server that does not know the term.
    pub(crate) fn term_unknown(group: &str) -> Self {
        let error = Self::run_unrecorded(group, "the store no longer has this term, as after a loss of data");
        Self { is_term_unknown: true, ..error }
    }

    pub(crate) fn is_term_unknown(&self) -> bool {
        self.is_term_unknown
    }

    /// The leader of `every` gives up its term, because its job keeps failing with `cause`.
    pub(crate) fn locked_out(message: &str, cause: Self) -> Self {
        Self::new(cause.kind, message).with_source(cause)
    }

    /// The job of `every` has succeeded, and its term has ended before the store knew that.
    pub(crate) fn success_unrecorded(cause: Self) -> Self {
        let error = Self::new(cause.kind, "a run has succeeded, but another instance may repeat it");
        error.with_operation(Operation::Record).with_source(cause)
    }

    /// A call about a group's records has failed. `action` completes "could not … group", as "list the shards of" does.
    pub(crate) fn reading(action: &str, group: &str, error: CallError) -> Self {
        Self::call_failed(Operation::Look, format!("could not {action} group {group:?}"), error)
    }

    pub(crate) fn saving_checkpoint(group: &str, error: CallError) -> Self {
        Self::call_failed(
            Operation::Record,
            format!("could not save the checkpoint of group {group:?}"),
            error,
        )
    }

    pub(crate) fn listing(error: CallError) -> Self {
        Self::call_failed(Operation::Look, "could not list the groups", error)
    }

    fn call_failed(operation: Operation, message: impl Into<Arc<str>>, error: CallError) -> Self {
        Self::new(error.class().into(), message).with_operation(operation).with_source(error)
    }

    /// The store has answered, but its answer shows a problem that a person must fix, such as a lease without an expiry.
    pub(crate) fn misconfigured(operation: Operation, message: String) -> Self {
        Self::options(message).with_operation(operation)
    }
}

/// Names the user's code that keeps a lease from being released.
fn describe_unfinished(hold: Hold) -> &'static str {
    match hold {
        Hold::OnPromote => "on_promote has not returned",
        Hold::LeaderWork => "the leader work still runs",
        Hold::Guard => "a spawned job or a release guard has not finished",
        Hold::Callbacks => "on_demote has not returned",
        Hold::PanickedCallback => "on_demote has panicked",
        Hold::Reader | Hold::UnreadDemotion => "the reader of on_demote() has not dropped its Demotion",
    }
}

/// Whether a fenced write that has failed with this error may succeed later.
fn is_transient(error: &redis::RedisError, code: Option<ErrorCode>) -> bool {
    // `Parse` includes a reply that does not convert to the caller's type, which no retry fixes.
    if error.kind() == redis::ErrorKind::Parse {
        return false;
    }
    // These server states are temporary, even where the `redis` crate would not retry.
    let is_server_unready = matches!(
        code,
        Some(ErrorCode::ReadOnly | ErrorCode::OutOfMemory | ErrorCode::Busy | ErrorCode::NoReplicas)
    );
    let crate_would_retry = !matches!(error.retry_method(), redis::RetryMethod::NoRetry);
    error.is_io_error() || is_server_unready || crate_would_retry
}

/// The source of a `NotLeading` error, with the term's token. Wrappers such as a boxed `anyhow::Error` hide the type of
/// the error that they contain, but pass on its source.
#[derive(Debug, PartialEq)]
struct TermEnded(u64);

impl fmt::Display for TermEnded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("stop its work")
    }
}

impl StdError for TermEnded {}

/// Lets calls that take a store also take a URL, whose conversion can fail.
impl From<Infallible> for Error {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

/// Lets a function that returns an `io::Result` use `?` on [`check`](crate::election::Leadership::check) and the like. The end
/// of a term is still recognized as such.
impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

impl From<ErrorClass> for ErrorKind {
    fn from(class: ErrorClass) -> Self {
        match class {
            ErrorClass::Transient => Self::Transient,
            ErrorClass::WrongNode => Self::WrongNode,
            ErrorClass::Permanent => Self::Permanent,
        }
    }
}

/// The message and its causes in one line. An error or a panic of your own code is included in full.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// The same text, because a program whose `main` returns the error prints this.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source.as_ref()?.error()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::Outcome;

    /// The `redis` crate's error and its own source have the same text.
    #[test]
    fn a_fenced_write_that_lost_its_connection_adds_no_copy_of_its_cause() {
        let closed = redis::RedisError::from(std::io::Error::from(std::io::ErrorKind::UnexpectedEof));
        let error = Error::fenced_write(closed);
        assert!(error.to_string().contains("lost its connection"), "{error}");
        assert!(error.source().is_some_and(|source| source.is::<redis::RedisError>()));
        let chain = format!("{:#}", anyhow::Error::new(error));
        assert_eq!(chain.matches("unexpected end of file").count(), 2, "{chain}");
    }

    #[test]
    fn an_error_names_the_act_the_object_and_the_cause_once_each() {
        let cause = CallError::new(Outcome::Refused, ErrorClass::Permanent, "NOPERM this user may not");
        let error = Error::store(Operation::Renew, "demo", cause);
        assert_eq!(error.kind(), ErrorKind::Permanent);
        assert_eq!(error.operation(), Some(Operation::Renew));
        let text = "could not renew the lease of group \"demo\": NOPERM this user may not";
        assert_eq!((error.to_string(), format!("{error:?}")), (text.to_owned(), text.to_owned()));
    }
}
