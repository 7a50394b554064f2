//! The options of a task runner, and the rules between them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::error::Error;
use super::model::{Autoscale, DEFAULT_HUNG_AFTER, Retention, check_name_length};
use crate::election::model::names::warn_if_odd;

/// A queue's name and options. Use several queues to keep slow or bulk tasks from delaying urgent ones.
///
/// Every group has a [default queue](Self::default), so a simple program needs none of this. For another one, name it in
/// [`Task::queue`](super::Task::queue), and serve it with [`Builder::add_queue`](super::Builder::add_queue), which also takes a
/// bare name. To set the options of the main queue, use [`Builder::queue`](super::Builder::queue).
///
/// All instances that serve a queue need the same [`reclaim_delay`](Self::reclaim_delay),
/// [`delete_on_ack`](Self::delete_on_ack) and [`keep_finished`](Self::keep_finished).
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use taskrunner::runner::{Context, Queue, Retention, Task, TaskResult, TaskRunner};
///
/// let urgent = Queue::named("urgent")
///     .weight(6) // Six times the share of a queue with the default weight.
///     .reclaim_delay(Duration::from_secs(10)); // A crashed instance's tasks run again sooner.
/// let videos = Queue::named("videos")
///     .max_workers(2) // The other workers stay free for other queues.
///     .keep_finished(Retention::unlimited().max_count(1000));
///
/// let mail = Task::<String>::new("mail").queue("urgent");
/// let encode = Task::<String>::new("encode").queue("videos");
/// let client = TaskRunner::builder("redis://127.0.0.1/", "shop")
///     .add_queue(urgent)
///     .add_queue(videos)
///     .task(&mail, |_: &Context, _to| TaskResult::Ok(()))
///     .task(&encode, |_: &Context, _file| TaskResult::Ok(()))
///     .for_test()?; // In production, call `start`.
///
/// mail.dispatch(&client, "ada")?;
/// encode.dispatch(&client, "intro.mov")?;
/// assert_eq!(client.dispatched_to("urgent", &mail), ["ada"]);
/// assert_eq!(client.run_all()?, 2);
/// # Ok::<(), taskrunner::runner::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Queue {
    /// Without one, the group's name is the prefix.
    prefix: Option<String>,
    name: String,
    pub(crate) weight: u32,
    pub(crate) max_workers: Option<u32>,
    pub(crate) reclaim_delay: Duration,
    pub(crate) delete_on_ack: bool,
    /// For how many ms the result of each task is kept. Runners know this, where producers may not.
    pub(crate) results: BTreeMap<String, u64>,
    /// The runner's tasks that name this queue.
    pub(crate) tasks: Vec<String>,
    pub(crate) finished: Option<Retention>,
}

/// The name of a group's own queue.
const OWN_QUEUE: &str = "queue";

impl Default for Queue {
    /// The group's own queue: the stream `GROUP:queue`.
    fn default() -> Self {
        Self {
            prefix: None,
            name: OWN_QUEUE.to_owned(),
            weight: 1,
            max_workers: None,
            reclaim_delay: Duration::from_secs(30),
            delete_on_ack: true,
            results: BTreeMap::new(),
            tasks: Vec::new(),
            finished: None,
        }
    }
}

impl From<&str> for Queue {
    fn from(name: &str) -> Self {
        Self::named(name)
    }
}

/// # Naming a queue
impl Queue {
    /// The group's queue with this name: the stream `GROUP:name`. The default queue is called `queue`.
    ///
    /// A name with a colon is the whole key of a stream, so `Queue::named("a:b")` is the same as
    /// `Queue::new("a", "b")`.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    #[must_use]
    pub fn named(name: impl Into<String>) -> Self {
        let name = name.into();
        // A colon at either end belongs to the prefix or the name, since neither may be empty.
        match name
            .rmatch_indices(':')
            .find(|(at, _)| at + 1 < name.len())
            .map(|(at, _)| at)
            .or(name.find(':'))
        {
            Some(at) => Self::new(&name[..at], &name[at + 1..]),
            None => Self { name, ..Self::default() },
        }
    }

    /// The stream `prefix:name`, for example one that Go instances use. For a queue of your own group, use
    /// [`named`](Self::named).
    ///
    /// Several groups can each get all of its tasks, if they all turn off [`delete_on_ack`](Self::delete_on_ack).
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Context, Queue, Task, TaskResult, TaskRunner};
    ///
    /// // Other groups read this stream too, so its entries must stay.
    /// let orders = Queue::new("events", "orders").delete_on_ack(false);
    /// let placed = Task::<u64>::new("order placed");
    /// let client = TaskRunner::builder("redis://127.0.0.1/", "billing")
    ///     .queue(orders)
    ///     .task(&placed, |_: &Context, _order| TaskResult::Ok(()))
    ///     .for_test()?;
    ///
    /// placed.dispatch(&client, &17)?;
    /// assert_eq!(client.dispatched_to("events:orders", &placed), [17]);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[must_use]
    pub fn new(prefix: impl Into<String>, name: impl Into<String>) -> Self {
        Self { prefix: Some(prefix.into()), name: name.into(), ..Self::default() }
    }
}

/// # Sharing the workers
///
/// A weight decides whose task starts next. A cap keeps long tasks from occupying all workers.
impl Queue {
    /// This queue's share of the tasks that an instance starts while tasks wait in several of its queues.
    /// With weights of 6, 3 and 1, the shares are 60, 30 and 10 %. See also
    /// [`Builder::strict_priority`](super::Builder::strict_priority).
    ///
    /// An instance does not serve a queue whose weight is 0.
    ///
    /// The shares are averaged over several fetches, regardless of run time. Once a queue's backlog has been emptied, its earlier
    /// starts no longer count against its share. A fetched task that has waited long goes before its turn, and a queue keeps its
    /// turn while a rate limit is about to admit its next task.
    ///
    /// Defaults to 1.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    #[must_use]
    pub fn weight(mut self, weight: u32) -> Self {
        self.weight = weight;
        self
    }

    /// How many of an instance's workers may run this queue's tasks at once, so that slow tasks leave room for those of
    /// other queues. The instance fetches no more of them than that. At least 1.
    ///
    /// Defaults to all of the workers.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    #[must_use]
    pub fn max_workers(mut self, workers: u32) -> Self {
        self.max_workers = Some(workers);
        self
    }
}

/// # Crashed and finished tasks
impl Queue {
    /// How long a fetched task can go without a heartbeat before another instance takes it over, because its process has
    /// died. From 50 ms to a day, in whole milliseconds.
    ///
    /// Lower it with care in a rolling deploy: an instance whose delay is shorter than the others' heartbeat interval
    /// reclaims tasks that are still running. An instance that has not reached Redis for nine tenths of the delay
    /// [asks those runs to end](crate::runner::Context::is_cancelled) that are unique or have a concurrency limit.
    ///
    /// Defaults to 30 s.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    #[must_use]
    pub fn reclaim_delay(mut self, delay: Duration) -> Self {
        self.reclaim_delay = delay;
        self
    }

    /// Whether an acknowledged task is deleted from the stream. If not, it stays there for other groups, and the stream
    /// grows until somebody trims it.
    ///
    /// If this is on, the leader also deletes, within a minute, entries that another program has acknowledged and left
    /// behind. It keeps them if there are more than 1,000 or 1 MiB, or if other groups read the stream.
    ///
    /// Defaults to true.
    ///
    /// # Examples
    ///
    /// See [`new`](Self::new).
    #[must_use]
    pub fn delete_on_ack(mut self, delete: bool) -> Self {
        self.delete_on_ack = delete;
        self
    }

    /// Keeps a record of each task that has succeeded, was cancelled or replaced, or has expired, within these limits and for
    /// at most a year. [`Inspector::finished`](super::Inspector::finished), the command line and the dashboard show it.
    ///
    /// Set it on all the queue's runners; clients learn it from them. The guide has
    /// [the cost](crate::guide::lifecycle#finished-tasks).
    ///
    /// A task gets no record if:
    ///
    /// - Redis is full;
    /// - `on_failed_task` handled it;
    /// - a Go instance ended it;
    /// - a client without a runner's permissions ended it.
    ///
    /// A task gets a record without its payload if:
    ///
    /// - its message is over 8 KiB;
    /// - it was a delayed task, and was purged from the `delayed_tasks` set;
    /// - it was a delayed follow-up for another queue, and was cancelled.
    ///
    /// If you lower `max_age`, existing records keep their old expiry. The exception is a queue that also has a `max_count`:
    /// there, old records are deleted if they would expire later than new ones.
    ///
    /// Defaults to keeping none.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    #[must_use]
    pub fn keep_finished(mut self, retention: Retention) -> Self {
        self.finished = Some(retention);
        self
    }

    /// The prefix and the name of the group's stream.
    pub(crate) fn names<'a>(&'a self, group: &'a str) -> (&'a str, &'a str) {
        (self.prefix.as_deref().unwrap_or(group), &self.name)
    }

    /// The shortest name for which [`Queue::named`] is this queue. It identifies the queue within its group.
    pub(crate) fn name_in(&self, group: &str) -> String {
        let (prefix, name) = self.names(group);
        let stream = format!("{prefix}:{name}");
        match stream.rsplit_once(':') {
            Some((prefix, name)) if prefix == group => name.to_owned(),
            _ => stream,
        }
    }

    /// Checks the names of the group and its stream.
    pub(crate) fn check(&self, group: &str) -> Result<(), Error> {
        let (prefix, name) = self.names(group);
        for (what, text) in
            [("the group's name", group), ("the queue's prefix", prefix), ("the queue's name", name)]
        {
            if text.is_empty() {
                return Err(Error::options(format!("{what} is empty; name it")));
            }
            check_name_length(what, text)?;
            if text.contains(char::is_control) {
                return Err(Error::options(format!(
                    "{what} ({text:?}) has a control character; leave it out",
                )));
            }
        }
        for (what, text) in [("group", group), ("queue prefix", prefix), ("queue", name)] {
            warn_if_odd(what, text);
        }
        Ok(())
    }

    pub(crate) fn with_results(self, results: &BTreeMap<String, u64>) -> Self {
        Self { results: results.clone(), ..self }
    }

    /// Whether the stream was chosen with [`Queue::new`].
    pub(crate) fn has_prefix(&self) -> bool {
        self.prefix.is_some()
    }

    /// Whether this is the group's own queue, by default or by its name.
    pub(crate) fn is_own(&self, group: &str) -> bool {
        self.names(group) == (group, OWN_QUEUE)
    }
}

/// The options that are plain values. [`Builder`](super::Builder) documents each.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The main queue, which gets the tasks that name none.
    pub(crate) queue: Queue,
    pub(crate) added_queues: Vec<Queue>,
    pub(crate) is_strict: bool,
    pub(crate) host: Option<String>,
    pub(crate) workers: u32,
    pub(crate) max_workers: Option<u32>,
    pub(crate) autoscale: Option<Autoscale>,
    pub(crate) fetchers: Option<u32>,
    /// `None` follows the round trip.
    pub(crate) batch: Option<u32>,
    pub(crate) block: Duration,
    pub(crate) call_limit: Duration,
    pub(crate) wait_for_replicas: u32,
    pub(crate) max_connections: u32,
    pub(crate) interrupt_after: Option<Duration>,
    pub(crate) hung_after: Duration,
    pub(crate) failed_task_tries: u32,
    pub(crate) retention: Option<Retention>,
    pub(crate) long_queue: Option<Duration>,
    pub(crate) measure_every: Duration,
    pub(crate) decide_every: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            queue: Queue::default(),
            added_queues: Vec::new(),
            is_strict: false,
            host: None,
            workers: 10,
            max_workers: None,
            autoscale: None,
            fetchers: None,
            batch: None,
            block: Duration::from_secs(5),
            call_limit: Duration::from_secs(2),
            wait_for_replicas: 0,
            max_connections: 8,
            interrupt_after: None,
            hung_after: DEFAULT_HUNG_AFTER,
            failed_task_tries: 5,
            retention: None,
            long_queue: None,
            measure_every: Duration::from_secs(60),
            decide_every: Duration::from_secs(5),
        }
    }
}

/// The most workers, and the most fetchers, of one instance. Each is a thread.
const MAX_THREADS: u32 = 10_000;
/// The most queues of one instance. Each takes three or four threads.
const MAX_QUEUES: usize = 100;
/// The most entries that one fetch asks for.
const MAX_BATCH: u32 = 100_000;
/// A server counts as far away if a round trip takes at least this long.
pub(crate) const FAR_ROUND_TRIP: Duration = Duration::from_micros(500);
/// The most entries that are read without a script that counts their bytes.
pub(crate) const MAX_PLAIN_READ: u32 = 100;
/// One command acknowledges a whole fetch, and must have fewer than 3,000 arguments.
pub(crate) const FAR_BATCH: u32 = 2500;

impl Settings {
    /// The most entries that one fetch asks for. Only for a distant server does the script save more than it costs.
    pub(crate) fn batch_for(&self, round_trip: Duration) -> u32 {
        self.batch.unwrap_or(if round_trip < FAR_ROUND_TRIP { MAX_PLAIN_READ } else { FAR_BATCH })
    }

    pub(crate) fn fetchers(&self) -> u32 {
        self.fetchers.unwrap_or(1)
    }

    pub(crate) fn largest_batch(&self) -> u32 {
        self.batch_for(Duration::MAX)
    }

    /// Checks the options of `autoscale`, if it is set, and brings `workers` and `max_workers` into its range.
    pub(crate) fn fit_to_autoscale(&mut self) -> Result<(), Error> {
        let Some(Autoscale { workers, target_wait }) = &self.autoscale else { return Ok(()) };
        let min = *workers.start();
        if workers.is_empty() {
            return Err(Error::options(format!(
                "autoscale's range ({workers:?}) is empty; put the minimum first"
            )));
        }
        check_number("autoscale's minimum", min, MAX_THREADS)?;
        check_number("autoscale's maximum", *workers.end(), MAX_THREADS)?;
        if target_wait.is_zero() {
            return Err(Error::options(
                "autoscale's target wait is zero; say how long a task may wait, such as 10 s",
            ));
        }

        let max = self.max_workers.unwrap_or(u32::MAX).min(*workers.end());
        if max < min {
            return Err(Error::options(format!(
                "max_workers ({max}) must not be less than autoscale's minimum ({min})"
            )));
        }
        self.max_workers = Some(max);
        self.workers = self.workers.clamp(min, max);
        Ok(())
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        self.retention.as_ref().map_or(Ok(()), Retention::check)?;
        if self.queues().filter_map(|queue| queue.finished).any(Retention::keeps_nothing) {
            return Err(Error::options(
                "a keep_finished limit of zero would keep no task; leave the limit or the option out",
            ));
        }
        let max_workers = self.max_workers();
        let numbers = [
            ("workers", self.workers, MAX_THREADS),
            ("max_workers", max_workers, MAX_THREADS),
            ("fetchers", self.fetchers(), MAX_THREADS),
            ("batch", self.largest_batch(), MAX_BATCH),
            ("failed_task_tries", self.failed_task_tries, u32::MAX),
        ];
        for (name, number, max) in numbers {
            check_number(name, number, max)?;
        }
        if max_workers < self.workers {
            return Err(Error::options(format!(
                "max_workers ({max_workers}) must not be less than workers ({})",
                self.workers,
            )));
        }
        let (ms, s) = (Duration::from_millis, Duration::from_secs);
        let day = s(24 * 60 * 60);
        let times = [
            ("block", self.block, ms(10), day),
            ("call_limit", self.call_limit, ms(10), s(60 * 60)),
            ("measure_every", self.measure_every, ms(10), day),
            ("decide_every", self.decide_every, ms(10), day),
        ];
        let delays = self.queues().map(|queue| ("reclaim_delay", queue.reclaim_delay, ms(50), day));
        for (name, time, min, max) in delays.chain(times) {
            if time < min || time > max {
                return Err(Error::options(format!("{name} ({time:?}) must be from {min:?} to {max:?}")));
            }
        }
        match &self.host {
            Some(host) if host.is_empty() || host.len() > 256 || host.chars().any(char::is_control) => {
                Err(Error::options(format!(
                    "the host's name has {} bytes; it must have from 1 to 256, and no control characters",
                    host.len(),
                )))
            }
            _ => Ok(()),
        }
    }

    /// Checks `max_connections`, for which each builder has a name of its own.
    pub(crate) fn check_connections(&self, option: &str) -> Result<(), Error> {
        check_number(option, self.max_connections, MAX_THREADS)
    }

    /// The main queue, and then the added ones.
    pub(crate) fn queues(&self) -> impl Iterator<Item = &Queue> {
        std::iter::once(&self.queue).chain(&self.added_queues)
    }

    /// Checks the queues of a runner.
    pub(crate) fn check_queues(&self, group: &str) -> Result<(), Error> {
        let count = self.queues().count();
        if count > MAX_QUEUES {
            return Err(Error::options(format!(
                "there are {count} queues; an instance can have {MAX_QUEUES}"
            )));
        }
        for (index, queue) in self.queues().enumerate() {
            queue.check(group)?;
            if queue.max_workers == Some(0) {
                let name = queue.name_in(group);
                return Err(Error::options(format!(
                    "queue {name:?} has max_workers 0; use at least 1, or weight 0 if this instance should not serve it"
                )));
            }
            for earlier in self.queues().take(index) {
                let (name, other, weight) = (queue.name_in(group), earlier.name_in(group), queue.weight);
                if name == other {
                    let what = format!(
                        "queue {name:?} is given twice; add each once, and set the main one with queue()"
                    );
                    return Err(Error::options(what));
                }
                if self.is_strict && weight > 0 && weight == earlier.weight {
                    return Err(Error::options(format!(
                        "queues {other:?} and {name:?} both have weight {weight}; for strict priority, give the more urgent one a higher weight"
                    )));
                }
            }
        }
        match self.queues().any(|queue| queue.weight > 0) {
            true => Ok(()),
            false => Err(Error::options("every queue has weight 0; add one to serve, or use a Client")),
        }
    }

    pub(crate) fn min_workers(&self) -> u32 {
        self.autoscale.as_ref().map_or(1, |autoscale| *autoscale.workers.start())
    }

    pub(crate) fn max_workers(&self) -> u32 {
        self.max_workers.unwrap_or(self.workers)
    }
}

fn check_number(option: &str, number: u32, max: u32) -> Result<(), Error> {
    if number == 0 || number > max {
        return Err(Error::options(format!("{option} ({number}) must be from 1 to {max}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_does_not_fit_is_refused_with_the_numbers_and_the_rule() {
        let of = |change: fn(&mut Settings)| {
            let mut settings = Settings::default();
            change(&mut settings);
            settings.check().expect_err("refused").to_string()
        };
        type Change = fn(&mut Settings);
        let cases: [(Change, &str); 7] = [
            (|s| s.workers = 0, "workers (0) must be from 1 to 10000"),
            (|s| s.batch = Some(100_001), "batch (100001) must be from 1 to 100000"),
            (|s| s.max_workers = Some(3), "max_workers (3) must not be less than workers (10)"),
            (|s| s.block = Duration::ZERO, "block (0ns) must be from 10ms to 86400s"),
            (|s| s.queue.reclaim_delay = Duration::MAX, "must be from 50ms to 86400s"),
            (|s| s.failed_task_tries = 0, "failed_task_tries (0)"),
            (|s| s.host = Some("a\nb".to_owned()), "no control characters"),
        ];
        for (change, expected) in cases {
            assert!(of(change).contains(expected), "{} / {expected}", of(change));
        }
        Settings::default().check().expect("the defaults fit");
        Queue::new("", "q").check("g").expect_err("no prefix");
        Queue::default().check("").expect_err("no group");
        Queue::named("q".repeat(1001)).check("g").expect_err("too long");
        for (group, prefix, queue) in [("g\n", "p", "q"), ("g", "\u{1b}p", "q"), ("g", "p", "q\u{7f}")] {
            let error = Queue::new(prefix, queue).check(group).expect_err("a control character").to_string();
            assert!(error.contains("has a control character"), "{error}");
            assert!(!error.contains(char::is_control), "{error:?}");
        }
        Queue::new("prefix of Jörg's", "{q}").check("группа").expect("names of other kinds");
    }

    #[test]
    fn only_the_default_batch_grows_with_the_round_trip() {
        let sizes = |batch| {
            let settings = Settings { batch, ..Settings::default() };
            [100, 1000].map(|micros| settings.batch_for(Duration::from_micros(micros)))
        };
        assert_eq!([None, Some(1000), Some(5000)].map(sizes), [[100, 2500], [1000; 2], [5000; 2]]);
    }
}
