//! Tests of tasks, and of code that dispatches them, without a server.

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use crossbeam_channel::bounded;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::context::{Context, RunWorkflow};
use super::handle::Client;
use super::hooks::DispatchHooks;
use super::middleware::{Hooks, Next, TaskResult};
use super::payload::{is_same_json, to_json};
use super::test_queue::{DispatchedTask, TestQueue};
use super::test_registration::Registration;
use super::workflow::{TaskWithResult, storing_result};
use crate::base::{log, message_of, set_twice};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, Effects, FailedTask, NextAttempt, Progress, Task, TextError};
use crate::runner::settings::Queue;

/// A [`Client`] for unit tests, which needs no server: it keeps what is dispatched in memory, and runs it when the test
/// says so, delayed tasks included.
///
/// Give it to your code in place of a client. It dispatches and cancels tasks, and runs
/// [workflows](crate::guide::workflows#testing). It records [stored schedules](Client::set_schedule) without running them,
/// and shows them in [`schedule`](Client::schedule) and [`schedules_after`](Client::schedules_after).
/// Its other calls fail, since they are about a server.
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
    pub(super) queue: Arc<TestQueue>,
    hooks: Hooks,
    pub(super) registration: Registration,
}

impl Default for TestClient {
    fn default() -> Self {
        Self::registered(Registration::default(), Hooks::default(), DispatchHooks::default())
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

    pub(crate) fn registered(
        registration: Registration,
        hooks: Hooks,
        dispatch_hooks: DispatchHooks,
    ) -> Self {
        let queue = Arc::default();
        Self { client: client_of(&queue, &registration, dispatch_hooks), queue, hooks, registration }
    }

    /// Adds middleware around each task in [`run`](Self::run), like
    /// [`Builder::middleware`](crate::runner::Builder::middleware).
    #[must_use]
    pub fn middleware(
        mut self,
        middleware: impl Fn(&Context, Next<'_>) -> TaskResult + Send + Sync + 'static,
    ) -> Self {
        self.hooks.middleware.push(Box::new(middleware));
        self
    }

    /// Adds a hook like [`ClientBuilder::on_dispatch`](super::ClientBuilder::on_dispatch).
    #[must_use]
    pub fn on_dispatch(
        self,
        hook: impl Fn(&str, &mut BTreeMap<String, String>) + Send + Sync + 'static,
    ) -> Self {
        let mut hooks = self.client.hooks().clone();
        hooks.add(hook);
        Self { client: client_of(&self.queue, &self.registration, hooks), ..self }
    }

    /// Calls this when a task fails permanently in [`run`](Self::run), like
    /// [`Builder::on_dead_letter`](crate::runner::Builder::on_dead_letter). The task has no raw
    /// [message](FailedTask::message) here.
    #[must_use]
    pub fn on_dead_letter(mut self, callback: impl Fn(&FailedTask<'_>) + Send + Sync + 'static) -> Self {
        if self.hooks.dead_letter.is_some() {
            log::warn!("TestClient: {}", set_twice("on_dead_letter"));
        }
        self.hooks.dead_letter = Some(Box::new(callback));
        self
    }

    /// The payloads with which this task was dispatched, in this order, whether it has run or not. Cancelled and
    /// [replaced](Task::coalesce_by) tasks are left out.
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

    /// Like [`dispatched`](Self::dispatched), but only for one queue.
    ///
    /// # Panics
    ///
    /// If a payload has another type.
    #[must_use]
    pub fn dispatched_to<P: DeserializeOwned>(&self, queue: &str, task: impl Into<Task<P>>) -> Vec<P> {
        let (task, queue) = (AnyTask::from(task.into()), Queue::named(queue).name_in(self.group()));
        let tasks = self.queue.dispatched();
        tasks
            .iter()
            .filter(|other| other.is(&task) && other.queue == queue)
            .map(DispatchedTask::payload)
            .collect()
    }

    /// The headers of each task that [`dispatched`](Self::dispatched) returns.
    #[must_use]
    pub fn dispatched_headers(&self, task: impl Into<AnyTask>) -> Vec<BTreeMap<String, String>> {
        let task = task.into();
        self.queue
            .dispatched()
            .into_iter()
            .filter(|other| other.is(&task))
            .map(|other| other.headers)
            .collect()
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
    /// So does a task that [postpones](crate::runner::Retry::postpone) itself, which is not counted, and any behind it under
    /// a concurrency limit of 1. Rate limits are ignored. Of the debounced tasks that are due within one quiet time, only the
    /// latest runs.
    ///
    /// # Errors
    ///
    /// [`Failed`](ErrorKind::Failed) for the first one that fails. The others still wait. So does the failed one, for its next
    /// attempt, if it has retries left and its error is no [`Retry::never`](crate::runner::Retry::never).
    ///
    /// # Panics
    ///
    /// If the function panics and no middleware returns `Ok` instead, or if a payload has another type.
    pub fn run<P, E>(
        &self,
        task: impl Into<Task<P>>,
        run: impl Fn(&Context, P) -> Result<(), E>,
    ) -> Result<usize, Error>
    where
        P: DeserializeOwned,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        self.run_any(&task.into().into(), |context, payload| run(context, payload).map_err(Into::into))
    }

    pub(super) fn run_any<P: DeserializeOwned>(
        &self,
        task: &AnyTask,
        run: impl Fn(&Context, P) -> TaskResult,
    ) -> Result<usize, Error> {
        let (mut count, mut postponed) = (0, Vec::new());
        let lanes = |waiting: &DispatchedTask| task.limits().lanes(task.name(), &waiting.payload);
        for (index, waiting) in self.queue.waiting(task).into_iter().filter(|_| task.limits().coalesces()) {
            if waiting.due <= SystemTime::now() {
                self.queue.make_due(index, task)?;
            }
            self.queue.coalesce(index, lanes(&waiting)?.coalescing_lane());
        }
        let mut companions = self.debounced_together(task)?;
        for (index, waiting) in self.queue.waiting(task) {
            let (id, attempt, payload) = (&waiting.id, waiting.attempts + 1, waiting.payload());
            self.queue.make_due(index, task)?;
            let lanes = lanes(&waiting)?;
            self.queue.coalesce(index, lanes.coalescing_lane());
            for other in companions.remove(&index).unwrap_or_default() {
                self.queue.make_due(other, task)?;
                self.queue.coalesce(other, lanes.coalescing_lane());
            }
            let lane = lanes.ordered_lane();
            if lane.as_ref().is_some_and(|lane| postponed.contains(lane)) {
                continue;
            }
            let context = Context::for_test(task.clone()).with_id(id).with_attempt(attempt).with_client(self);
            let context =
                Context { headers: waiting.headers.clone().into(), ..context.with_queue(&waiting.queue) };
            let context = context.with_workflow(&waiting.tag, waiting.run.clone());
            // It may be a delayed duplicate, or an earlier task may have cancelled it.
            if !self.queue.begin(index, &context.entry) {
                continue;
            }
            let call = || run(&context, payload);
            let Err(error) = with_timeout(&context, || self.call(&context, waiting.payload.get(), call))
            else {
                self.end(index, task, &context, None, None);
                count += 1;
                continue;
            };
            let backoff = match NextAttempt::of(&*error) {
                NextAttempt::Postponed(delay) => {
                    let run = context.workflow().test.take().unwrap_or_default();
                    self.queue.settle(index, (*run, Effects::default()), None, || {
                        self.queue.postpone(index, task, delay);
                    });
                    postponed.extend(lane);
                    continue;
                }
                _ if context.is_last_attempt() => None,
                NextAttempt::Never => None,
                NextAttempt::After(delay) => Some(delay),
                NextAttempt::ByBackoff => Some(task.delay_after(attempt, 0.5).unwrap_or_default()),
            };
            let what = format!("{} failed", context.entry.describe(task.name(), context.queue()));
            let error = Error::with(ErrorKind::Failed, what, TextError::new(&*error));
            self.end(index, task, &context, Some(&error), backoff);
            if backoff.is_none() && context.entry.cancelled_at().is_none() {
                self.report_dead_letter(&context, &waiting, &error);
            }
            return Err(error);
        }
        Ok(count)
    }

    /// For each task that begins a quiet time, the others of its key that become due before that ends. All are indices.
    fn debounced_together(&self, task: &AnyTask) -> Result<BTreeMap<usize, Vec<usize>>, Error> {
        struct QuietTime {
            first: usize,
            end: SystemTime,
            latest_end: SystemTime,
        }
        let (mut together, mut by_lane) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, QuietTime>::new());
        let Some((quiet, at_most)) = task.limits().debounce() else { return Ok(together) };
        for (index, DispatchedTask { due, payload, .. }) in self.queue.waiting(task) {
            let lane = task.limits().lanes(task.name(), &payload)?.coalescing_lane();
            if let Some(time) = by_lane.get_mut(&lane).filter(|time| due < time.end) {
                time.end = time.latest_end.min(due + quiet);
                together.entry(time.first).or_default().push(index);
            } else {
                by_lane.insert(lane, QuietTime { first: index, end: due + quiet, latest_end: due + at_most });
            }
        }
        Ok(together)
    }

    /// Like [`run`](Self::run), for a function that returns a [result](TaskWithResult::wait).
    ///
    /// # Errors
    ///
    /// Those of [`run`](Self::run).
    pub fn run_with_result<P, R, E>(
        &self,
        task: impl Into<TaskWithResult<P, R>>,
        run: impl Fn(&Context, P) -> Result<R, E>,
    ) -> Result<usize, Error>
    where
        P: DeserializeOwned,
        R: Serialize,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        self.run(task.into(), storing_result(run))
    }

    /// The progress that the task with this id had [reported](Context::report_progress) when its last run ended.
    #[must_use]
    pub fn progress(&self, id: &str) -> Option<Progress> {
        self.queue.progress(id)
    }

    /// Ends an attempt, together with what follows from it.
    fn end(
        &self,
        index: usize,
        task: &AnyTask,
        context: &Context,
        error: Option<&Error>,
        backoff: Option<Duration>,
    ) {
        let RunWorkflow { effects, test, .. } = std::mem::take(&mut *context.workflow());
        let left = (*test.unwrap_or_default(), Effects { result_ms: task.result_ms(), ..effects });
        self.queue.settle(index, left, error.map(Error::to_string), || self.queue.end(index, task, backoff));
    }

    /// Calls a task inside the middleware. A panic continues once the middleware has seen it.
    fn call(&self, context: &Context, payload: &str, task: impl FnOnce() -> TaskResult) -> TaskResult {
        let mut panicked = None;
        let result = self.hooks.run(context, payload, || {
            catch_unwind(AssertUnwindSafe(task)).map_err(|panic| message_of(&**panicked.insert(panic)))
        });
        match panicked {
            Some(panic) if result.is_err() => resume_unwind(panic),
            _ => result,
        }
    }

    fn report_dead_letter(&self, context: &Context, task: &DispatchedTask, error: &Error) {
        let Some(callback) = &self.hooks.dead_letter else { return };
        callback(&FailedTask {
            queue: context.queue(),
            headers: task.headers.clone(),
            id: context.id(),
            name: Some(context.task()),
            payload: Some(task.payload.get()),
            message: None,
            attempts: context.attempt(),
            error,
        });
    }
}

fn client_of(queue: &Arc<TestQueue>, registration: &Registration, hooks: DispatchHooks) -> Client {
    let Registration { group, settings, tasks, .. } = registration;
    Client::for_test(Arc::clone(queue), group, settings, Arc::clone(tasks)).with_hooks(hooks)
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
