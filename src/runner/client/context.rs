//! What a running task can find out about itself.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, SystemTime};

use crossbeam_channel::Receiver;

use super::handle::Client;
use super::test_queue::TestRun;
use crate::base::{CallOwner, Instant, UNFINISHED, from_unix_ms, locked, log};
use crate::election::Elector;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::Effects;
use crate::runner::shared::fetched::{FetchedEntry, TaskRun};
use crate::runner::threads::StopSignal;

/// A handler's first argument: it tells the task when to end, saves its progress, and adds the tasks that follow it.
///
/// A short task can ignore it. A long one should call [`sleep`](Self::sleep) between its steps, because a thread cannot
/// be killed: a cancellation, a timeout or a stop only asks the task to end.
///
/// # Examples
///
/// A long task that continues from its checkpoint, can be cancelled, and has a follow-up:
///
/// ```
/// use std::time::Duration;
/// use taskrunner::runner::{Context, Error, ErrorKind, Task, TaskResult, TaskRunner};
///
/// fn notify() -> Task<String> {
///     Task::new("notify")
/// }
///
/// fn import_pages(context: &Context, pages: u64) -> Result<(), Error> {
///     // After a deploy, a crash or a retry, continue where the last run got to.
///     let first_page = context.checkpoint()?.unwrap_or(0);
///     for page in first_page..pages {
///         context.sleep(Duration::ZERO)?; // Returns an error once the task should end.
///         println!("importing page {page}");
///         context.save_checkpoint(&(page + 1))?;
///         context.report_progress(page + 1, pages)?;
///     }
///     // The follow-up is enqueued only if this run succeeds.
///     context.then(notify(), &format!("imported {pages} pages"))
/// }
///
/// let import = Task::<u64>::new("import").retries(5);
/// let client = TaskRunner::builder("redis://127.0.0.1/", "shop")
///     .task(&import, import_pages)
///     .task(notify(), |_: &Context, text| TaskResult::Ok(println!("{text}")))
///     .for_test()?; // In production, call `start`.
/// import.dispatch(&client, &3)?;
/// client.run_all()?;
/// client.assert_dispatched(notify(), "imported 3 pages");
///
/// // In production, `client.cancel(&id)` cancels a task by the id that `dispatch` returned.
/// let cancelled = Context::for_test(&import).with_cancellation();
/// assert_eq!(import_pages(&cancelled, 3).unwrap_err().kind(), ErrorKind::Cancelled);
/// # Ok::<(), Error>(())
/// ```
///
/// # Methods by purpose
///
/// | To | Call |
/// |---|---|
/// | [learn about this run](#about-this-run) | [`id`](Self::id), [`attempt`](Self::attempt), [`header`](Self::header), [`due`](Self::due) |
/// | [end early](#ending-early) | [`sleep`](Self::sleep), [`is_cancelled`](Self::is_cancelled), [`interruptible`](Self::interruptible) |
/// | [continue after an interruption](#checkpoints-and-progress) | [`checkpoint`](Self::checkpoint), [`save_checkpoint`](Self::save_checkpoint) |
/// | [start other tasks](#follow-ups-and-batches) | [`then`](Self::then), [`then_after`](Self::then_after) |
/// | [test a handler](#unit-tests) | [`for_test`](Self::for_test) |
pub struct Context {
    pub(crate) entry: FetchedEntry,
    pub(crate) scope: Arc<TaskScope>,
    /// Parsed on first use.
    pub(crate) headers: OnceLock<BTreeMap<String, String>>,
    pub(crate) workflow: Mutex<RunWorkflow>,
    /// Whether a failure leads to another attempt.
    pub(crate) has_retry: bool,
}

/// What a run has added to its workflow.
#[derive(Default)]
pub(crate) struct RunWorkflow {
    pub(crate) effects: Effects,
    /// Takes the server's place in a test.
    pub(super) test: Option<Box<TestRun>>,
    /// In a test, the retries of the task.
    pub(super) test_retries: u32,
}

/// What the contexts of one queue have in common.
#[derive(Clone)]
pub(crate) struct TaskScope {
    pub(crate) queue: Arc<str>,
    pub(crate) client: Client,
    /// There is none in a test.
    pub(crate) elector: Option<Arc<Elector>>,
    /// A stop asks all runs to end.
    pub(crate) interrupting: Arc<StopSignal>,
    /// It asks those that have saved a checkpoint.
    pub(crate) interrupting_resumable: Arc<StopSignal>,
}

/// # About this run
impl Context {
    /// The id that the task got when it was dispatched. It stays the same when the task is tried again.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Context, Task};
    ///
    /// fn log_prefix(context: &Context) -> String {
    ///     let trace = context.header("trace").unwrap_or("-");
    ///     format!("{trace} {} {} in {}", context.task(), context.id(), context.queue())
    /// }
    ///
    /// let context = Context::for_test(Task::<()>::new("mail").queue("urgent")).with_header("trace", "a1");
    /// assert_eq!(log_prefix(&context), format!("a1 mail {} in urgent", context.id()));
    /// ```
    #[must_use]
    pub fn id(&self) -> &str {
        self.entry.entry().task_id()
    }

    /// The task's name.
    ///
    /// # Examples
    ///
    /// See [`id`](Self::id).
    #[must_use]
    pub fn task(&self) -> &str {
        &self.run().task
    }

    /// The [name](crate::runner::Queue::named) of the task's queue. Together with the [id](Self::id), it identifies the task.
    ///
    /// # Examples
    ///
    /// See [`id`](Self::id).
    #[must_use]
    pub fn queue(&self) -> &str {
        &self.scope.queue
    }

    /// The value of one of the task's [headers](Self::headers). Names are case-sensitive.
    ///
    /// # Examples
    ///
    /// See [`id`](Self::id).
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers().get(name).map(String::as_str)
    }

    /// The headers with which the task was dispatched.
    ///
    /// # Examples
    ///
    /// See [`client`](Self::client).
    #[must_use]
    pub fn headers(&self) -> &BTreeMap<String, String> {
        self.headers.get_or_init(|| self.entry.entry().headers())
    }

    /// The runner's [client](crate::runner::TaskRunner::client), for dispatching other tasks. They inherit neither
    /// this task's queue nor its headers.
    ///
    /// A dispatch takes effect at once, so a task that runs twice dispatches twice; [`then`](Self::then) does not.
    ///
    /// To pass the queue and headers on, use `prepare` with `.queue(context.queue())` and
    /// `.headers(context.headers())`. To dispatch by name, the runner must run or declare that task. The client keeps
    /// working during a graceful stop.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Context, Task, TestClient};
    ///
    /// let (audit, client) = (Task::<String>::new("audit"), TestClient::new());
    /// let context = Context::for_test("charge").with_header("trace", "a1").with_client(&client);
    ///
    /// // In the handler: this task is enqueued even if the charge fails afterwards.
    /// audit.prepare(context.client()).headers(context.headers()).send("charging order 17")?;
    ///
    /// assert_eq!(client.dispatched_headers(&audit)[0]["trace"], "a1");
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.scope.client
    }

    /// The number of this attempt, from 1. An attempt whose process died is counted here, although it uses up
    /// no retry. A run that a stop has interrupted is not counted, so attempt 1 can be a repeat.
    ///
    /// The first crash also counts for tasks that were fetched but not started, because recording a first start would
    /// cost every task a round trip.
    ///
    /// # Examples
    ///
    /// See [`is_last_attempt`](Self::is_last_attempt).
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.entry.entry().attempt()
    }

    /// Whether the task has no [retry](crate::runner::Task::retries) left, so that an error makes it fail
    /// permanently. It can still run again after a crash, a stop or a
    /// [postponement](crate::runner::Retry::postpone).
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Context, Task};
    ///
    /// fn mail_server(context: &Context) -> &'static str {
    ///     if context.is_last_attempt() { "backup" } else { "main" }
    /// }
    ///
    /// let mail = Task::<String>::new("mail").retries(2);
    /// assert_eq!(mail_server(&Context::for_test(&mail)), "main");
    ///
    /// let third = Context::for_test(&mail).with_attempt(3);
    /// assert_eq!(third.attempt(), 3);
    /// assert_eq!(mail_server(&third), "backup");
    /// ```
    #[must_use]
    pub fn is_last_attempt(&self) -> bool {
        !self.has_retry
    }

    /// When a [periodic task](crate::runner::Builder::periodic) was due, by the server's clock. If this run
    /// makes up for several missed times, it is the earliest of them.
    ///
    /// `None` for other tasks, and for a periodic one that somebody has run by hand.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::{Duration, SystemTime};
    /// use taskrunner::runner::Context;
    ///
    /// // A report that runs late still covers the period for which it was due.
    /// fn end_of_period(context: &Context) -> SystemTime {
    ///     context.due().unwrap_or_else(SystemTime::now)
    /// }
    ///
    /// let midnight = SystemTime::UNIX_EPOCH + Duration::from_secs(20_000 * 86_400);
    /// assert_eq!(end_of_period(&Context::for_test("report").with_due(midnight)), midnight);
    /// ```
    #[must_use]
    pub fn due(&self) -> Option<SystemTime> {
        from_unix_ms(self.entry.entry().due()?)
    }

    /// Whether this instance is the group's leader now.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.scope.elector.as_ref().is_some_and(|elector| elector.is_leader())
    }
}

/// # Ending early
///
/// Most tasks need only [`sleep`](Self::sleep). To wait in a `select!`, use [`cancelled`](Self::cancelled). Around a call
/// that blocks, use [`interruptible`](Self::interruptible).
///
/// Once one of these has told a handler that it should end, its `Ok` counts as an error, because its work may be unfinished. So
/// it runs again, unless it was cancelled. To stop early and succeed, return before the [`deadline`](Self::deadline).
impl Context {
    /// Waits between two steps of the task. Fails at once if the task [should end](Self::is_cancelled).
    ///
    /// To check without waiting, pass `Duration::ZERO`.
    ///
    /// # Errors
    ///
    /// - [`Cancelled`](ErrorKind::Cancelled) if the task was cancelled, or another instance has taken it over.
    /// - [`Overrun`](ErrorKind::Overrun) if the task has timed out.
    /// - [`Stopped`](ErrorKind::Stopped) if a stop of the task runner asks it to end.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    pub fn sleep(&self, duration: Duration) -> Result<(), Error> {
        let end = Instant::now() + duration;
        loop {
            self.check_for_handler()?;
            let now = Instant::now();
            if end <= now {
                return Ok(());
            }
            self.end_signal().recv_timeout(end.saturating_duration_since(now).min(self.time_left())).ok();
        }
    }

    /// Whether the task should end soon, because
    ///
    /// - somebody has [cancelled](crate::runner::Client::cancel) it: then it is never tried again, whatever it returns;
    /// - its [timeout](crate::runner::Task::timeout) has ended: it is tried again, up to its retries;
    /// - a [stop](crate::runner::TaskRunner::stop) waits no longer: another instance runs it at once, and no attempt is used;
    /// - another instance has taken the task over. That uses no attempt either;
    /// - it is unique or has a concurrency limit, and another instance may soon take it over: no heartbeat has reached Redis for nine
    ///   tenths of the [reclaim delay](crate::runner::Queue::reclaim_delay).
    ///
    /// # Examples
    ///
    /// See [`for_test`](Self::for_test).
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.check_for_handler().is_err()
    }

    /// A channel for `select!` that disconnects when the task [should end](Self::is_cancelled). Nothing is ever sent on it.
    ///
    /// A handler that has called this counts as told once the channel disconnects.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::crossbeam_channel::{Receiver, never, select};
    /// use taskrunner::runner::Context;
    ///
    /// fn await_reply(context: &Context, replies: &Receiver<String>) -> Option<String> {
    ///     select! {
    ///         recv(replies) -> reply => reply.ok(),
    ///         recv(context.cancelled()) -> _ => None,
    ///     }
    /// }
    ///
    /// assert_eq!(await_reply(&Context::for_test("ask").with_cancellation(), &never()), None);
    /// ```
    #[must_use]
    pub fn cancelled(&self) -> &Receiver<()> {
        self.run().may_know_end.set(true);
        self.end_signal()
    }

    /// When the task's [timeout](crate::runner::Task::timeout) ends, if it has one. Use it to limit a call that takes a
    /// timeout of its own.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::{Duration, Instant};
    /// use taskrunner::runner::{Context, Task};
    ///
    /// fn request_timeout(context: &Context) -> Duration {
    ///     let time_left = |deadline: Instant| deadline.saturating_duration_since(Instant::now());
    ///     context.deadline().map_or(Duration::from_secs(60), time_left)
    /// }
    ///
    /// let fetch = Task::<String>::new("fetch").timeout(Duration::from_secs(5));
    /// assert!(request_timeout(&Context::for_test(&fetch)) <= Duration::from_secs(5));
    /// ```
    #[must_use]
    pub fn deadline(&self) -> Option<std::time::Instant> {
        let left = self.run().deadline()?.saturating_duration_since(Instant::now());
        Some(std::time::Instant::now() + left)
    }

    /// Makes a blocking call, such as a read or a query, and wakes it with `interrupt` when the task
    /// [should end](Self::is_cancelled).
    ///
    /// The rules are those of [`Leadership::interruptible`](crate::election::Leadership::interruptible): another thread
    /// repeats `interrupt` every 100 ms until `call` returns, and a success is always returned. It may be partial, so
    /// the task still runs again.
    ///
    /// **An interrupt can take effect after this method has returned.** So wake only what belongs to this
    /// run: clean up on another connection, and do not return an interrupted one to a pool.
    ///
    /// # Errors
    ///
    /// - Those of [`sleep`](Self::sleep) if the task should already end, so that `call` does not run, or if `call` fails
    ///   once the task should end.
    /// - [`System`](ErrorKind::System) if the system refuses the thread. `call` does not run then.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::io::Read;
    /// use std::net::{Shutdown, TcpListener, TcpStream};
    /// use std::time::Duration;
    /// use taskrunner::runner::{Context, ErrorKind, Task};
    ///
    /// let silent_peer = TcpListener::bind("127.0.0.1:0")?;
    /// let stream = TcpStream::connect(silent_peer.local_addr()?)?;
    /// let context = Context::for_test(Task::<()>::new("probe").timeout(Duration::from_millis(10)));
    /// let read = || (&stream).read_exact(&mut [0; 4]);
    /// let outcome = context.interruptible(read, || _ = stream.shutdown(Shutdown::Both));
    /// assert_eq!(outcome.unwrap_err().kind(), ErrorKind::Overrun);
    /// # Ok::<(), std::io::Error>(())
    /// ```
    pub fn interruptible<T, E>(
        &self,
        call: impl FnOnce() -> Result<T, E>,
        interrupt: impl FnMut() + Send,
    ) -> Result<Result<T, E>, Error> {
        self.run().blocking_calls().run(self, call, interrupt)
    }

    pub(crate) fn workflow(&self) -> MutexGuard<'_, RunWorkflow> {
        locked(&self.workflow)
    }

    /// Fails if the handler, which has just returned `Ok`, may have done so early because it was asked to end.
    pub(super) fn check_finished(&self) -> Result<(), Error> {
        // A cancelled task ends whatever it returns.
        let may_be_unfinished = self.run().may_know_end.get() && self.entry.cancelled_at().is_none();
        let Some(end) = may_be_unfinished.then(|| self.check().err()).flatten() else { return Ok(()) };
        let advice = match end.kind() {
            ErrorKind::Overrun => "; to stop early and succeed, return before deadline()",
            _ => "",
        };
        let what = format!("{UNFINISHED}{advice}");
        Err(Error::new(end.kind(), what))
    }

    /// Like [`check`](Self::check), and records that the handler knows of its end.
    fn check_for_handler(&self) -> Result<(), Error> {
        self.check().inspect_err(|_| self.run().may_know_end.set(true))
    }

    /// The error says why the task should end, if it should.
    fn check(&self) -> Result<(), Error> {
        let cancelled = |what| Err(Error::new(ErrorKind::Cancelled, what));
        if self.entry.cancelled_at().is_some() {
            return cancelled("the task was cancelled");
        }
        if self.entry.batch.is_lost(self.entry.index) {
            return cancelled("this instance no longer holds the task");
        }
        if self.entry.is_cut_off() {
            return cancelled(
                "this instance has not reached Redis for so long that another may take the task over",
            );
        }
        if self.run().deadline().is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(Error::new(ErrorKind::Overrun, "the task's timeout has ended"));
        }
        let TaskScope { interrupting, interrupting_resumable, .. } = &*self.scope;
        if interrupting.is_set() || (self.run().is_resumable() && interrupting_resumable.is_set()) {
            return Err(Error::new(ErrorKind::Stopped, "the task runner is being stopped"));
        }
        Ok(())
    }

    pub(super) fn run(&self) -> &TaskRun {
        self.entry.run().expect("a context belongs to a task that has begun")
    }
}

impl CallOwner for Context {
    type Error = Error;

    fn check_running(&self) -> Result<(), Error> {
        // An interrupt tells the handler too: its call may succeed with partial data.
        self.check_for_handler()
    }

    fn end_signal(&self) -> &Receiver<()> {
        let end = self.run().end();
        // Whoever ends tasks may have looked before the channel existed.
        if self.check().is_err() {
            end.set();
        }
        end.receiver()
    }

    fn time_left(&self) -> Duration {
        self.run().deadline().map_or(Duration::MAX, Instant::time_left).min(self.entry.time_held())
    }

    fn thread_refused(name: &str, error: std::io::Error) -> Error {
        Error::system(&format!("the thread {name}"), error)
    }

    fn warn(&self, message: &str) {
        log::warn!("{}: {message}", self.entry.describe(self.task(), self.queue()));
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("queue", &self.queue())
            .field("id", &self.id())
            .field("task", &self.task())
            .field("attempt", &self.attempt())
            .finish_non_exhaustive()
    }
}
