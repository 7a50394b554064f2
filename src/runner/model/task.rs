//! A task's options.

pub(super) mod ignored;
pub(super) mod stored;

use std::collections::{BTreeMap, HashMap};
use std::error::Error as StdError;
use std::fmt;
use std::marker::PhantomData;
use std::num::NonZeroU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::limit::Limits;
use super::message::TaskMessage;
use super::retry::LONGEST_BACKOFF;
use crate::base::{Backoff, caught, millis, set_twice};
use crate::runner::error::{Error, ErrorKind};

const MAX_NAME_BYTES: usize = 1000;
const DEFAULT_RETRIES: u32 = 10;
/// How long a failed task waits for its first retry, unless it has a backoff of its own.
const FIRST_BACKOFF: Duration = Duration::from_secs(5);
/// The longest time between two attempts by the default backoff.
const LONGEST_DEFAULT_BACKOFF: Duration = Duration::from_secs(24 * 60 * 60);
/// The longest time for which a task can be unique.
const LONGEST_UNIQUE: Duration = Duration::from_secs(365 * 24 * 60 * 60);
const LONGEST_RESULT: Duration = Duration::from_secs(365 * 24 * 60 * 60);
const SHORTEST_TIMEOUT: Duration = Duration::from_millis(10);
pub(crate) const LONGEST_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// A kind of task: its name, the type of its payload, and options such as retries.
///
/// The programs that dispatch it and the instances that run it need the same definition, so put it where both can use it.
/// Where a method asks for a task, its name stands for the definition that this runner or client knows, or else for the default options.
///
/// # Examples
///
/// The payload can be any type that serde can write as JSON. This one needs:
///
/// ```sh
/// cargo add --path ../taskrunner --features runner
/// cargo add serde --features derive
/// ```
///
/// ```
/// use std::time::Duration;
/// use serde::{Deserialize, Serialize};
/// use taskrunner::runner::{Context, Task, TaskResult, TaskRunner};
///
/// #[derive(Serialize, Deserialize)]
/// struct Mail {
///     to: String,
/// }
///
/// fn mail() -> Task<Mail> {
///     Task::new("mail").retries(5).timeout(Duration::from_secs(60))
/// }
///
/// fn send(_: &Context, mail: Mail) -> TaskResult {
///     println!("to {}", mail.to);
///     Ok(())
/// }
///
/// // With a server, call `start()` instead, and dispatch with `runner.client()` or any other `Client`.
/// let client = TaskRunner::builder("redis://unused", "shop").task(mail(), send).for_test()?;
/// // Another type than `Mail` would not compile.
/// mail().dispatch(&client, &Mail { to: "ada".into() })?;
/// assert_eq!(client.run_all()?, 1);
/// # Ok::<(), taskrunner::runner::Error>(())
/// ```
///
/// [`TaskRunner`](crate::runner::TaskRunner#examples) has a whole program.
///
/// # Methods by purpose
///
/// | To | Use |
/// |---|---|
/// | define a task | [`new`](Self::new), [`retries`](Self::retries), [`backoff`](Self::backoff), [`timeout`](Self::timeout), [`queue`](Self::queue) |
/// | dispatch it | [`dispatch`](Self::dispatch), [`dispatch_after`](Self::dispatch_after), [`dispatch_at`](Self::dispatch_at), [`dispatch_many`](Self::dispatch_many), [`prepare`](Self::prepare) |
/// | cancel it | [`cancel`](Self::cancel) |
/// | avoid repeated work | [`unique`](Self::unique), [`unique_by`](Self::unique_by), [`coalesce_by`](Self::coalesce_by), [`debounce`](Self::debounce) |
/// | limit how many run | [`concurrency`](Self::concurrency), [`concurrency_by`](Self::concurrency_by), [`rate_limit`](Self::rate_limit), [`rate_limit_by`](Self::rate_limit_by) |
/// | get a value back | [`returning`](Self::returning) |
///
/// To run it on a schedule, pass it to [`Builder::periodic`](crate::runner::Builder::periodic).
#[doc(alias = "job")]
pub struct Task<P> {
    inner: AnyTask,
    payload: PhantomData<fn(P)>,
}

/// A task with whatever payload: its name and its options. Made from a [`Task`], or from a name, for a task with the default
/// options.
#[derive(Clone)]
pub struct AnyTask {
    name: Arc<str>,
    queue: Option<Arc<str>>,
    retries: Option<u32>,
    /// For how long its result is kept, if it has one.
    result_kept_for: Option<Duration>,
    /// How long to wait after a failed attempt. Without it, the default is used.
    backoff: Option<Arc<BackoffFunction>>,
    timeout: Option<Duration>,
    reservation_timeout: Duration,
    unique: Option<Unique>,
    limits: Limits,
    warnings: Vec<String>,
    /// Caches [`before_payload`](Self::before_payload). A setter that changes the message has to clear it.
    before_payload: OnceLock<Arc<str>>,
}

type BackoffFunction = dyn Fn(u32) -> Duration + Send + Sync;

/// What makes a task unique.
#[derive(Clone)]
struct Unique {
    /// For how long at most.
    lasts: Duration,
    /// Makes the key of a payload. Without it all tasks of the name have the same key.
    key: Option<Arc<KeyFunction>>,
}

/// Makes a key of a payload.
pub(super) type KeyFunction = dyn Fn(&RawValue) -> Result<String, serde_json::Error> + Send + Sync;

/// # Defining a task
impl<P> Task<P> {
    /// A task with this name and the default options: ten [retries](Self::retries) and no [timeout](Self::timeout).
    ///
    /// For a task without a payload, use `Task<()>` and dispatch `&()`.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self { inner: name.into().into(), payload: PhantomData }
    }

    /// How often a task is tried again after an error or a panic. [`backoff`](Self::backoff) says when.
    ///
    /// If the last retry fails too, the task becomes a [dead letter](crate::runner::Client::dead_letters). A handler can skip the
    /// retries with [`Retry::never`](super::Retry::never).
    ///
    /// Defaults to 10.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Context, Task, TestClient};
    ///
    /// let mail = Task::<String>::new("mail").retries(2);
    /// let send = |context: &Context, _to| if context.attempt() < 3 { Err("busy") } else { Ok(()) };
    ///
    /// // Each `run` makes one attempt, without waiting for the backoff.
    /// let client = TestClient::new();
    /// mail.dispatch(&client, "ada")?;
    /// assert!(client.run(&mail, send).is_err());
    /// assert!(client.run(&mail, send).is_err());
    /// assert_eq!(client.run(&mail, send)?, 1);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    ///
    /// # Crashes
    ///
    /// A process that is killed uses up no retry. So that a task cannot crash processes forever, it is given up after
    /// `retries` plus [`failed_task_tries`](crate::runner::Builder::failed_task_tries) attempts, counting the latter as at
    /// least four.
    ///
    /// After three crashes a task is a *suspect*. An instance starts a suspect once the previous one has ended or has
    /// run for a *gap*: a minute divided by the number of workers, from 0.1 s to 6 s. A suspect therefore waits at most
    /// one gap for each one ahead of it, or about a minute in all, and is listed as waiting meanwhile.
    ///
    /// A crash *points to* a suspect that runs alone, or that started last and less than its gap ago. Each such crash
    /// in a row doubles that suspect's gap, up to four times, which lets the others finish. After the fourth,
    /// `taskrunner problems` names it.
    ///
    /// A suspect that has run beside another gets extra attempts until four crashes in a row have pointed to it, or
    /// three from its last attempt on. Each extra attempt doubles its gap, which singles out a task that takes long to
    /// crash. Healthy suspects then wait longer, too: after six extra attempts, up to 384 s for each one ahead.
    #[doc(alias = "max_retries", alias = "attempts")]
    #[must_use]
    pub fn retries(mut self, retries: u32) -> Self {
        self.inner.retries = Some(retries);
        self.inner.before_payload.take();
        self
    }

    /// How long a failed task waits until it is tried again. The closure gets the number of the failed attempt, from 1.
    /// At most a year.
    ///
    /// The leader moves the task back to the queue when it is due. An error can decide otherwise, see
    /// [`Retry`](super::Retry).
    ///
    /// Defaults to 5 s after the first attempt, and twice as long after each further one, up to a day, each up to a tenth
    /// shorter or longer by chance. So ten retries take about 85 minutes.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::Task;
    ///
    /// let every_minute = Task::<String>::new("mail").retries(5).backoff(|_| Duration::from_secs(60));
    /// let slower_each_time = Task::<()>::new("sync").backoff(|attempt| Duration::from_secs(10) * attempt);
    /// ```
    #[doc(alias = "retry_delay")]
    #[must_use]
    pub fn backoff(mut self, backoff: impl Fn(u32) -> Duration + Send + Sync + 'static) -> Self {
        if self.inner.backoff.is_some() {
            self.inner.warnings.push(set_twice("backoff"));
        }
        self.inner.backoff = Some(Arc::new(backoff));
        self
    }

    /// How long one attempt may take. From 10 ms to a year.
    ///
    /// No thread can be ended from outside, so the task itself has to end: then
    /// [`Context::sleep`](crate::runner::Context::sleep) returns an error,
    /// [`Context::is_cancelled`](crate::runner::Context::is_cancelled) is true, and
    /// [`Context::cancelled`](crate::runner::Context::cancelled) disconnects. If the task notices the timeout, it fails whatever
    /// it returns, and is tried again as after any other error. One that returns `Ok` without having checked has succeeded.
    ///
    /// A task that runs on for more than a second is reported. It keeps its thread until it returns, and runs nowhere else
    /// meanwhile; another worker takes its place. There are at most as many of these as there are
    /// [`workers`](crate::runner::Builder::workers).
    ///
    /// Defaults to no timeout.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::{Context, Task, TestClient};
    ///
    /// let export = Task::<()>::new("export").timeout(Duration::from_millis(10));
    /// let client = TestClient::new();
    /// export.dispatch(&client, &())?;
    ///
    /// // The sleep returns an error after 10 ms, which fails the attempt.
    /// let slow = |context: &Context, ()| context.sleep(Duration::from_secs(3600));
    /// assert!(client.run(&export, slow).is_err());
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[doc(alias = "deadline", alias = "time_limit")]
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.inner.timeout = Some(timeout);
        self.inner.before_payload.take();
        self
    }

    /// The [name](crate::runner::Queue::named) of the queue to which this task is dispatched. Some instance has to
    /// [serve](crate::runner::Builder::add_queue) it. A runner that has a handler for the task, and names no queue, fails to start.
    ///
    /// Defaults to the main queue of the client or runner that dispatches it.
    ///
    /// # Examples
    ///
    /// See [`Builder::add_queue`](crate::runner::Builder::add_queue).
    #[must_use]
    pub fn queue(mut self, name: impl Into<String>) -> Self {
        self.inner.queue = Some(name.into().into());
        self
    }

    /// How often a running task gets a heartbeat. It does not limit the task's time: for that, use [`timeout`](Self::timeout).
    ///
    /// The heartbeat keeps other instances from taking the task over, and few programs need to change it. Whatever you set, the
    /// interval is at least 10 ms, and at most 4 s and a third of the queue's [reclaim delay](crate::runner::Queue::reclaim_delay).
    ///
    /// Defaults to the longest time, as does zero.
    #[must_use]
    pub fn reservation_timeout(mut self, timeout: Duration) -> Self {
        self.inner.reservation_timeout = timeout;
        self.inner.before_payload.take();
        self
    }
}

/// # Unique tasks
impl<P> Task<P> {
    /// Refuses to dispatch this task while another one of its name has not ended. If a second dispatch can mean new work, use
    /// [`coalesce_by`](Self::coalesce_by) instead.
    ///
    /// The refusal is a [`Duplicate`](ErrorKind::Duplicate) error. To refuse a repeat even after the first task has ended, use an
    /// [idempotency key](crate::runner::Dispatch::idempotency_key).
    ///
    /// The lock expires if the task waits in the queue for longer than `lasts`, which can be from 1 s to a year, in whole
    /// milliseconds. A run keeps the lock, and so does the backoff before a retry. See
    /// [Unique tasks](crate::guide::unique#unique-tasks).
    ///
    /// Defaults to not unique.
    ///
    /// # Examples
    ///
    /// See [`unique_by`](Self::unique_by).
    #[doc(alias = "deduplicate", alias = "singleton")]
    #[must_use]
    pub fn unique(mut self, lasts: Duration) -> Self {
        if self.inner.has_key_closure() {
            self.inner
                .warnings
                .push("unique() replaces unique_by(), whose function is never called; remove one".to_owned());
        }
        self.inner.unique = Some(Unique { lasts, key: None });
        self.inner.before_payload.take();
        self
    }

    /// Like [`unique`](Self::unique), but only for tasks whose payloads have the same key. An empty key stands for the
    /// task's name.
    ///
    /// For a delayed task, the leader calls the closure and waits 5 s for it. While a call takes longer, delayed tasks
    /// that need such a key are not moved to the queue.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::runner::{ErrorKind, Task, TestClient};
    ///
    /// let report = Task::<String>::new("report").unique_by(Duration::from_secs(3600), String::clone);
    /// let client = TestClient::new();
    /// report.dispatch(&client, "acme")?;
    /// report.dispatch(&client, "globex")?;
    /// assert_eq!(report.dispatch(&client, "acme").unwrap_err().kind(), ErrorKind::Duplicate);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[must_use]
    pub fn unique_by(mut self, lasts: Duration, key: impl Fn(&P) -> String + Send + Sync + 'static) -> Self
    where
        P: DeserializeOwned,
    {
        if self.inner.has_key_closure() {
            self.inner.warnings.push(set_twice("unique_by"));
        }
        self.inner.unique = Some(Unique { lasts, key: Some(key_function(key)) });
        self.inner.before_payload.take();
        self
    }

    pub(super) fn limits_mut(&mut self) -> &mut Limits {
        &mut self.inner.limits
    }

    pub(crate) fn keeping_result(mut self, kept_for: Duration) -> Self {
        self.inner.result_kept_for = Some(kept_for);
        self
    }
}

impl AnyTask {
    /// Checks the options.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.name.is_empty() {
            return Err(Error::options("a task's name is empty; name what is to be done"));
        }
        check_name_length("a task's name", &self.name)?;
        if self.name.contains(char::is_control) {
            return Err(Error::options(format!(
                "the name of task {:?} has a control character; leave it out",
                self.name,
            )));
        }
        if let Some(kept_for) = self.result_kept_for
            && !(Duration::from_secs(1)..=LONGEST_RESULT).contains(&kept_for)
        {
            return Err(Error::options(format!(
                "the result of task {:?} is kept for {kept_for:?}; it must be from 1s to {LONGEST_RESULT:?}",
                self.name,
            )));
        }
        if let Some(timeout) = self.timeout
            && !(SHORTEST_TIMEOUT..=LONGEST_TIMEOUT).contains(&timeout)
        {
            return Err(Error::options(format!(
                "the timeout of task {:?} is {timeout:?}; it must be from {SHORTEST_TIMEOUT:?} to {LONGEST_TIMEOUT:?}",
                self.name,
            )));
        }
        self.limits.check(&self.name, self.is_unique())?;
        let Some(unique) = &self.unique else { return Ok(()) };
        if unique.lasts < Duration::from_secs(1) || unique.lasts > LONGEST_UNIQUE {
            return Err(Error::options(format!(
                "task {:?} is unique for {:?}; it must be from 1s to {LONGEST_UNIQUE:?}",
                self.name, unique.lasts,
            )));
        }
        Ok(())
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// For how many ms its result is kept, or 0 if it has none.
    pub(crate) fn result_ms(&self) -> u64 {
        self.result_kept_for.map_or(0, millis)
    }

    pub(crate) fn retries(&self) -> u32 {
        self.retries.unwrap_or(DEFAULT_RETRIES)
    }

    pub(crate) fn queue(&self) -> Option<&str> {
        self.queue.as_deref()
    }

    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// How long to wait after this failed attempt, given a random number in 0..1. If the user's closure panics,
    /// returns its message.
    pub(crate) fn delay_after(&self, attempt: u32, dice: f64) -> Result<Duration, String> {
        let delay = match &self.backoff {
            Some(backoff) => caught(|| backoff(attempt))?,
            None => default_backoff(attempt, dice),
        };
        Ok(delay.min(LONGEST_BACKOFF))
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    pub(crate) fn is_unique(&self) -> bool {
        self.unique.is_some()
    }

    /// A warning for each function that a later setter has replaced.
    pub(crate) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Whether the user's closure makes the unique key.
    pub(crate) fn has_key_closure(&self) -> bool {
        self.unique.as_ref().is_some_and(|unique| unique.key.is_some())
    }

    /// The name of the unique lock that a task with this payload needs, and how long it lasts.
    pub(crate) fn lock(&self, payload: &RawValue) -> Result<Option<(String, Duration)>, Error> {
        let Some(unique) = &self.unique else { return Ok(None) };
        let Some(key) = &unique.key else { return Ok(Some((self.name.to_string(), unique.lasts))) };
        let key = call_key_function(&**key, "unique", &self.name, payload)?;
        let key = if key.is_empty() { &*self.name } else { key.as_str() };
        Ok(Some((format!("{}:{key}", self.name), unique.lasts)))
    }

    /// The JSON of a message without a lock, an idempotency key or an expiry, up to its payload.
    pub(crate) fn before_payload(&self) -> &str {
        self.before_payload.get_or_init(|| self.message(None, RawValue::NULL).json_before_payload().into())
    }

    /// The message of a task with this payload, and with the name and value of its unique lock if it has one.
    pub(crate) fn message<'a>(
        &'a self,
        lock: Option<(&'a str, &'a str)>,
        payload: &'a RawValue,
    ) -> TaskMessage<'a> {
        let (unique_key, unique_lock_value) = lock.unwrap_or_default();
        let seconds =
            |unique: &Unique| i64::try_from(unique.lasts.as_millis().div_ceil(1000)).unwrap_or(i64::MAX);
        TaskMessage {
            unique: lock.is_some(),
            unique_for: self.unique.as_ref().map_or(0, seconds),
            unique_key: unique_key.into(),
            unique_lock_value: unique_lock_value.into(),
            reservation_timeout: i64::try_from(self.reservation_timeout.as_nanos()).unwrap_or(i64::MAX),
            task_name: (&*self.name).into(),
            idempotency_key: None,
            expires_at: None,
            max_retries: self.retries,
            timeout_ms: self.timeout.map(millis).and_then(NonZeroU64::new),
            payload,
        }
    }
}

pub(super) fn key_function<P: DeserializeOwned>(
    key: impl Fn(&P) -> String + Send + Sync + 'static,
) -> Arc<KeyFunction> {
    Arc::new(move |payload: &RawValue| super::read_json(payload.get()).map(|payload| key(&payload)))
}

/// `purpose` names the key in errors.
pub(super) fn call_key_function(
    key: &KeyFunction,
    purpose: &str,
    task: &str,
    payload: &RawValue,
) -> Result<String, Error> {
    let key = caught(|| key(payload)).map_err(|panic| {
        let what = format!("the closure for the {purpose} key of task {task:?} panicked: {panic}");
        Error::new(ErrorKind::Panicked, what)
    })?;
    key.map_err(|error| {
        let what = format!("could not read the payload of task {task:?} for its {purpose} key");
        Error::with(ErrorKind::Payload, what, error)
    })
}

/// The default time to wait after a failed attempt. `dice` is a random number from 0 to 1.
pub(crate) fn default_backoff(attempt: u32, dice: f64) -> Duration {
    let delay = Backoff::doubling(FIRST_BACKOFF, LONGEST_DEFAULT_BACKOFF).nth(attempt.saturating_sub(1));
    delay.mul_f64(0.9 + 0.2 * dice)
}

impl From<String> for AnyTask {
    fn from(name: String) -> Self {
        Self {
            name: name.into(),
            queue: None,
            retries: None,
            result_kept_for: None,
            backoff: None,
            timeout: None,
            reservation_timeout: Duration::ZERO,
            unique: None,
            limits: Limits::default(),
            warnings: Vec::new(),
            before_payload: OnceLock::new(),
        }
    }
}

impl From<&str> for AnyTask {
    fn from(name: &str) -> Self {
        name.to_owned().into()
    }
}

impl From<&String> for AnyTask {
    fn from(name: &String) -> Self {
        name.clone().into()
    }
}

impl<P> From<Task<P>> for AnyTask {
    fn from(task: Task<P>) -> Self {
        task.inner
    }
}

impl<P> From<&Task<P>> for AnyTask {
    fn from(task: &Task<P>) -> Self {
        task.inner.clone()
    }
}

impl<P> AsRef<AnyTask> for Task<P> {
    fn as_ref(&self) -> &AnyTask {
        &self.inner
    }
}

impl<P> From<String> for Task<P> {
    fn from(name: String) -> Self {
        Self::new(name)
    }
}

impl<P> From<&str> for Task<P> {
    fn from(name: &str) -> Self {
        Self::new(name)
    }
}

impl<P> From<&String> for Task<P> {
    fn from(name: &String) -> Self {
        Self::new(name)
    }
}

impl<P> From<&Self> for Task<P> {
    fn from(task: &Self) -> Self {
        task.clone()
    }
}

impl<P> Clone for Task<P> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), payload: PhantomData }
    }
}

impl<P> fmt::Debug for Task<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl fmt::Debug for AnyTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task")
            .field("name", &self.name)
            .field("retries", &self.retries())
            .field("timeout", &self.timeout)
            .field("reservation_timeout", &self.reservation_timeout)
            .field("unique_for", &self.unique.as_ref().map(|unique| unique.lasts))
            .finish()
    }
}

/// A task that is not tried again, for the [callback for failed tasks](crate::runner::Builder::on_failed_task)
/// and [that for dead letters](crate::runner::Builder::on_dead_letter).
#[derive(Debug)]
pub struct FailedTask<'a> {
    pub(crate) queue: &'a str,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) id: &'a str,
    pub(crate) name: Option<&'a str>,
    pub(crate) payload: Option<&'a str>,
    pub(crate) message: Option<&'a [u8]>,
    pub(crate) attempts: u32,
    pub(crate) error: &'a Error,
}

impl<'a> FailedTask<'a> {
    /// The name of its queue.
    #[must_use]
    pub fn queue(&self) -> &'a str {
        self.queue
    }

    /// The id that it got when it was added to the queue.
    #[must_use]
    pub fn id(&self) -> &'a str {
        self.id
    }

    /// The headers with which it was dispatched.
    #[must_use]
    pub fn headers(&self) -> &BTreeMap<String, String> {
        &self.headers
    }

    /// Its name, if its message can be read.
    #[must_use]
    pub fn name(&self) -> Option<&'a str> {
        self.name
    }

    /// Its payload as JSON, if its message can be read.
    #[must_use]
    pub fn payload(&self) -> Option<&'a str> {
        self.payload
    }

    /// Its message as it is in the stream, if the entry has one.
    #[must_use]
    pub fn message(&self) -> Option<&'a [u8]> {
        self.message
    }

    /// How many attempts were counted. After this callback has failed there are more than there really were: so the
    /// callback is tried again, and not the task.
    #[must_use]
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Why it is not tried again.
    #[must_use]
    pub fn error(&self) -> &'a Error {
        self.error
    }
}

/// The callback for failed tasks.
pub(crate) type FailedTaskCallback =
    dyn Fn(&FailedTask<'_>) -> Result<(), Box<dyn StdError + Send + Sync>> + Send + Sync;

/// Tasks, or what belongs to them, by name.
pub(crate) type TasksByName<T> = HashMap<Arc<str>, T>;

/// Checks tasks and sorts them by name. Each name may be there once.
pub(crate) fn by_name(tasks: impl IntoIterator<Item = AnyTask>) -> Result<TasksByName<AnyTask>, Error> {
    let mut named = TasksByName::new();
    for task in tasks {
        task.check()?;
        let name = Arc::clone(task.name());
        if named.insert(name.clone(), task).is_some() {
            return Err(Error::options(format!("task {name:?} is declared twice; declare it once")));
        }
    }
    Ok(named)
}

/// Refuses a name that is too long to store with every task, and to print.
pub(crate) fn check_name_length(what: &str, name: &str) -> Result<(), Error> {
    match name.len() {
        ..=MAX_NAME_BYTES => Ok(()),
        bytes => Err(Error::options(format!("{what} has {bytes} bytes; it may have {MAX_NAME_BYTES}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_was_dispatched_before_has_the_message_of_its_new_options() {
        const HOUR: Duration = Duration::from_secs(3600);
        let used = Task::<u32>::new("mail");
        let before = used.inner.before_payload().to_owned();
        for task in [
            used.clone().reservation_timeout(HOUR),
            used.clone().retries(0),
            used.clone().timeout(HOUR),
            used.clone().unique(HOUR),
            used.unique_by(HOUR, u32::to_string),
        ] {
            assert_ne!(task.inner.before_payload(), before);
        }
    }

    fn raw(json: &str) -> Box<RawValue> {
        RawValue::from_string(json.to_owned()).expect("JSON")
    }

    /// The names of locks are those that the Go version gives them.
    #[test]
    fn a_lock_is_named_by_the_task_and_the_key() {
        let minute = Duration::from_secs(60);
        let plain = AnyTask::from("mail");
        assert_eq!(plain.lock(&raw("1")).expect("no lock"), None);
        let one = AnyTask::from(Task::<()>::new("mail").unique(minute));
        assert_eq!(one.lock(&raw("1")).expect("a lock"), Some(("mail".to_owned(), minute)));
        let by = AnyTask::from(Task::new("mail").unique_by(minute, |to: &String| to.clone()));
        assert_eq!(by.lock(&raw("\"a\"")).expect("a lock"), Some(("mail:a".to_owned(), minute)));
        assert_eq!(by.lock(&raw("\"\"")).expect("a lock"), Some(("mail:mail".to_owned(), minute)));
        assert_eq!(by.lock(&raw("1")).expect_err("no text").kind(), ErrorKind::Payload);
        let panics = AnyTask::from(Task::new("mail").unique_by(minute, |_: &u8| panic!("no key")));
        assert_eq!(panics.lock(&raw("1")).expect_err("a panic").kind(), ErrorKind::Panicked);
    }

    #[test]
    fn by_default_ten_retries_take_85_minutes_each_after_twice_the_time_and_up_to_a_tenth_by_chance() {
        let seconds = |attempt, dice| default_backoff(attempt, dice).as_secs_f64().round();
        let delays = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10].map(|attempt| seconds(attempt, 0.5));
        assert_eq!(delays, [5., 10., 20., 40., 80., 160., 320., 640., 1280., 2560.]);
        assert_eq!((delays.iter().sum::<f64>() / 60.).round(), 85.);
        assert_eq!((default_backoff(1, 0.), default_backoff(1, 1.)), (ms(4500), ms(5500)));
        assert_eq!([16, 99, u32::MAX].map(|attempt| seconds(attempt, 0.5)), [86_400.; 3]);
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_backoff_gets_the_attempt_and_is_bounded_and_its_panic_is_told() {
        let of = |task: Task<()>, attempt| AnyTask::from(task).delay_after(attempt, 0.5);
        let task = Task::new("mail").backoff(|attempt| ms(1 << attempt));
        assert_eq!([1, 2, 3].map(|attempt| of(task.clone(), attempt)), [Ok(ms(2)), Ok(ms(4)), Ok(ms(8))]);
        assert_eq!(of(Task::new("mail").backoff(|_| Duration::MAX), 1), Ok(LONGEST_BACKOFF));
        assert_eq!(of(Task::new("mail").backoff(|_| panic!("no idea")), 1), Err("no idea".to_owned()));
    }

    #[test]
    fn a_task_that_is_unique_for_no_time_or_for_ever_is_refused() {
        for lasts in [Duration::ZERO, Duration::from_millis(999), Duration::MAX] {
            let task = Task::<()>::new("mail").unique(lasts);
            let error = task.as_ref().check().expect_err("refused");
            assert!(error.to_string().contains("from 1s to"), "{error}");
        }
        Task::<()>::new("mail").unique(Duration::from_secs(1)).as_ref().check().expect("it is fine");
        AnyTask::from("").check().expect_err("no name");
        AnyTask::from("n".repeat(1000).as_str()).check().expect("the longest name");
        let error = AnyTask::from("n".repeat(1001).as_str()).check().expect_err("too long");
        assert_eq!(error.to_string(), "a task's name has 1001 bytes; it may have 1000");
        let error = AnyTask::from("ma\nil").check().expect_err("a control character").to_string();
        assert!(error.contains("control character") && error.contains(r#""ma\nil""#), "{error}");
    }
}
