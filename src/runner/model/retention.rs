//! How long dead letters and finished tasks are kept.

use std::time::Duration;

use crate::base::text::counted;
use crate::runner::error::Error;

/// Limits on a queue's dead letters, for
/// [`Builder::dead_letter_retention`](crate::runner::Builder::dead_letter_retention), or on its finished tasks, for
/// [`Queue::keep_finished`](crate::runner::Queue::keep_finished).
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use taskrunner::runner::Retention;
///
/// let forever = Retention::unlimited();
/// let one_week = Retention::unlimited().max_age(Duration::from_secs(7 * 24 * 60 * 60)).max_count(10_000);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct Retention {
    pub(crate) max_age: Option<Duration>,
    pub(crate) max_count: Option<u64>,
}

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

impl Retention {
    /// Sets no limit, so a dead letter stays until somebody requeues or deletes it.
    pub fn unlimited() -> Self {
        Self { max_age: None, max_count: None }
    }

    /// Deletes those that are older than this. It must not be zero.
    pub fn max_age(self, age: Duration) -> Self {
        Self { max_age: Some(age), ..self }
    }

    /// Deletes the oldest when there are more than this. It must not be zero.
    pub fn max_count(self, count: u64) -> Self {
        Self { max_count: Some(count), ..self }
    }

    pub(crate) fn keeps_nothing(self) -> bool {
        self.max_age == Some(Duration::ZERO) || self.max_count == Some(0)
    }

    /// Refuses zero, which elsewhere often means "no limit".
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.keeps_nothing() {
            return Err(Error::options(
                "a dead_letter_retention limit of zero would delete every dead letter; use Retention::unlimited() to keep them all",
            ));
        }
        Ok(())
    }

    /// Continues the sentence "the stream keeps".
    pub(crate) fn describe(&self) -> String {
        let count = self.max_count.map_or_else(|| "them".to_owned(), |count| count.to_string());
        match self.max_age {
            Some(age) if age.as_nanos() % DAY.as_nanos() == 0 => {
                format!("{count} for {}", counted(age.as_secs() / DAY.as_secs(), "day"))
            }
            Some(age) => format!("{count} for {age:?}"),
            None => count,
        }
    }
}
