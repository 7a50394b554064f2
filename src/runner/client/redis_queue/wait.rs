//! Waiting until a task or a batch has ended.

use std::time::Duration;

use super::RedisQueue;
use crate::base::Instant;
use crate::runner::backoff::BACKOFF;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::store::RecordName;

/// How often a waiter reads its record unprompted, in case the notification was lost.
const RECHECK_EVERY: Duration = Duration::from_secs(5);

impl RedisQueue {
    /// Calls `read` whenever this record may be ready, until it returns a value or the time is up. A transient error is
    /// returned only if it lasts until then.
    pub(in crate::runner::client) fn wait_until<T>(
        &self,
        record: RecordName<'_>,
        timeout: Duration,
        read: impl Fn() -> Result<Option<T>, Error>,
    ) -> Result<Option<T>, Error> {
        if timeout.is_zero() {
            return read();
        }

        let deadline = Instant::now() + timeout;
        let stop = &self.shared.stop;
        let listener = self.listener.get();
        let waiter = listener.register(self.store()?, stop, record)?;
        let mut backoff = BACKOFF;

        loop {
            let result = read();
            let time_left = deadline.saturating_duration_since(Instant::now());
            if time_left.is_zero() {
                return result;
            }

            let pause = match &result {
                Ok(None) => RECHECK_EVERY,
                Err(error) if matches!(error.kind(), ErrorKind::Transient | ErrorKind::Unknown) => {
                    if listener.is_reconnecting() { RECHECK_EVERY } else { backoff.next() }
                }
                Ok(Some(_)) | Err(_) => return result,
            };
            waiter.wakeup.wait(stop, pause.min(time_left));
        }
    }
}
