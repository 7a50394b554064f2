//! Why a call has no reply.

use std::error::Error;
use std::fmt;
use std::io;
use std::sync::Arc;

use super::deadline::Deadline;
use super::endpoint::server::Address;
use super::error_code::ErrorCode;
use crate::base::Failure;
use crate::base::with_causes;

/// The end of every error about a command that is refused for its size.
pub(super) const TOO_LARGE: &str =
    "it is too large for this server; send less, or raise proto-max-bulk-len and client-query-buffer-limit";

/// The end of an error about a refused connection.
const NO_SERVER: &str = "; does a Redis server run there?";

/// What may have happened to a command that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing of it was sent.
    NotSent,
    /// The server answered with an error, and did nothing.
    Refused,
    /// It may have been sent, and no reply came: it may still be executed, at any later time.
    Unknown,
}

/// Whether trying again can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorClass {
    /// It can.
    Transient,
    /// It can, on another server: this one is a replica, or another slot's node.
    WrongNode,
    /// It cannot, until somebody changes the server, its users or the URL.
    Permanent,
}

/// Why a call has no reply.
#[derive(Clone, Debug)]
pub struct CallError {
    outcome: Outcome,
    class: ErrorClass,
    code: Option<ErrorCode>,
    is_login_refused: bool,
    is_during_refresh: bool,
    has_late_credentials: bool,
    unreachable_key: Option<Box<str>>,
    /// Boxed to be small: errors are returned by value.
    message: Box<str>,
    source: Option<Arc<dyn Error + Send + Sync>>,
}

impl CallError {
    /// The message names what was done and, if one was reached, to which server, and never a password.
    pub(crate) fn new(outcome: Outcome, class: ErrorClass, message: impl Into<Box<str>>) -> Self {
        Self {
            outcome,
            class,
            code: None,
            is_login_refused: false,
            is_during_refresh: false,
            has_late_credentials: false,
            unreachable_key: None,
            message: message.into(),
            source: None,
        }
    }

    /// An error before anything was sent, which may pass by itself.
    pub(crate) fn not_sent(message: impl Into<Box<str>>) -> Self {
        Self::new(Outcome::NotSent, ErrorClass::Transient, message)
    }

    /// A step before sending has used up its time.
    pub(super) fn too_slow(doing: &str, deadline: &Deadline) -> Self {
        Self::not_sent(format!("{doing} took longer than the {:?} allowed", deadline.allowed()))
    }

    /// Marks a timeout while waiting for credentials to replace those that the server has refused.
    pub(super) fn during_refresh(self, refusal: Self) -> Self {
        Self { is_login_refused: true, is_during_refresh: true, ..self.with_source(refusal) }
    }

    /// Makes a failure to get credentials the cause of a refused login, which can then pass by itself.
    pub(super) fn after_refusal(self, refusal: &Self) -> Self {
        let message = format!("the last credentials no longer work ({refusal})");
        Self::not_sent(message).with_login_refused(true).with_source(self)
    }

    /// Marks a call that has spent its time waiting for credentials.
    pub(super) fn with_late_credentials(self) -> Self {
        Self { has_late_credentials: true, ..self }
    }

    pub(crate) fn with_source(self, source: impl Error + Send + Sync + 'static) -> Self {
        Self { source: Some(Arc::new(source)), ..self }
    }

    /// The same error under a new message, with the old one as its cause.
    pub(super) fn with_context(self, message: String) -> Self {
        Self { message: message.into(), ..self.clone() }.with_source(self)
    }

    pub(crate) fn with_outcome(self, outcome: Outcome) -> Self {
        Self { outcome, ..self }
    }

    pub(crate) fn with_code(self, code: ErrorCode) -> Self {
        Self { code: Some(code), ..self }
    }

    pub(super) fn with_login_refused(self, is_login_refused: bool) -> Self {
        Self { is_login_refused, ..self }
    }

    /// Drops the hint that does not fit a Sentinel.
    pub(super) fn at_sentinel(self) -> Self {
        Self { message: self.message.trim_end_matches(NO_SERVER).into(), ..self }
    }

    /// Replaces that hint for a server that Sentinels or a cluster have named, whose address is not the user's mistake.
    pub(super) fn at_named_primary(self) -> Self {
        let Some(refusal) = self.message.strip_suffix(NO_SERVER) else { return self };
        Self {
            message: format!("{refusal}; that primary may be down, and a failover under way").into(),
            ..self
        }
    }

    /// Notes the key of a call to a cluster, if the call has not reached that key's node.
    pub(super) fn about_cluster_key(self, key: &str) -> Self {
        let unreachable_key = (self.outcome == Outcome::NotSent).then(|| key.into());
        Self { unreachable_key, ..self }
    }

    /// A key on the cluster node that this call has not reached.
    pub(crate) fn unreachable_key(&self) -> Option<&str> {
        self.unreachable_key.as_deref()
    }

    /// For a [retry](crate::base::retry), with the error that `explain` makes of this one.
    pub(crate) fn into_failure<E>(self, explain: impl FnOnce(Self) -> E) -> Failure<E> {
        match self.class() {
            ErrorClass::Permanent => Failure::Final(explain(self)),
            _ => Failure::Passing(explain(self)),
        }
    }

    /// Whether the server has refused the command, and will until somebody changes a setting.
    pub(crate) fn is_refused_for_good(&self) -> bool {
        self.outcome() == Outcome::Refused && self.class() == ErrorClass::Permanent
    }

    /// Whether no working server was found: the connection has failed, or the server is still loading its data.
    pub(crate) fn found_no_server(&self) -> bool {
        let is_refusal = self.outcome == Outcome::Refused && self.code() != Some(ErrorCode::Loading);
        !is_refusal && !self.needs_long_pause()
    }

    /// Whether the server refused the user or the password. Other servers would do the same, and trying them can lock the
    /// user out.
    pub(super) fn is_login_refused(&self) -> bool {
        self.is_login_refused
    }

    /// Whether the credentials have just expired, and new ones are being fetched. That lasts a few seconds at most.
    pub(crate) fn is_during_refresh(&self) -> bool {
        self.is_during_refresh
    }

    /// Whether a quick retry is useless or harmful. After a refused login, each retry may call the function for credentials.
    pub(crate) fn needs_long_pause(&self) -> bool {
        self.class == ErrorClass::Permanent || (self.is_login_refused && !self.is_during_refresh)
    }

    /// Whether this error or one of its sources is a call that has spent its time waiting for credentials.
    pub(crate) fn is_due_to_late_credentials(error: &(dyn Error + 'static)) -> bool {
        let mut causes = std::iter::successors(Some(error), |&error| error.source());
        causes.any(|cause| cause.downcast_ref::<Self>().is_some_and(|call| call.has_late_credentials))
    }

    /// What may have happened to the command.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        self.outcome
    }

    /// Whether trying again can help.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        self.class
    }

    /// The code of the server's error reply, if one has caused this.
    pub(crate) fn code(&self) -> Option<ErrorCode> {
        Self::code_in(self)
    }

    /// The code of the server's error reply, if one is this error or among its sources.
    pub(crate) fn code_in(error: &(dyn Error + 'static)) -> Option<ErrorCode> {
        let mut causes = std::iter::successors(Some(error), |&error| error.source());
        causes.find_map(|cause| cause.downcast_ref::<Self>()?.code)
    }

    /// Whether the server has refused a command for its size.
    pub(crate) fn is_too_large(&self) -> bool {
        self.code == Some(ErrorCode::TooLarge)
    }

    /// Whether the server has refused a command because it has reached `maxmemory`.
    #[cfg(feature = "runner")]
    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.outcome() == Outcome::Refused && self.code() == Some(ErrorCode::OutOfMemory)
    }
}

/// The message and its causes in one line.
impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&with_causes(&self.message, self.source()))
    }
}

impl Error for CallError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.source.as_ref().map(|source| &**source as &(dyn Error + 'static))
    }
}

/// The error of a step during which a connection failed: what was done, and with which server.
pub(super) fn failed(
    outcome: Outcome,
    doing: &str,
    address: &Address,
    error: io::Error,
    deadline: &Deadline,
) -> CallError {
    let new = |message: String| CallError::new(outcome, ErrorClass::Transient, message);
    match error.kind() {
        // The system's own timeout has a number.
        io::ErrorKind::TimedOut if error.raw_os_error().is_none() => {
            new(format!("{doing} {address} took longer than the {:?} allowed", deadline.allowed()))
        }
        io::ErrorKind::UnexpectedEof => {
            new(format!("{doing} {address} failed: the server closed the connection"))
        }
        io::ErrorKind::ConnectionRefused => new(format!("{doing} {address} was refused{NO_SERVER}")),
        _ if Misconfigured::is(&error) => {
            CallError::new(outcome, ErrorClass::Permanent, format!("{doing} {address} failed"))
                .with_source(error)
        }
        _ => new(format!("{doing} {address} failed")).with_source(error),
    }
}

pub(super) fn is_closed_by_peer(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    )
}

/// Which of two errors to report: one that somebody has to fix rather than one that may pass by itself, else the later one.
pub(super) fn more_useful(first: Option<CallError>, second: CallError) -> Option<CallError> {
    first.filter(|first| first.class() == ErrorClass::Permanent).or(Some(second))
}

/// Why a connection cannot work until somebody changes something, and what that is.
#[derive(Debug)]
pub(super) struct Misconfigured(String);

impl Misconfigured {
    pub(super) fn error(what: impl Into<String>) -> io::Error {
        io::Error::other(Self(what.into()))
    }

    /// Whether an error of a stream is of this kind.
    pub(super) fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.is::<Self>())
    }
}

impl fmt::Display for Misconfigured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for Misconfigured {}
