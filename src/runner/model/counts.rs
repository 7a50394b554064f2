//! What has happened to a task so far. Each kind of event has its own count, and its own limit in `lifecycle`.

use serde::{Deserialize, Serialize};

use crate::base::{abridged, without_secrets};
use crate::runner::error::{Error, ErrorKind};

/// The field that holds [`Counts`] as JSON. Most tasks do not need it, because the field `retry` has their attempts.
pub(crate) const COUNTS_FIELD: &str = "counts";

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Counts {
    /// Runs, including those lost to crashes. A run that a stop interrupted is not counted.
    pub(crate) attempts: u32,
    /// The attempts that ended without a result. They use up no retries.
    pub(crate) crashes: u32,
    /// How long the task has waited for an instance that can read its payload.
    pub(crate) unreadable_ms: u64,
    /// A limit has held the task back, or a worker has taken its owed lock, before any run had a result. So it can still
    /// expire, although it names its group.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unstarted: bool,
    /// Like `is_unstarted`, after an instance could not read the payload. It is a separate flag in the stored format.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_only_refused: bool,
    /// Keeps the task's order within its key until an instance can read that key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) first_refusal: Option<Arrival>,
    /// Set once the task has failed permanently and the callback for failed tasks has failed, too.
    pub(crate) given_up: Option<GivenUp>,
}

/// How a task without a permit has reached a worker, which decides its order within its key.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Arrival {
    /// The id of its entry.
    pub(crate) entry: String,
    /// It had run or was refused before, so it is older than that entry.
    pub(crate) has_come_back: bool,
}

/// A task that only waits for the callback for failed tasks.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct GivenUp {
    pub(crate) callback_tries: u32,
    /// The value of the field `retry`: at least the last attempt, plus the tries of the callback.
    stored_attempts: u32,
    kind: String,
    error: String,
}

/// The stored names of the kinds that a task's error can have, besides `Failed`.
const KINDS: [(ErrorKind, &str); 3] = [
    (ErrorKind::Panicked, "panicked"),
    (ErrorKind::Payload, "payload"),
    (ErrorKind::UnknownTask, "unknown_task"),
];

impl Counts {
    /// Reads the field of an entry whose task has had `attempts`. In older formats it can be a copy from an earlier
    /// attempt, so it is ignored if its attempts differ.
    pub(super) fn parse(field: Option<&[u8]>, attempts: u32) -> Self {
        let stored = field.and_then(|field| serde_json::from_slice::<Self>(field).ok());
        stored
            .filter(|stored| stored.stored_attempts() == attempts)
            .unwrap_or(Self { attempts, ..Self::default() })
    }

    /// The attempts for the field `retry`.
    pub(crate) fn stored_attempts(&self) -> u32 {
        self.given_up.as_ref().map_or(self.attempts, |given_up| given_up.stored_attempts)
    }

    /// The field, if there is more to store than the attempts.
    pub(crate) fn to_field(&self) -> Option<String> {
        let is_plain = *self == Self { attempts: self.attempts, ..Self::default() };
        (!is_plain).then(|| serde_json::to_string(self).expect("numbers and text are JSON"))
    }

    /// Adds the deliveries of the task's current entry. All but the last have ended without a result.
    pub(super) fn delivered(mut self, deliveries: u32) -> Self {
        self.is_unstarted &= deliveries == 0;
        self.is_only_refused &= deliveries == 0;
        if self.given_up.is_none() {
            self.attempts = self.attempts.saturating_add(deliveries);
            self.crashes = self.crashes.saturating_add(deliveries.saturating_sub(1));
        }
        self
    }

    /// Whether the task was put back without a run, and can still expire.
    pub(super) fn can_expire(&self) -> bool {
        self.is_unstarted || self.is_only_refused
    }

    /// The counts as if the current attempt had not begun.
    pub(crate) fn without_attempt(self) -> Self {
        Self { attempts: self.attempts.saturating_sub(1), ..self }
    }
}

impl GivenUp {
    pub(super) fn new(callback_tries: u32, stored_attempts: u32, error: &Error) -> Self {
        let kind = KINDS.iter().find(|(kind, _)| *kind == error.kind()).map_or("failed", |(_, name)| name);
        Self {
            callback_tries,
            stored_attempts,
            kind: kind.to_owned(),
            error: stored_error(error, MAX_ERROR_CHARS),
        }
    }

    /// The task's own error.
    pub(crate) fn error(&self) -> Error {
        let kind = KINDS.iter().find(|(_, name)| *name == self.kind).map(|(kind, _)| *kind);
        Error::new(kind.unwrap_or(ErrorKind::Failed), &self.error)
    }
}

/// How many characters of its error a dead letter keeps. An error may contain a large payload.
pub(crate) const MAX_ERROR_CHARS: usize = 10_000;

/// An error in at most this many characters. The middle is left out, because the root cause is at the end.
pub(crate) fn stored_error(error: &Error, chars: usize) -> String {
    abridged(&without_secrets(&error.to_string(), &[]), chars).into_owned()
}
