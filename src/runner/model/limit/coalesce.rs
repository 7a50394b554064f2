//! Coalescing, as a task declares it. It takes the position of `concurrency_by` among the limits.

use std::time::Duration;

use serde::de::DeserializeOwned;

use super::{Limit, LimitInfo, Limits};
use crate::runner::model::task::{Task, key_function};
use crate::runner::model::time::millis;

/// Like the delay of a batch's member, it has to end before the batch expires.
const LONGEST_DEBOUNCE: Duration = Duration::from_secs(28 * 24 * 60 * 60);

impl<P> Task<P> {
    /// Runs these tasks one at a time for each key, and keeps only the latest of those that wait. After any dispatch, a
    /// run with that payload or a later one starts. See [Avoiding repeated work](crate::guide::unique#coalescing).
    ///
    /// A replaced task ends as cancelled, for its waiter and its batch. Producers and workers both call `key`, so it must
    /// depend only on the payload, and it must not be empty. The task cannot also be unique or have a
    /// [`concurrency_by`](Self::concurrency_by).
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Task, TestClient};
    ///
    /// let sync = Task::new("sync").coalesce_by(|(account, _): &(u64, String)| account.to_string());
    /// let client = TestClient::new();
    /// sync.dispatch(&client, &(7, "old".to_owned()))?;
    /// sync.dispatch(&client, &(7, "new".to_owned()))?;
    /// assert_eq!(client.dispatched(&sync), [(7, "new".to_owned())]);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[must_use]
    pub fn coalesce_by(mut self, key: impl Fn(&P) -> String + Send + Sync + 'static) -> Self
    where
        P: DeserializeOwned,
    {
        self.limits_mut().coalesces = true;
        self.with_limit(Limit { count: 1, period: None, burst: None, key: Some(key_function(key)) })
    }

    /// Holds a [coalescing](Self::coalesce_by) task back until its key has had no dispatch for `quiet`, but for `at_most`
    /// after the first one. Both are from 1 ms to 28 days.
    ///
    /// Defaults to no delay.
    #[must_use]
    pub fn debounce(mut self, quiet: Duration, at_most: Duration) -> Self {
        self.limits_mut().debounce = Some((quiet, at_most));
        self
    }
}

impl Limits {
    pub(crate) fn coalesces(&self) -> bool {
        self.coalesces
    }

    /// The quiet time and its maximum.
    pub(crate) fn debounce(&self) -> Option<(Duration, Duration)> {
        self.debounce
    }

    pub(super) fn coalescing_problem(&self, is_unique: bool) -> Option<String> {
        let is_valid = |(quiet, at_most)| {
            Duration::from_millis(1) <= quiet && quiet <= at_most && at_most <= LONGEST_DEBOUNCE
        };
        Some(match (self.coalesces, self.debounce) {
            (false, None) => return None,
            (false, Some(_)) => {
                "debounce() without coalesce_by(); name the key that has to be quiet".to_owned()
            }
            (true, Some((quiet, at_most))) if !is_valid((quiet, at_most)) => format!(
                "a debounce of {quiet:?} with a maximum of {at_most:?}; both must be from 1ms to 28 days, the shorter first"
            ),
            _ if is_unique => {
                "both coalesce_by() and a unique lock, which would refuse the latest payload; remove the lock"
                    .to_owned()
            }
            _ => match self.all.iter().filter(|limit| limit.position() == 1).count() {
                0 => "coalesce_by() without a key".to_owned(),
                1 => return None,
                _ => "coalesce_by() and another concurrency limit per key; keep one".to_owned(),
            },
        })
    }

    /// The first line of a lane list, or nothing.
    pub(super) fn coalescing_line(&self) -> String {
        let (quiet, at_most) = self.debounce.unwrap_or_default();
        if self.coalesces {
            format!("coalesce {},{}\n", millis(quiet), millis(at_most))
        } else {
            String::new()
        }
    }
}

impl LimitInfo {
    /// Takes the numbers of that line.
    pub(crate) fn with_coalescing(self, rule: Option<&str>) -> Self {
        let time = |ms: &str| ms.parse().ok().filter(|ms| *ms > 0).map(Duration::from_millis);
        let debounce = rule.and_then(|rule| rule.split_once(',')).and_then(|(a, b)| time(a).zip(time(b)));
        Self { coalesces: rule.is_some(), debounce, ..self }
    }
}
