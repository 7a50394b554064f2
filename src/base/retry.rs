//! The loop that tries something again after a passing failure.

use std::thread;
use std::time::Duration;

use super::{Backoff, Instant};

/// Why an attempt has failed. `?` makes an error final.
pub(crate) enum Failure<E> {
    /// Another attempt may succeed.
    Passing(E),
    Final(E),
}

impl<E> From<E> for Failure<E> {
    fn from(error: E) -> Self {
        Self::Final(error)
    }
}

/// Makes attempts until one succeeds or fails for good. None begins after `until`, apart from the first.
pub(crate) fn retry<T, E>(
    backoff: Backoff,
    until: Instant,
    attempt: impl FnMut() -> Result<T, Failure<E>>,
) -> Result<T, E> {
    retry_with_pauses(backoff, attempt, |pause, error| {
        if Instant::now() + pause >= until {
            return Err(error);
        }
        thread::sleep(pause);
        Ok(())
    })
}

/// Like [`retry`], for a caller with a bound of its own. `pause` gets each passing error, and either sleeps or gives up.
pub(crate) fn retry_with_pauses<T, E>(
    mut backoff: Backoff,
    mut attempt: impl FnMut() -> Result<T, Failure<E>>,
    mut pause: impl FnMut(Duration, E) -> Result<(), E>,
) -> Result<T, E> {
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(Failure::Final(error)) => return Err(error),
            Err(Failure::Passing(error)) => pause(backoff.next(), error)?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_passing_failure_is_tried_again_and_only_in_time() {
        let backoff = Backoff::constant(Duration::ZERO);
        let play = |until, failures: Vec<Failure<u32>>| {
            let mut failures = failures.into_iter();
            retry(backoff, until, || failures.next().map_or(Ok(()), Err))
        };
        assert_eq!(play(Instant::NEVER, vec![Failure::Passing(1), Failure::Passing(2)]), Ok(()));
        assert_eq!(play(Instant::NEVER, vec![Failure::Passing(1), Failure::Final(2)]), Err(2));
        assert_eq!(play(Instant::now(), vec![Failure::Passing(1)]), Err(1));
    }
}
