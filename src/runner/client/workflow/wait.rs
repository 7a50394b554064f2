//! Waiting until a task or a batch has ended.

use std::time::Duration;

use crate::base::Instant;
use crate::runner::backoff::BACKOFF;
use crate::runner::client::handle::{Backend, Client};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::store::RecordName;

/// How often a waiter reads its record unprompted, in case the notification was lost.
const RECHECK_EVERY: Duration = Duration::from_secs(5);
/// A test client sends no notifications.
const TEST_RECHECK_EVERY: Duration = Duration::from_millis(1);

impl Client {
    /// Calls `read` whenever this record may be ready, until it returns a value or the time is up. A transient error is
    /// returned only if it lasts until then.
    pub(super) fn wait_until<T>(
        &self,
        name: RecordName<'_>,
        timeout: Duration,
        read: impl Fn() -> Result<Option<T>, Error>,
    ) -> Result<Option<T>, Error> {
        let (end, (listener, stop), mut backoff) = (Instant::now() + timeout, self.end_listener(), BACKOFF);
        let waiter = match self.backend() {
            Backend::Redis(_) if !timeout.is_zero() => Some(listener.register(self.store()?, stop, name)?),
            _ => None,
        };
        loop {
            let (result, left) = (read(), end.saturating_duration_since(Instant::now()));
            let pause = match &result {
                _ if left.is_zero() => return result,
                Ok(None) => RECHECK_EVERY,
                Err(error) if matches!(error.kind(), ErrorKind::Transient | ErrorKind::Unknown) => {
                    if listener.is_reconnecting() { RECHECK_EVERY } else { backoff.next() }
                }
                _ => return result,
            };
            match &waiter {
                Some(waiter) => waiter.wakeup.wait(stop, pause.min(left)),
                None => stop.wait(TEST_RECHECK_EVERY),
            };
        }
    }
}
