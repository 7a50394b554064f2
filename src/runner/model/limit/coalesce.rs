//! Coalescing, as a task declares it. It takes the position of `concurrency_by` among the limits.

use std::time::Duration;

use serde::de::DeserializeOwned;

use super::{Limit, LimitInfo, Limits};
use crate::base::millis;
use crate::runner::model::task::{Task, key_function};

/// Like the delay of a batch's member, it has to end before the batch expires.
const LONGEST_DEBOUNCE: Duration = Duration::from_secs(28 * 24 * 60 * 60);

/// # Coalescing
impl<P> Task<P> {
    /// Runs these tasks one at a time for each key, and keeps only the latest of those that wait. If every one must run, use
    /// [`concurrency_by`](Self::concurrency_by) instead.
    ///
    /// After any dispatch, a run with that payload or a later one starts. See
    /// [Avoiding repeated work](crate::guide::unique#coalescing).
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
    ///
    /// # Replacing
    ///
    /// A replacement goes to the back of the queue, and can be replaced in turn until the workers reach the place that
    /// the first task had. From then on it counts as running, so a backlog cannot starve a busy key.
    ///
    /// - The replacement of a postponed task is `limited`, so `retry_now` and `retry_task` do not find it. To run it
    ///   sooner, cancel it and dispatch it again.
    /// - A batch's member replaces a task from outside its batch only once the batch is sealed. Until then it waits
    ///   behind that task, so dropping the batch loses nothing else. A delayed member or a follow-up replaces one only
    ///   if the batch is sealed when it arrives, and has its final task in the same queue.
    /// - Delayed, periodic and requeued tasks, and those from a producer without `coalesce_by`, are coalesced when a
    ///   worker fetches them. The first of several can start before the next is fetched.
    /// - A task whose process dies runs again before the one that waits, which replaces it only from its fourth crash on.
    /// - Follow-ups that are added together replace at most 4 MiB of tasks. Beyond that, both tasks run.
    ///
    /// # Which task is the latest
    ///
    /// Tasks are ordered by when the server accepted their dispatch. One that becomes due or is requeued gives way to a
    /// later one that is waiting or running at that moment.
    ///
    /// - A follow-up counts as dispatched when the run that added it is acknowledged, after that run's earlier
    ///   follow-ups.
    /// - A task from a producer without `coalesce_by` counts as dispatched when it first entered the queue. If it was
    ///   delayed and is later requeued, its due time counts; with a random id, as from Go, it counts as the oldest.
    /// - Delayed tasks and follow-ups from other queues are ordered by the servers' clocks, so keep those in sync
    ///   across a cluster and its replicas.
    ///
    /// # Unreadable payloads
    ///
    /// If an instance cannot read a task, the latest payload still wins: if a later task has run meanwhile, the task counts
    /// as replaced. Redis remembers that run for two hours. An older payload can win in these cases:
    ///
    /// - The task name has 1,000 or more keys and unfinished tasks in total, counting the remembered keys. Redis then
    ///   forgets runs, so that one unreadable payload cannot fill its memory.
    /// - Redis was out of memory when the task was refused.
    ///
    /// # Dead letters
    ///
    /// While a key has a dead letter, Redis records its latest success. A requeue skips and reports older letters,
    /// unless you select them by id, so delete them afterwards. It can still run an outdated task if:
    ///
    /// - the success came before the key had a letter, as when a delayed task dies after a later one has run;
    /// - a delayed or requeued task died before any worker could read its key;
    /// - on a cluster, an instance died while storing the letter.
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
    /// The workers' values override those of producers, and a change applies to waiting tasks within a few seconds.
    ///
    /// Defaults to no delay.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::{Task, TestClient};
    ///
    /// // A page is indexed 5 s after its last change, or a minute after the first.
    /// let index = Task::<String>::new("index")
    ///     .coalesce_by(String::clone)
    ///     .debounce(Duration::from_secs(5), Duration::from_secs(60));
    /// let client = TestClient::new();
    /// index.dispatch(&client, "/prices")?;
    /// index.dispatch(&client, "/prices")?;
    /// assert_eq!(client.dispatched(&index), ["/prices"]);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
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
