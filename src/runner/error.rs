//! The error of every fallible call of the task queue, and of its callbacks.

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;

use crate::base::{MAX_MESSAGE_CHARS, abridged, with_causes};
use crate::election;
use crate::redis::{CallError, ErrorClass, Outcome};

/// An error of the task queue. Its message says what failed, why, and what to do.
///
/// Branch on its [`kind`](Error::kind), not on the message. [`ErrorKind`] may get more variants, so a `match` needs a `_` arm.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use taskrunner::runner::{Client, Error, ErrorKind, Task, TestClient};
///
/// fn request_export(client: &Client, customer: &str) -> Result<&'static str, Error> {
///     let export = Task::<String>::new("export").unique_by(Duration::from_secs(3600), String::clone);
///     match export.dispatch(client, customer) {
///         Ok(_id) => Ok("started"),
///         Err(error) => match error.kind() {
///             ErrorKind::Duplicate => Ok("already under way"),
///             ErrorKind::Transient => Ok("not started; try again"),
///             // Redis may have stored the task, although no reply came.
///             ErrorKind::Unknown => Ok("may have started"),
///             _ => Err(error),
///         },
///     }
/// }
///
/// let client = TestClient::new();
/// assert_eq!(request_export(&client, "acme")?, "started");
/// assert_eq!(request_export(&client, "acme")?, "already under way");
/// # Ok::<(), Error>(())
/// ```
#[derive(Clone)]
pub struct Error(Arc<ErrorData>);

#[derive(Clone)]
struct ErrorData {
    kind: ErrorKind,
    message: String,
    source: Option<Arc<dyn StdError + Send + Sync>>,
    /// Printed after the causes.
    advice: Option<String>,
}

/// What a caller can do about an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Redis is unreachable or temporarily unavailable, and the call had no effect. Try again.
    Transient,
    /// No reply came in time, so the command may have been carried out or may still be; or too few replicas
    /// [confirmed](super::ClientBuilder::wait_for_replicas) a task. Trying again may do it twice.
    ///
    /// A change of a stored schedule that fails halfway has this kind too. It is safe to repeat.
    Unknown,
    /// An option, the URL, a password or a key's type is wrong, a permission is missing, or the call exceeds
    /// the server's size limit. Retrying does not help until somebody fixes that.
    Permanent,
    /// A unique task was not dispatched, because one with its key has not ended.
    Duplicate,
    /// No task of this name is declared here, or the group has no schedule of this name.
    UnknownTask,
    /// The payload could not be written as JSON, could not be read as the type that the task takes, or is too long.
    Payload,
    /// A task returned an error. It is retried, or has failed permanently.
    Failed,
    /// A task or a callback panicked.
    Panicked,
    /// A task left the queue without having succeeded: it became a dead letter, or somebody deleted its entry
    /// or the consumer group. The kind also reports that the leader has deleted old dead letters, or that a
    /// batch has expired or does not exist.
    Lost,
    /// A task has timed out, or a task, a thread or a closure that the leader calls has not ended in time.
    Overrun,
    /// The running task should end, because somebody has cancelled it or another instance has taken it over.
    Cancelled,
    /// The task runner is stopping, or has stopped.
    Stopped,
    /// The system refused a thread, a descriptor or random bytes, or a thread of the task runner panicked.
    System,
}

impl Error {
    /// What a caller can do about it.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self(Arc::new(ErrorData { kind, message: message.into(), source: None, advice: None }))
    }

    pub(crate) fn with(
        kind: ErrorKind,
        message: impl Into<String>,
        source: impl StdError + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(ErrorData {
            kind,
            message: message.into(),
            source: Some(Arc::new(source)),
            advice: None,
        }))
    }

    /// A call of the server that failed. `action` continues the sentence "could not".
    pub(crate) fn call(action: impl Into<String>, error: CallError) -> Self {
        let kind = match (error.outcome(), error.class()) {
            (Outcome::Unknown, _) => ErrorKind::Unknown,
            (_, ErrorClass::Permanent) => ErrorKind::Permanent,
            _ => ErrorKind::Transient,
        };
        Self::with(kind, format!("could not {}", action.into()), error)
    }

    /// Whether the same call may work later. A refused login is permanent, but says nothing about the call or its keys.
    pub(crate) fn may_pass(&self) -> bool {
        self.kind() != ErrorKind::Permanent || election::is_connect_error(self)
    }

    /// Whether the server has refused the call for its size.
    pub(crate) fn is_too_large(&self) -> bool {
        self.source().and_then(|source| source.downcast_ref()).is_some_and(CallError::is_too_large)
    }

    /// A failed look-up of the leader. The election's own message is complete, so nothing is added to it.
    pub(crate) fn looked_up(error: election::Error) -> Self {
        Self::with(kind_of(&error), error.to_string(), error)
    }

    /// Adds to the message what follows from the error, in front of the causes.
    pub(crate) fn and(mut self, consequence: &str) -> Self {
        Arc::make_mut(&mut self.0).message.push_str(consequence);
        self
    }

    /// Turns the error of one step into that of a call which is half done.
    pub(crate) fn half_done(mut self, kind: ErrorKind, advice: String) -> Self {
        let data = Arc::make_mut(&mut self.0);
        data.kind = kind;
        data.advice = Some(advice);
        self
    }

    pub(crate) fn options(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Permanent, message)
    }

    pub(crate) fn stopped() -> Self {
        Self::new(ErrorKind::Stopped, "the task runner has been stopped; build a new one")
    }

    /// The system refused `what`.
    pub(crate) fn system(what: &str, error: std::io::Error) -> Self {
        Self::with(ErrorKind::System, format!("the system refused {what}"), error)
    }
}

fn kind_of(error: &election::Error) -> ErrorKind {
    match error.kind() {
        election::ErrorKind::Transient | election::ErrorKind::WrongNode => ErrorKind::Transient,
        election::ErrorKind::Permanent => ErrorKind::Permanent,
        election::ErrorKind::Overrun | election::ErrorKind::Timeout => ErrorKind::Overrun,
        election::ErrorKind::Stopped => ErrorKind::Stopped,
        election::ErrorKind::Panicked => ErrorKind::Panicked,
        _ => ErrorKind::System,
    }
}

impl From<election::Error> for Error {
    fn from(error: election::Error) -> Self {
        Self::with(kind_of(&error), "the election of the task runner's leader failed", error)
    }
}

/// The message and its causes in one line. An error or a panic of your own code is included in full.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = match self.kind() {
            // These can quote the user's error or panic. The others are long only if they repeat a huge name or key.
            ErrorKind::Failed | ErrorKind::Panicked | ErrorKind::Payload => self.0.message.as_str().into(),
            _ => abridged(&self.0.message, MAX_MESSAGE_CHARS),
        };
        f.write_str(&with_causes(&message, self.source()))?;
        match &self.0.advice {
            Some(advice) => write!(f, "; {}", abridged(advice, MAX_MESSAGE_CHARS)),
            None => Ok(()),
        }
    }
}

/// The same text as `Display`, because a program prints it when its `main` returns the error.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source.as_ref().map(|source| &**source as &(dyn StdError + 'static))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::{MemoryStore, RedisStore, inspect};

    #[test]
    fn a_clone_takes_additions_and_leaves_the_original_alone() {
        let original = Error::with(ErrorKind::Transient, "no", fmt::Error);
        let changed = original.clone().and(", so far").half_done(ErrorKind::Permanent, "go on".to_owned());
        assert_eq!(changed.to_string(), format!("no, so far: {}; go on", fmt::Error));
        assert_eq!((original.kind(), changed.kind()), (ErrorKind::Transient, ErrorKind::Permanent));
        assert_eq!(original.to_string(), format!("no: {}", fmt::Error));
        assert!(changed.source().is_some_and(|source| source.is::<fmt::Error>()));
    }

    #[test]
    fn a_chain_says_what_was_being_done_once() {
        let store = RedisStore::open("redis://127.0.0.1:1/").expect("a good URL");
        let chain = Error::looked_up(inspect(&store, "group").expect_err("nobody listens")).to_string();
        assert!(
            chain.starts_with("could not look up the leader of group \"group\": connecting to"),
            "{chain}"
        );
        assert_eq!(chain.matches("could not").count(), 1, "{chain}");
        assert_eq!(chain.matches("127.0.0.1:1").count(), 1, "{chain}");
        let error = Error::looked_up(inspect(&MemoryStore::new(), "").expect_err("no name"));
        assert_eq!(error.kind(), ErrorKind::Permanent);
        assert_eq!(error.to_string().matches("empty").count(), 1, "{error}");
        assert!(error.source().is_some_and(|source| source.is::<election::Error>()));
    }
}
