//! The errors with which a task fails, and what they say about its next attempt.

use std::error::Error as StdError;
use std::fmt;
use std::time::Duration;

use crate::base::with_causes;

/// The longest time between two attempts, whatever a task asks for.
pub(super) const LONGEST_BACKOFF: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// An error with which a task decides when it is tried again.
///
/// It shows the text of the error that it is made from. It also counts if it is the cause of another error.
///
/// # Examples
///
/// ```
/// use std::error::Error;
/// use std::time::Duration;
/// use taskrunner::runner::{Context, Retry};
///
/// fn charge(_: &Context, order: String) -> Result<(), Box<dyn Error + Send + Sync>> {
///     // No other attempt will find a number here.
///     let order: u64 = order.parse().map_err(Retry::never)?;
///     if order == 17 {
///         return Err(Retry::after(Duration::from_secs(30), "the bank is closed").into());
///     }
///     // After any other error, the task's backoff decides.
///     std::fs::read_to_string("/run/secrets/bank")?;
///     Ok(())
/// }
/// ```
#[derive(Debug)]
pub struct Retry(Decision);

/// What a [`Retry`] says. It is the cause of the `Retry`, since libraries that wrap an error can hide its type, but not that
/// of its cause. It has the same text, which [`with_causes`] shows once.
#[derive(Debug)]
struct Decision {
    next: NextAttempt,
    error: Box<dyn StdError + Send + Sync>,
}

impl Retry {
    /// The task is tried again after this time, at most a year, if it has retries left.
    #[must_use]
    pub fn after(delay: Duration, error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self(Decision { next: NextAttempt::After(delay.min(LONGEST_BACKOFF)), error: error.into() })
    }

    /// The task runs again after this time, at most a year, without using an attempt, as an HTTP 429 asks. This is not
    /// reported as an error, and a task can postpone itself any number of times.
    ///
    /// The task is listed as failing meanwhile. To bound its postponements, put a deadline in the payload.
    #[must_use]
    pub fn postpone(delay: Duration) -> Self {
        let delay = delay.min(LONGEST_BACKOFF);
        Self(Decision {
            next: NextAttempt::Postponed(delay),
            error: format!("postponed by {delay:?}").into(),
        })
    }

    /// The task is given up at once, whatever retries it has left.
    #[must_use]
    pub fn never(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self(Decision { next: NextAttempt::Never, error: error.into() })
    }

    /// The wrapped error, which [middleware](crate::runner::Builder::middleware) can downcast.
    #[must_use]
    pub fn get_ref(&self) -> &(dyn StdError + Send + Sync + 'static) {
        &*self.0.error
    }
}

impl fmt::Display for Retry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl StdError for Retry {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        Some(&self.0)
    }
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl StdError for Decision {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.error.source()
    }
}

/// When a failed task is tried again, if it has retries left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextAttempt {
    /// As its backoff says.
    ByBackoff,
    After(Duration),
    /// After this time, and the run uses no attempt.
    Postponed(Duration),
    Never,
}

impl NextAttempt {
    /// What the first [`Retry`] among an error and its causes says.
    pub(crate) fn of(error: &(dyn StdError + 'static)) -> Self {
        let mut causes = std::iter::successors(Some(error), |&error| error.source());
        let decision = causes.find_map(|cause| cause.downcast_ref::<Decision>());
        decision.map_or(Self::ByBackoff, |decision| decision.next)
    }
}

/// The text of a user's error and its causes. The error itself is not kept, since its code could panic later.
#[derive(Debug)]
pub(crate) struct TextError(pub(crate) String);

impl TextError {
    /// Calls the user's code, which may panic.
    pub(crate) fn new(error: &(dyn StdError + 'static)) -> Self {
        Self(with_causes(&error.to_string(), error.source()))
    }
}

impl fmt::Display for TextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl StdError for TextError {}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    /// As `anyhow` and others wrap an error in a sentence of their own.
    #[derive(Debug)]
    struct Outer(Retry);

    impl fmt::Display for Outer {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("outer")
        }
    }

    impl StdError for Outer {
        fn source(&self) -> Option<&(dyn StdError + 'static)> {
            Some(&self.0)
        }
    }

    /// As `anyhow::Error` and `#[error(transparent)]` of `thiserror` stand for an error, which then cannot be downcast.
    #[derive(Debug)]
    struct Transparent(Retry);

    impl fmt::Display for Transparent {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            self.0.fmt(f)
        }
    }

    impl StdError for Transparent {
        fn source(&self) -> Option<&(dyn StdError + 'static)> {
            self.0.source()
        }
    }

    #[test]
    fn an_error_decides_on_the_next_attempt_also_as_the_cause_of_another_and_keeps_its_text() {
        let never = || Retry::never(io::Error::other("no luck"));
        assert_eq!(never().to_string(), "no luck");
        assert_eq!(NextAttempt::of(&never()), NextAttempt::Never);
        assert_eq!(NextAttempt::of(&Outer(never())), NextAttempt::Never);
        assert_eq!(NextAttempt::of(&Transparent(never())), NextAttempt::Never);
        assert_eq!(TextError::new(&Outer(never())).0, "outer: no luck");
        assert_eq!(TextError::new(&Transparent(never())).0, "no luck");
        assert_eq!(
            NextAttempt::of(&Retry::after(Duration::from_secs(7), "later")),
            NextAttempt::After(Duration::from_secs(7))
        );
        assert_eq!(NextAttempt::of(&io::Error::other("no luck")), NextAttempt::ByBackoff);
    }
}
