//! Tests of tasks, and of code that dispatches them, without a server.

use std::collections::{BTreeMap, HashSet};
use std::error::Error as StdError;
use std::ops::Deref;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crossbeam_channel::bounded;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use super::handle::Client;
use super::payload::to_json;
use super::test_queue::{DispatchedTask, TestQueue};
use crate::clock::Instant;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, DUE_FIELD, Entry, NextAttempt, Task, TextError, millis};
use crate::runner::shared::context::Context;
use crate::runner::shared::held::{EntryBatch, HeldEntry, TaskRun};

/// A [`Client`] for unit tests, which needs no server: it keeps what is dispatched in memory, and runs it when the test
/// says so, delayed tasks included.
///
/// Give it to your code in place of a client. It dispatches and cancels tasks. Its other calls fail, since they are about
/// a server.
///
/// Unique locks, timeouts and cancellation work as on a server, in real time. A delayed task takes its lock when
/// [`run`](Self::run) reaches it. A task that is dispatched by its name needs no declaration, and has the default options.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use taskrunner::runner::{Client, Context, Error, Task, TestClient};
///
/// fn mail() -> Task<String> {
///     Task::new("mail").retries(5)
/// }
///
/// fn send_mail(_: &Context, to: String) -> Result<(), String> {
///     if to.contains('@') { Ok(()) } else { Err(format!("{to} is no address")) }
/// }
///
/// fn sign_up(client: &Client, address: &str) -> Result<(), Error> {
///     mail().dispatch(client, address)?;
///     mail().dispatch_after(client, address, Duration::from_secs(24 * 60 * 60))?;
///     Ok(())
/// }
///
/// let client = TestClient::new();
/// sign_up(&client, "ada@example.com")?;
/// client.assert_dispatched(mail(), "ada@example.com");
/// client.assert_dispatched_after(mail(), "ada@example.com", Duration::from_secs(24 * 60 * 60));
/// assert_eq!(client.run(mail(), send_mail)?, 2);
/// # Ok::<(), Error>(())
/// ```
#[derive(Debug)]
pub struct TestClient {
    client: Client,
    queue: Arc<TestQueue>,
}

impl Default for TestClient {
    fn default() -> Self {
        let queue = Arc::default();
        Self { client: Client::for_test(Arc::clone(&queue)), queue }
    }
}

impl Deref for TestClient {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl TestClient {
    /// A client to which nothing has been dispatched.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The payloads with which this task was dispatched, in this order, whether it has run or not. Cancelled tasks are left
    /// out.
    ///
    /// # Panics
    ///
    /// If a payload has another type.
    #[must_use]
    pub fn dispatched<P: DeserializeOwned>(&self, task: impl Into<Task<P>>) -> Vec<P> {
        let task = AnyTask::from(task.into());
        let tasks = self.queue.dispatched();
        tasks.iter().filter(|dispatched| dispatched.is(&task)).map(DispatchedTask::payload).collect()
    }

    /// Checks that this task was dispatched with this payload, at once or delayed, and not cancelled.
    ///
    /// # Panics
    ///
    /// If it was not. The message lists what was dispatched.
    #[track_caller]
    pub fn assert_dispatched(&self, task: impl Into<AnyTask>, payload: &(impl Serialize + ?Sized)) {
        self.assert(&task.into(), payload, None);
    }

    /// Checks that this task was dispatched with this payload and this delay, and not cancelled.
    ///
    /// # Panics
    ///
    /// If it was not. The message lists what was dispatched.
    #[track_caller]
    pub fn assert_dispatched_after(
        &self,
        task: impl Into<AnyTask>,
        payload: &(impl Serialize + ?Sized),
        delay: Duration,
    ) {
        self.assert(&task.into(), payload, Some(delay));
    }

    #[track_caller]
    fn assert(&self, task: &AnyTask, payload: &(impl Serialize + ?Sized), delay: Option<Duration>) {
        let json = to_json(task.name(), payload).unwrap_or_else(|error| panic!("{}", error.to_string()));
        let tasks = self.queue.dispatched();
        let is_it = |other: &DispatchedTask| {
            other.is(task) && (delay.is_none() || other.delay == delay) && is_same_json(&other.payload, &json)
        };
        if tasks.iter().any(is_it) {
            return;
        }
        let shown = |task: &str, payload: &str, delay: Option<Duration>| {
            format!(
                "{task:?} {payload}{}",
                delay.map_or_else(String::new, |delay| format!(" after {delay:?}"))
            )
        };
        let list: String = tasks
            .iter()
            .map(|other| format!("\n  {}", shown(&other.task, other.payload.get(), other.delay)))
            .collect();
        let others = if list.is_empty() { "no task was" } else { "these tasks were:" };
        panic!("this task was not dispatched:\n  {}\n{others}{list}", shown(task.name(), json.get(), delay));
    }

    /// Runs this task once for each payload that waits, in the order in which they are due, without waiting for that time.
    /// Returns how many there were. What is dispatched meanwhile waits for the next call.
    ///
    /// # Errors
    ///
    /// [`Failed`](ErrorKind::Failed) for the first one that fails. The others still wait. So does the failed one, for its next
    /// attempt, if it has retries left and its error is no [`Retry::never`](crate::runner::Retry::never).
    ///
    /// # Panics
    ///
    /// If the function panics, or if a payload has another type.
    pub fn run<P, E>(
        &self,
        task: impl Into<Task<P>>,
        run: impl Fn(&Context, P) -> Result<(), E>,
    ) -> Result<usize, Error>
    where
        P: DeserializeOwned,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        let task = AnyTask::from(task.into());
        let mut count = 0;
        for (index, waiting) in self.queue.waiting(&task) {
            let (id, attempt, payload) = (&waiting.id, waiting.attempts + 1, waiting.payload());
            self.queue.make_due(index, &task)?;
            let context = Context::for_test(task.clone()).with_id(id).with_attempt(attempt);
            // It may be a delayed duplicate, or an earlier task may have cancelled it.
            if !self.queue.begin(index, &context.entry) {
                continue;
            }
            let Err(error) = with_timeout(&context, || run(&context, payload)) else {
                self.queue.end(index, &task, None);
                count += 1;
                continue;
            };
            let error = error.into();
            let backoff = match NextAttempt::of(&*error) {
                _ if attempt > task.retries() => None,
                NextAttempt::Never => None,
                NextAttempt::After(delay) => Some(delay),
                NextAttempt::ByBackoff => Some(task.delay_after(attempt, 0.5).unwrap_or_default()),
            };
            self.queue.end(index, &task, backoff);
            let what = format!("task {:?} ({id}, attempt {attempt}) failed", task.name());
            return Err(Error::with(ErrorKind::Failed, what, TextError::new(&*error)));
        }
        Ok(count)
    }
}

/// Calls `run`, and signals the task's timeout meanwhile, as an instance does.
fn with_timeout<T>(context: &Context, run: impl FnOnce() -> T) -> T {
    let Some((deadline, task_run)) = context.deadline().zip(context.entry.run()) else { return run() };
    thread::scope(|scope| {
        // Dropped when `run` returns or panics.
        let (_running, returned) = bounded::<()>(0);
        scope.spawn(move || {
            returned.recv_deadline(deadline).ok();
            task_run.end().set();
        });
        run()
    })
}

/// Compares JSON regardless of the order of keys. A `Value` alone would round integers beyond 64 bits.
fn is_same_json(one: &RawValue, other: &RawValue) -> bool {
    fn both<'a, T: Deserialize<'a>>(one: &'a RawValue, other: &'a RawValue) -> Option<(T, T)> {
        serde_json::from_str(one.get()).ok().zip(serde_json::from_str(other.get()).ok())
    }
    let is_integer = one.get().bytes().all(|byte| byte == b'-' || byte.is_ascii_digit());
    if let Some((one, other)) = both::<BTreeMap<String, &RawValue>>(one, other) {
        one.keys().eq(other.keys()) && one.iter().all(|(key, value)| is_same_json(value, other[key]))
    } else if let Some((one, other)) = both::<Vec<&RawValue>>(one, other) {
        one.len() == other.len() && one.iter().zip(other).all(|(one, other)| is_same_json(one, other))
    } else {
        one.get() == other.get()
            || (!is_integer && both::<Value>(one, other).is_some_and(|(one, other)| one == other))
    }
}

/// For unit tests of the functions that run tasks.
///
/// # Examples
///
/// ```
/// use taskrunner::runner::{Context, Task};
///
/// fn export(context: &Context, pages: u32) -> Result<(), String> {
///     if context.is_cancelled() { Err(format!("{pages} pages left")) } else { Ok(()) }
/// }
///
/// assert!(export(&Context::for_test("export"), 3).is_ok());
/// assert!(export(&Context::for_test("export").with_cancellation(), 3).is_err());
/// ```
impl Context {
    /// A context for the unit test of a task, which needs no server: of its first attempt, on an instance that does not lead.
    #[must_use]
    pub fn for_test(task: impl Into<AnyTask>) -> Self {
        let task = task.into();
        let entry = Entry { id: "1-0".into(), fields: Vec::new(), deliveries: 1, has_waited: false };
        let batch = EntryBatch::new(&"test".into(), vec![entry], Duration::ZERO);
        let entry = HeldEntry { batch, index: 0 };
        entry.begin(TaskRun::new(task.name(), Instant::now(), task.timeout()));
        Self { entry, elector: None, stopping: Arc::default() }
    }

    /// With another number of the [attempt](Self::attempt). For unit tests.
    #[must_use]
    pub fn with_attempt(self, attempt: u32) -> Self {
        self.with(|entry| entry.deliveries = attempt)
    }

    /// With the time at which a periodic task was [due](Self::due). For unit tests.
    #[must_use]
    pub fn with_due(self, due: SystemTime) -> Self {
        let due = millis(due.duration_since(UNIX_EPOCH).unwrap_or_default()).to_string();
        self.with(|entry| entry.fields = vec![(DUE_FIELD.into(), due.into())])
    }

    /// Of a task that was cancelled, so that it [should end](Self::is_cancelled). For unit tests.
    #[must_use]
    pub fn with_cancellation(self) -> Self {
        self.entry.batch.cancel(&HashSet::from([self.id().to_owned()]));
        self
    }

    fn with_id(self, id: &str) -> Self {
        self.with(|entry| entry.id = id.into())
    }

    fn with(mut self, change: impl FnOnce(&mut Entry)) -> Self {
        let batch = Arc::get_mut(&mut self.entry.batch).expect("only this context has the entry");
        change(batch.entry_mut(0));
        self
    }
}
