//! Rate and concurrency limits, as a task declares them. `store/limits` enforces them.

mod coalesce;
mod stored;

use std::fmt;
use std::iter::once;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use sha1::{Digest, Sha1};

pub(super) use self::stored::StoredLimits;
use super::lanes::{LOCK_MARK, LaneList};
use super::task::{AnyTask, KeyFunction, Task, call_key_function, key_function};
use crate::runner::error::{Error, ErrorKind};

const SHORTEST_PERIOD: Duration = Duration::from_millis(1);
const LONGEST_PERIOD: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// The default burst is what the rate allows in this time. With less, the trip to a worker would slow a fast rate down.
const DEFAULT_BURST_TIME: Duration = Duration::from_millis(100);
/// The longest time between two starts of a fast rate. A crash can waste that much of it for each fetched task.
const FAST_RATE_INTERVAL: Duration = Duration::from_millis(10);
/// A longer key is stored as its beginning and a hash.
const MAX_KEY_CHARS: usize = 100;

/// # Rate and concurrency limits
impl<P> Task<P> {
    /// Runs at most `count` of these tasks at once, across all instances. With 1 and no limit per key, they run in dispatch
    /// order, retries included. See [Rate and concurrency limits](crate::guide::rate_limits).
    ///
    /// Defaults to no limit.
    ///
    /// # Examples
    ///
    /// See [`rate_limit`](Self::rate_limit).
    #[doc(alias = "semaphore")]
    #[must_use]
    pub fn concurrency(self, count: u32) -> Self {
        self.with_limit(Limit { count, period: None, burst: None, key: None })
    }

    /// Like [`concurrency`](Self::concurrency), but counted for each key. With 1, each key's tasks run in dispatch order.
    /// Producers and workers both call `key`, so it must depend only on the payload.
    ///
    /// A task that also has a [`rate_limit_by`](Self::rate_limit_by) holds neither limit while it waits, so a slow
    /// vendor does not use up a customer's concurrency. It can be overtaken for as long as other tasks keep its keys
    /// busy. Only `concurrency_by(1, ..)` lets a waiting task hold the others back.
    ///
    /// A task that bypassed the limit at dispatch, such as a delayed one, is sorted into its key's backlog when a
    /// worker fetches it. If its place is more than 100 from both ends, it is put 100 places from the back.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::Task;
    ///
    /// let sync = Task::new("sync").concurrency_by(1, |account: &u64| account.to_string());
    /// ```
    #[doc(alias = "fifo", alias = "ordered")]
    #[must_use]
    pub fn concurrency_by(self, count: u32, key: impl Fn(&P) -> String + Send + Sync + 'static) -> Self
    where
        P: DeserializeOwned,
    {
        self.with_limit(Limit { count, period: None, burst: None, key: Some(key_function(key)) })
    }

    /// Starts `count` of these tasks per `period` at most, evenly spaced, across all instances. Retries count too. No
    /// period has more than `count` plus the [`burst`](Self::burst). The period can be from 1 ms to a year.
    ///
    /// If a process cannot reach Redis, the tasks that it has fetched keep their share of the burst until they are
    /// reclaimed. At 100 a second or more, a start is recorded just after it happens, so the process keeps starting
    /// those tasks until such a call fails.
    ///
    /// Defaults to no limit.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::Task;
    ///
    /// // A vendor allows 1,000 calls an hour, and four at a time.
    /// let hour = Duration::from_secs(3600);
    /// let geocode = Task::<String>::new("geocode").rate_limit(950, hour).burst(50).concurrency(4);
    ///
    /// // Each customer gets at most ten webhooks an hour, evenly spaced.
    /// let webhook = Task::new("webhook").rate_limit_by(10, hour, |customer: &u64| customer.to_string());
    /// ```
    #[doc(alias = "throttle")]
    #[must_use]
    pub fn rate_limit(self, count: u32, period: Duration) -> Self {
        self.with_limit(Limit { count, period: Some(period), burst: None, key: None })
    }

    /// Like [`rate_limit`](Self::rate_limit), but counted for each key. Producers and workers both call `key`, so it must
    /// depend only on the payload.
    ///
    /// # Examples
    ///
    /// See [`rate_limit`](Self::rate_limit).
    #[must_use]
    pub fn rate_limit_by(
        self,
        count: u32,
        period: Duration,
        key: impl Fn(&P) -> String + Send + Sync + 'static,
    ) -> Self
    where
        P: DeserializeOwned,
    {
        self.with_limit(Limit { count, period: Some(period), burst: None, key: Some(key_function(key)) })
    }

    /// How many tasks may start at once after a quiet time, under the rate limit that was set last.
    ///
    /// Defaults to what the rate allows in 100 ms, rounded up: 1 for up to 10 a second, and 10 for 100 a second.
    /// The default is never more than the count of one period.
    ///
    /// # Examples
    ///
    /// See [`rate_limit`](Self::rate_limit).
    #[must_use]
    pub fn burst(mut self, burst: u32) -> Self {
        let limits = self.limits_mut();
        match limits.all.iter_mut().rfind(|limit| limit.period.is_some()) {
            Some(limit) => limit.burst = Some(burst),
            None => limits.has_stray_burst = true,
        }
        self
    }

    fn with_limit(mut self, limit: Limit) -> Self {
        self.limits_mut().all.push(limit);
        self
    }
}

/// A limit that is in force in a queue. It displays as `1 at a time per key` or `5 per 1s`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LimitInfo {
    /// The name of the task that it limits.
    pub task: String,
    /// Whether it is counted for each key.
    pub per_key: bool,
    /// How many tasks may run at once, or start per period.
    pub count: u32,
    /// The period of a rate limit. `None` for a concurrency limit.
    pub period: Option<Duration>,
    /// The burst of a rate limit.
    pub burst: Option<u32>,
    /// Whether a new task [replaces](Task::coalesce_by) the one that waits with its key.
    pub coalesces: bool,
    /// Whether it is the line in which tasks wait for their [unique](Task::unique_by) lock.
    pub is_lock: bool,
    /// The quiet time and the maximum of its [debounce](Task::debounce).
    pub debounce: Option<(Duration, Duration)>,
    /// How many tasks it holds back.
    pub limited: u64,
    /// How many tasks it has let through that have not ended or, for a rate limit, started.
    pub admitted: u64,
    /// When it was last declared, by the server's clock. Instances that have the task do so every second, so an old time
    /// means that none is left to admit held-back tasks.
    pub declared_at: SystemTime,
}

impl LimitInfo {
    /// The method of [`Task`] that sets it: `concurrency`, `concurrency_by`, `coalesce_by`, `rate_limit`,
    /// `rate_limit_by` or, for any lock, `unique`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self { is_lock: true, .. } => "unique",
            Self { coalesces: true, .. } => "coalesce_by",
            _ => KINDS[position(self.per_key, self.period) - 1],
        }
    }

    /// Reads a limit's name and numbers, as a line of a [`LaneList`] has them.
    pub(crate) fn parse(
        name: &str,
        numbers: &str,
        limited: u64,
        admitted: u64,
        declared_at: SystemTime,
    ) -> Option<Self> {
        let (task, position) = name.split_once('\t')?;
        let [count, micros, burst] = Vec::from_iter(numbers.split(' ')).try_into().ok()?;
        let period = Some(Duration::from_micros(micros.parse().ok()?)).filter(|period| !period.is_zero());
        Some(Self {
            task: task.trim_end_matches(LOCK_MARK).to_owned(),
            is_lock: task.ends_with(LOCK_MARK),
            per_key: position.starts_with(['1', '2']),
            count: count.parse().ok()?,
            period,
            burst: period.and(burst.parse().ok()),
            coalesces: false,
            debounce: None,
            limited,
            admitted,
            declared_at,
        })
    }
}

impl fmt::Display for LimitInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (count, scope) = (self.count, if self.per_key { " per key" } else { "" });
        let time = |time| jiff::SignedDuration::try_from(time).unwrap_or(jiff::SignedDuration::MAX);
        match (self.period, self.debounce) {
            (Some(period), _) => write!(f, "{count} per {:#}{scope}", time(period)),
            (_, Some((quiet, at_most))) => {
                write!(
                    f,
                    "the latest task per key, after {:#} of quiet or {:#} at most",
                    time(quiet),
                    time(at_most)
                )
            }
            _ if self.is_lock => f.write_str("one at a time per unique lock"),
            _ if self.coalesces => f.write_str("the latest task per key"),
            _ => write!(f, "{count} at a time{scope}"),
        }
    }
}

/// The order in which a task passes its limits. Those per key come first, so that a task which waits for its own key
/// holds nothing that other keys need.
const KINDS: [&str; 4] = ["concurrency_by", "rate_limit_by", "concurrency", "rate_limit"];

/// A limit's position in [`KINDS`], from 1.
fn position(per_key: bool, period: Option<Duration>) -> usize {
    usize::from(period.is_some()) + if per_key { 1 } else { 3 }
}

#[derive(Clone)]
struct Limit {
    count: u32,
    /// `None` for a concurrency limit.
    period: Option<Duration>,
    burst: Option<u32>,
    key: Option<Arc<KeyFunction>>,
}

impl Limit {
    fn position(&self) -> usize {
        position(self.key.is_some(), self.period)
    }

    /// How many tasks it lets through at once.
    fn burst(&self) -> u32 {
        let Some(period) = self.period else { return self.count };
        let default = (DEFAULT_BURST_TIME * self.count).as_nanos().div_ceil(period.as_nanos().max(1));
        self.burst.unwrap_or(default.try_into().unwrap_or(u32::MAX).min(self.count))
    }

    fn line(&self, task: &str, key: String) -> String {
        let (micros, key) =
            (self.period.unwrap_or_default().as_micros(), serde_json::Value::from(shorten(key)));
        format!("{} {micros} {} {task}\t{}{key}\n", self.count, self.burst(), self.position())
    }
}

/// The only lane of a task that waits for the unique lock with this name: a `concurrency_by` of 1, with the lock as its key.
pub(crate) fn lane_of_lock(task: &str, lock: &str) -> LaneList {
    let key = serde_json::Value::from(shorten(lock.to_owned()));
    LaneList(format!("1 0 1 {task}{LOCK_MARK}\t1{key}\n"))
}

/// What a worker declares for a task, by the name in its lanes: its limits, which a bare name leaves open, and its locks' line.
pub(crate) fn declarations(task: &AnyTask) -> [(String, Option<LaneList>); 2] {
    let name = task.name();
    let limits = (!task.is_bare()).then(|| task.limits().declaration(name));
    let line = if task.is_unique() { lane_of_lock(name, "") } else { LaneList::default() };
    [(name.to_string(), limits), (format!("{name}{LOCK_MARK}"), Some(line))]
}

fn shorten(key: String) -> String {
    let Some((end, _)) = key.char_indices().nth(MAX_KEY_CHARS) else { return key };
    format!("{}...{}", &key[..end], base32::encode(base32::Alphabet::Crockford, &Sha1::digest(&key)))
}

/// The limits of one task, in the order in which they were set.
#[derive(Clone, Default)]
pub(crate) struct Limits {
    all: Vec<Limit>,
    has_stray_burst: bool,
    /// Whether the concurrency limit per key is that of `coalesce_by`.
    coalesces: bool,
    debounce: Option<(Duration, Duration)>,
}

impl Limits {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn has_rate(&self) -> bool {
        self.all.iter().any(|limit| limit.period.is_some())
    }

    /// Whether a run holds a permit until it ends.
    pub(crate) fn has_concurrency(&self) -> bool {
        self.all.iter().any(|limit| limit.period.is_none())
    }

    /// Whether the tasks of a key run one at a time, as they do with coalescing.
    pub(crate) fn orders_by_key(&self) -> bool {
        self.all.iter().any(|limit| limit.position() == 1 && limit.count == 1)
    }

    /// Whether a start has to be charged before it happens. A fast rate is charged afterwards, for many starts at once.
    pub(crate) fn has_slow_rate(&self) -> bool {
        self.all
            .iter()
            .any(|limit| limit.period.is_some_and(|period| period > FAST_RATE_INTERVAL * limit.count))
    }

    /// The setters of the limits that `used` lacks or sets differently.
    pub(super) fn lost_to(&self, used: &Self) -> Vec<&'static str> {
        let mut setters = Vec::new();
        for limit in &self.all {
            let setter = self.setter_of(limit);
            let numbers = |limit: &Limit| (limit.count, limit.period, limit.burst);
            if !used
                .all
                .iter()
                .any(|other| used.setter_of(other) == setter && numbers(other) == numbers(limit))
            {
                setters.push(setter);
            }
        }
        if self.debounce.is_some() && self.debounce != used.debounce {
            setters.push("debounce");
        }
        setters
    }

    fn setter_of(&self, limit: &Limit) -> &'static str {
        if self.coalesces && limit.position() == 1 { "coalesce_by" } else { KINDS[limit.position() - 1] }
    }

    pub(super) fn check(&self, task: &str, is_unique: bool) -> Result<(), Error> {
        let refuse = |problem: &str| Err(Error::options(format!("task {task:?} has {problem}")));
        if let Some(problem) = self.coalescing_problem(is_unique) {
            return refuse(&problem);
        }
        if self.has_stray_burst {
            return refuse(
                "a burst without a rate limit; call burst() after rate_limit() or rate_limit_by()",
            );
        }
        for (index, limit) in self.all.iter().enumerate() {
            let kind = KINDS[limit.position() - 1];
            if let Some(period) = limit.period.filter(|it| !(SHORTEST_PERIOD..=LONGEST_PERIOD).contains(it)) {
                return refuse(&format!(
                    "a {kind} with the period {period:?}; it must be from 1ms to a year"
                ));
            }
            if limit.count == 0 || limit.burst == Some(0) {
                let zero = if limit.count == 0 { kind } else { "burst" };
                return refuse(&format!(
                    "a {zero} of 0, so it would never run; use at least 1, or pause its queue"
                ));
            }
            // Replacing the first would silently drop a limit that the user means to add to.
            if self.all[..index].iter().any(|other| other.position() == limit.position()) {
                return refuse(&format!("{kind}() twice; a task can have one limit of each kind"));
            }
        }
        Ok(())
    }

    /// The lanes of a task with this payload. Calls the user's key functions.
    pub(crate) fn lanes(&self, task: &str, payload: &RawValue) -> Result<LaneList, Error> {
        let line = |limit: &Limit| Ok(limit.line(task, self.key(limit, task, payload)?.unwrap_or_default()));
        once(Ok(self.coalescing_line()))
            .chain(self.in_order().map(line))
            .collect::<Result<_, _>>()
            .map(LaneList)
    }

    /// The limits with empty keys.
    pub(crate) fn declaration(&self, task: &str) -> LaneList {
        let lines = self.in_order().map(|limit| limit.line(task, String::new()));
        LaneList(once(self.coalescing_line()).chain(lines).collect())
    }

    fn key(&self, limit: &Limit, task: &str, payload: &RawValue) -> Result<Option<String>, Error> {
        let coalesces = self.coalesces && limit.position() == 1;
        let purpose = if coalesces { "coalescing" } else { "limit" };
        let key =
            limit.key.as_deref().map(|key| call_key_function(key, purpose, task, payload)).transpose()?;
        if coalesces && key.as_ref().is_some_and(String::is_empty) {
            // More likely a missing id than a wish to merge all such tasks.
            let what = format!(
                "the coalescing key of task {task:?} is empty; to coalesce all its tasks, use a constant"
            );
            return Err(Error::new(ErrorKind::Payload, what));
        }
        Ok(key)
    }

    fn in_order(&self) -> impl Iterator<Item = &Limit> {
        (1..=KINDS.len()).filter_map(|position| self.all.iter().find(|limit| limit.position() == position))
    }
}
