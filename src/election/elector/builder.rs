//! Configures and starts an elector.

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use super::Elector;
use super::neighbours::{GroupAddress, JobListing, JobSignature};
use crate::base::locked;
use crate::election::leadership::Leadership;
use crate::election::model::{Demotion, Error, GroupKind, Leader, RenewErrorPolicy, Strict, WorkResult};
use crate::election::runtime::{
    ElectionSetup, Participant, Runtime, ServiceError, Settings, Started, StopResult, WorkKind,
    elector_channels, service_work,
};
use crate::election::store::LeaseStore;

/// Sets the job, callbacks and options of an [`Elector`], and starts it. Made by [`Elector::builder`].
///
/// ```
/// use std::{sync::mpsc, time::Duration};
/// use taskrunner::election::{Elector, MemoryStore};
///
/// let store = MemoryStore::new(); // In production, a URL such as "redis://127.0.0.1:6379".
/// let (outbox, sent) = mpsc::channel();
/// let elector = Elector::builder(store, "invoices")
///     .name("web-1")
///     .on_promote(|leadership| println!("leads with token {}", leadership.token()))
///     .on_demote(|demotion| println!("no longer leads: {}", demotion.reason))
///     .on_error(|error| eprintln!("election error: {error}"))
///     .heartbeat(Duration::from_secs(30))
///     .lead(move |leadership| {
///         loop {
///             leadership.alive();
///             outbox.send("an invoice")?;
///             leadership.sleep(Duration::from_secs(2))?;
///         }
///     })
///     .start()?;
///
/// assert_eq!(sent.recv_timeout(Duration::from_secs(10))?, "an invoice");
/// elector.stop()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Methods by purpose
///
/// | If your job is | Use |
/// |---|---|
/// | a loop | [`lead`](Self::lead) |
/// | a server, or waits in a read or a query | [`lead`](Self::lead) with [`Leadership::interruptible`] |
/// | a value that you start and stop | [`service`](Self::service) |
/// | due once an hour, or once a day | [`every`](Self::every) |
/// | started by a hook | [`on_promote`](Self::on_promote) with [`Leadership::spawn`] |
/// | a thread that your hooks start and stop | [`on_demote`](Self::on_demote) |
///
/// - **Start:** [`start`](Self::start), or [`observe`](Self::observe) for a process that must never lead.
/// - **Limit a job that hangs or stops slowly:** [`heartbeat`](Self::heartbeat) and [`grace_period`](Self::grace_period).
/// - **Hear of changes:** [`on_promote`](Self::on_promote), [`on_demote`](Self::on_demote), [`on_error`](Self::on_error) and
///   [`on_new_leader`](Self::on_new_leader).
/// - **Describe this instance:** [`name`](Self::name), [`metadata`](Self::metadata), [`candidate`](Self::candidate) and
///   [`priority`](Self::priority).
/// - **Tune the lease:** [`ttl`](Self::ttl), [`wait`](Self::wait), [`jitter`](Self::jitter),
///   [`safety_margin`](Self::safety_margin), [`renew_error`](Self::renew_error) and [`strict`](Self::strict).
///
/// The setters accept any value. [`start`](Self::start) checks them all.
#[must_use = "a builder does nothing before start()"]
pub struct Builder {
    pub(super) settings: Settings,
    /// What the group is used for, which monitoring tools show.
    kind: GroupKind,
    priority: i64,
    retry_backoff: Option<RetryBackoff>,
    /// Set if the leader work is a job of `every`.
    every: Option<EverySetup>,
}

/// What is given to `retry_backoff`.
pub(crate) type RetryBackoff = Box<dyn Fn(u32) -> Duration + Send + Sync>;

/// What `start` needs of the job of `every`.
pub(crate) struct EverySetup {
    pub(crate) signature: JobSignature,
    /// Shared with the job. `start` fills it, because `retry_backoff()` may be called after `every()`.
    pub(crate) backoff: Arc<OnceLock<RetryBackoff>>,
}

/// # Running a job
impl Builder {
    /// Sets the leader work: code that runs in each term, on a thread of its own, and only while this instance leads.
    /// Choose it for a loop. For something that you start and stop, use [`service`](Self::service), and for a job that is
    /// due once in each period, [`every`](Self::every).
    ///
    /// The work must return when its term ends: use [`Leadership::sleep`] or [`Leadership::check`], and wrap a blocking call in
    /// [`Leadership::interruptible`]. The elector releases the lease only then, so that the next leader's
    /// work does not run at the same time. [`grace_period`](Self::grace_period) says what happens if that takes long.
    ///
    /// An elector never runs the work twice at once, so it can own and change a file or a connection. That state carries
    /// over to this instance's next term, even after a panic.
    ///
    /// If there is a callback for promotions, the work of a term begins when it has returned. A wait of 5 s is reported to the log
    /// and `on_error`, and again each minute. The term goes on, since the callback may be warming up. To hand over if it hangs, set a
    /// [`heartbeat`](Self::heartbeat) and call [`Leadership::alive`] in the callback.
    ///
    /// **A term lasts no longer than its leader work.** If the work returns `Ok(())`, this instance steps down, once any
    /// [spawned](Leadership::spawn) job and [guard](Leadership::hold_release) have ended too. That is no failure. A standby takes
    /// over, or else this instance leads again after a short pause, which grows while the work keeps returning quickly. Work that
    /// is due once in each term belongs in [`on_promote`](Self::on_promote). Or end it with `leadership.sleep(Duration::MAX)?`,
    /// which keeps the term and its [`heartbeat`](Self::heartbeat).
    ///
    /// If the work returns an error or panics, that is reported, and this instance steps down and does not contend for one `wait`.
    ///
    /// The error from `check()`, `sleep()` or a fenced write is not a failure. That also holds inside an
    /// `anyhow::Error`, or any error that exposes it through `source()`, but not if you convert it to a string.
    ///
    /// A builder takes only one job. After a second, [`start`](Self::start) returns an error.
    ///
    /// Defaults to no work.
    ///
    /// # Examples
    ///
    /// The [example above](Self) has a loop. This job returns an `anyhow::Result`, which `Ok(..?)` converts to a
    /// [`WorkResult`]:
    ///
    /// ```
    /// use anyhow::Context;
    /// use std::sync::mpsc::{self, Sender};
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, Leadership, MemoryStore};
    ///
    /// fn send_invoices(leadership: &Leadership, outbox: &Sender<u32>) -> anyhow::Result<()> {
    ///     for invoice in 1.. {
    ///         outbox.send(invoice).context("could not send an invoice")?;
    ///         leadership.sleep(Duration::from_secs(2))?;
    ///     }
    ///     Ok(())
    /// }
    ///
    /// let (outbox, sent) = mpsc::channel();
    /// let elector = Elector::builder(MemoryStore::new(), "invoices")
    ///     .lead(move |leadership| Ok(send_invoices(&leadership, &outbox)?))
    ///     .start()?;
    ///
    /// assert_eq!(sent.recv_timeout(Duration::from_secs(10))?, 1);
    /// elector.stop()?;
    /// assert!(elector.status().last_error.is_none()); // The error of `sleep` is no failure.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "OnStartedLeading")]
    pub fn lead(mut self, work: impl FnMut(Leadership) -> WorkResult + Send + 'static) -> Self {
        // Nobody waits for this lock, since no term begins while the last one's work runs. `locked` ignores the poison
        // of a panic.
        let work = Mutex::new(work);
        let call = move |_shard: &str, leadership| locked(&work)(leadership);
        self.settings.add_work(WorkKind::Lead, Ok(Arc::new(call)));
        self
    }

    /// Checks the options and starts the election. This does no network I/O: if the store cannot be reached, the elector
    /// reports an error and tries again.
    ///
    /// # Errors
    ///
    /// - [`Permanent`](crate::election::ErrorKind::Permanent) if the URL or the client's settings are invalid, or an option
    ///   breaks a rule. The message names the rule.
    /// - [`System`](crate::election::ErrorKind::System) if the system refuses a thread or a file descriptor.
    ///
    /// # Examples
    ///
    /// The [example above](Self) starts an elector. The compiler warns about one that is not kept, since dropping it stops it:
    ///
    /// ```compile_fail
    /// #![deny(unused_must_use)]
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// Elector::builder(MemoryStore::new(), "demo").start()?;
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    pub fn start(self) -> Result<Elector, Error> {
        self.check_work()?;
        if let (Some(every), Some(backoff)) = (&self.every, self.retry_backoff) {
            // `retry_backoff()` may be called after `every()` has built its job, so the job gets the backoff only now.
            every.backoff.get_or_init(|| backoff);
        }

        // The runtime consumes the settings, so read these first.
        let participant =
            Participant::Elector { is_candidate: self.settings.is_candidate, priority: self.priority };
        let has_work = self.settings.work_kind().is_some();
        let awaits_reader = !self.settings.callbacks.only_notify;
        let Started { runtime, stopper, store, .. } = Runtime::start(self.settings)?;

        // This process lists its jobs, to warn if two different ones share a group. It tells jobs of `every` apart by
        // their signature: their schedule and function.
        let signature = self.every.map(|every| every.signature);
        let listing =
            has_work.then(|| JobListing::new(GroupAddress::new(&*store, &runtime.group), signature));

        // The group carries our id, so that this instance hears when a release chooses it as the successor.
        let group = runtime.group.clone().with_kind(self.kind).with_candidate(&runtime.id);
        let (events, receivers) = elector_channels(group.name());
        let election = runtime.add(ElectionSetup {
            group,
            // An elector has a single election, whose shard name is empty.
            shard: Arc::default(),
            participant,
            events,
            on_activity: None,
        });
        Ok(Elector {
            stopper,
            runtime,
            election,
            receivers,
            awaits_reader,
            listing: Mutex::new(listing),
            in_run: Mutex::default(),
        })
    }

    /// Sets a service that runs only while this instance leads: `start` is called when a term begins, and `stop` gets its
    /// value when the term ends. For a loop of your own, such as one around `accept`, use [`lead`](Self::lead).
    ///
    /// This is [leader work](Self::lead), and follows the same rules. Both functions run on one thread, so the value need
    /// not be `Send`. The lease is released only after `stop` has returned, which may take up to the
    /// [`grace_period`](Self::grace_period).
    ///
    /// - `start` must return once the service is running. If it returns an error or panics, that is reported, and another
    ///   instance takes over. The error can be any `std::error::Error + Send + Sync`, a `Box<dyn Error>`, an
    ///   `anyhow::Error` or a string.
    /// - `stop` is called exactly once after each successful start, even if the term has ended during the start. It can be
    ///   `drop`. It returns `()`, a `Result<(), _>` or the result of a thread's `join()`, whose error is logged and passed to [`on_error`](Self::on_error).
    ///   So is a panic. The lease is released all the same. After a panic, the service may still run, so
    ///   [`Elector::health`] fails until the process restarts, unless the service was spawned or held a guard.
    /// - If `stop` ends in a call whose `Ok` has a value, discard that value, as in `child.wait().map(drop)`.
    /// - Start the service's threads with [`Leadership::spawn`], so that their errors and panics hand over, too. Any other
    ///   code reports a failure with [`Leadership::fail`].
    /// - [`on_demote`](Self::on_demote) runs at the same time as `stop`.
    /// - With a [`heartbeat`](Self::heartbeat), `start` and then the running service must call [`Leadership::alive`] in
    ///   time. The return of `start` counts as one such call.
    ///
    /// **A child process survives if this process is killed**, and then runs beside the next leader's. Run such a service with
    /// [`taskrunner run`](crate::guide::command_line#run-a-service-on-one-machine), which stops it even then.
    ///
    /// A builder takes only one of `service`, [`lead`](Self::lead) and [`every`](Self::every). Otherwise [`start`](Self::start) returns an error.
    ///
    /// The compiler infers `StartKind` and `StopKind`. They only let the two functions have these various return types.
    ///
    /// Defaults to no service.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::sync::mpsc::{self, SendError};
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// /// Stands for a client library's consumer, which runs until it is closed.
    /// struct Consumer(mpsc::Sender<&'static str>);
    ///
    /// impl Consumer {
    ///     fn open(log: mpsc::Sender<&'static str>) -> Result<Self, SendError<&'static str>> {
    ///         log.send("opened")?;
    ///         Ok(Self(log))
    ///     }
    ///
    ///     fn close(self) {
    ///         _ = self.0.send("closed");
    ///     }
    /// }
    ///
    /// let (log, logged) = mpsc::channel();
    /// let elector = Elector::builder(MemoryStore::new(), "orders")
    ///     .service(move |_leadership| Consumer::open(log.clone()), Consumer::close)
    ///     .start()?;
    ///
    /// assert_eq!(logged.recv_timeout(Duration::from_secs(10))?, "opened");
    /// elector.stop()?;
    /// assert_eq!(logged.try_recv()?, "closed");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// A closure that builds its own `Ok` must name the error type:
    ///
    /// ```
    /// use std::io::{self, Write};
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let builder = Elector::builder(MemoryStore::new(), "journal").service(
    ///     |leadership| -> io::Result<_> {
    ///         let mut journal = io::BufWriter::new(io::stdout());
    ///         writeln!(journal, "term {}", leadership.token())?;
    ///         Ok(journal)
    ///     },
    ///     |mut journal| journal.flush(),
    /// );
    /// ```
    pub fn service<S, E, R, StartKind, StopKind>(
        mut self,
        start: impl Fn(Leadership) -> Result<S, E> + Send + Sync + 'static,
        stop: impl Fn(S) -> R + Send + Sync + 'static,
    ) -> Self
    where
        E: ServiceError<StartKind>,
        R: StopResult<StopKind>,
    {
        let work = service_work(move |_shard, leadership| start(leadership), stop);
        self.settings.add_work(WorkKind::Service, Ok(work));
        self
    }

    /// Takes the lease from a job that hangs: an instance leads only while its job calls [`Leadership::alive`] at least
    /// this often. Time in [`Leadership::sleep`] does not count as silence. At least 10 ms.
    ///
    /// If the job is silent for longer, that is reported, the term ends, and the lease is no longer renewed. Another instance
    /// leads as soon as the clean-up has ended, and otherwise within one ttl. This instance
    /// contends again one `wait` after the clean-up. If the job never returns, the process needs a restart:
    /// [`Elector::health`] fails once the grace period is over.
    ///
    /// Leader work, a [spawned](Leadership::spawn) job and [`on_promote`](Self::on_promote) are watched from their start.
    /// With [`every`](Self::every), only the runs are, so give any other job its own elector and group.
    ///
    /// The watch goes on once the spawned jobs have returned. If no leader work runs and nothing calls `alive()` any more, nobody is
    /// doing the job, so this instance steps down. That is no failure.
    ///
    /// A job on a thread of your own is watched from its first call of `alive()`, and in this instance's later terms from when
    /// `on_promote` has returned. So without leader work, call `alive()` in `on_promote` only if a job keeps calling it afterwards.
    /// If there is nothing to watch, that is logged once.
    ///
    /// A clean-up needs no call within the grace period. After that, it keeps the lease only while it keeps the heartbeat.
    ///
    /// A task runner's chores are not watched, since each of their calls has a timeout. A job that you run beside them is.
    ///
    /// All threads of a job share one heartbeat, so a hang goes unnoticed while any of them is in `sleep`. A thread that
    /// is not part of the job should wait with `lost().recv_timeout(duration)` instead. If only the sleep of a thread
    /// that never calls `alive()` covers the silence of another, that is logged once.
    ///
    /// Defaults to none: a job that hangs keeps the lease as long as its process lives.
    ///
    /// # Examples
    ///
    /// The [example above](Self) has a job that keeps its heartbeat. This one hangs, and loses its term:
    ///
    /// ```
    /// use std::{sync::mpsc, time::Duration};
    /// use taskrunner::election::{Elector, MemoryStore, Reason};
    ///
    /// let (reply, replies) = mpsc::channel::<()>();
    /// let elector = Elector::builder(MemoryStore::new(), "invoices")
    ///     .heartbeat(Duration::from_millis(20))
    ///     .lead(move |leadership| {
    ///         loop {
    ///             leadership.alive();
    ///             replies.recv()?; // Stands for a call that gets no reply.
    ///         }
    ///     })
    ///     .start()?;
    ///
    /// let demotion = elector.on_demote().recv_timeout(Duration::from_secs(10))?;
    /// assert_eq!(demotion.reason, Reason::Silent);
    /// drop(reply); // Lets the job return.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "watchdog")]
    pub fn heartbeat(mut self, max_silence: Duration) -> Self {
        self.settings.options.max_silence = Some(max_silence);
        self
    }

    /// How long leader work, [guards](Leadership::hold_release) and [callbacks](Self::wait_for_callbacks) may take to finish after
    /// their term. May be any value, but with awaited callbacks it is at least 100 ms.
    ///
    /// What takes longer is reported as an [`Overrun`](crate::election::ErrorKind::Overrun). Until it ends, [`Elector::health`] fails, and
    /// this instance does not contend.
    ///
    /// **If you set this option, the lease then expires**, although the job may still run. Otherwise a running job keeps the lease,
    /// except after a stop, a failure, a missed [`heartbeat`](Self::heartbeat) or a [resignation](crate::election::resign), and on a task runner.
    ///
    /// Raise it if your job needs longer to stop in a deploy. If Redis is unreachable, the job may have only the
    /// [`safety_margin`](Self::safety_margin).
    ///
    /// Defaults to ttl.
    #[doc(alias = "shutdown_timeout")]
    pub fn grace_period(mut self, grace_period: Duration) -> Self {
        self.settings.options.grace_period = Some(grace_period);
        self
    }
}

/// # Callbacks
///
/// Callbacks run on the elector's threads, which catch their panics. **A failed assertion in a callback can leave your
/// test green.** Send the value to the test's thread and assert there, as the example of [`on_promote`](Self::on_promote) does.
///
/// A callback may exit the process, so its thread first lets the log catch up, for at most a tenth of the safety margin.
/// It does not wait for a blocked logger, nor before `on_error` in a flood of errors.
impl Builder {
    /// Sets a callback for promotions. It should return quickly. For a channel, use [`Elector::on_promote`].
    ///
    /// To start a job from it, call [`Leadership::spawn`]. If it panics, the term fails and another instance takes over. So it does
    /// if a thread panics to which the callback has given its `Leadership`, or a clone. As
    /// with every callback, a second call replaces it, with a warning.
    ///
    /// Until it returns, it counts as a running job: it holds the lease, and the [`heartbeat`](Self::heartbeat) watches it.
    ///
    /// One thread calls this and [`on_demote`](Self::on_demote), in pairs and in order. Neither is called for a term whose
    /// lease may already be another's when its turn comes. Any callback may call [`Elector::step_down`] and
    /// [`Elector::stop`].
    ///
    /// Defaults to no callback.
    ///
    /// # Examples
    ///
    /// A test of two hooks with a real elector. [`Leadership::for_test`] shows how to test them without one.
    ///
    /// ```
    /// use std::{sync::mpsc, time::Duration};
    /// use taskrunner::election::{Elector, MemoryStore, Reason};
    ///
    /// let (promoted, promotions) = mpsc::channel();
    /// let (demoted, demotions) = mpsc::channel();
    /// let elector = Elector::builder(MemoryStore::new(), "gateway")
    ///     .on_promote(move |leadership| _ = promoted.send(leadership.token()))
    ///     .on_demote(move |demotion| _ = demoted.send(demotion))
    ///     .start()?;
    ///
    /// let token = promotions.recv_timeout(Duration::from_secs(10))?;
    /// elector.stop()?; // Waits for `on_demote`.
    /// let demotion = demotions.try_recv()?;
    /// assert_eq!((demotion.token, demotion.reason), (token, Reason::Stopped));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// Give a callback that needs the elector a weak reference. The elector owns the callback, so with a strong reference
    /// neither would ever be dropped.
    ///
    /// ```
    /// use std::sync::{Arc, OnceLock, Weak, mpsc};
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, MemoryStore, Role};
    ///
    /// let cell: Arc<OnceLock<Weak<Elector>>> = Arc::default();
    /// let cell_of_callback = Arc::clone(&cell);
    /// let (report, roles) = mpsc::channel();
    /// let elector = Elector::builder(MemoryStore::new(), "demo")
    ///     .on_promote(move |_leadership| {
    ///         // Waits, because the promotion can come before the cell is set below.
    ///         if let Some(elector) = cell_of_callback.wait().upgrade() {
    ///             _ = report.send(elector.status().role);
    ///         }
    ///     })
    ///     .start()?;
    /// let elector = Arc::new(elector);
    /// cell.set(Arc::downgrade(&elector)).expect("set once");
    ///
    /// assert_eq!(roles.recv_timeout(Duration::from_secs(10))?, Role::Leader);
    /// elector.stop()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "on_elected")]
    pub fn on_promote(mut self, mut callback: impl FnMut(Leadership) + Send + 'static) -> Self {
        self.settings.note_setter("on_promote");
        self.settings.callbacks.on_promote = Some(Box::new(move |_shard, leadership| callback(leadership)));
        self
    }

    /// Sets a callback for demotions. For a channel, use [`Elector::on_demote`].
    ///
    /// It can stop your job: the lease is released only when it has returned, which may take up to the
    /// [`grace_period`](Self::grace_period). If it only notifies and may be slow, set [`wait_for_callbacks(false)`](Self::wait_for_callbacks).
    ///
    /// If it takes longer, an [`Overrun`](crate::election::ErrorKind::Overrun) is reported and the lease is left to expire. Until it returns,
    /// [`Elector::health`] fails, and this instance does not contend. [`Elector::wait_for_leadership`] and [`Elector::run`] keep waiting meanwhile.
    ///
    /// If it panics, the job may still run, so the lease is kept for the rest of the grace period. It is then released, and this instance
    /// contends again after one `wait`. [`Elector::health`] fails until the process restarts, or only until that release if the job
    /// was leader work, was [spawned](Leadership::spawn) or held a [guard](Leadership::hold_release).
    ///
    /// [`Elector::stop`], [`Elector::step_down`] and [`Elector::set_candidate`] wait for this callback. So do not call them under a lock that it
    /// needs, and let a job that it joins call [`Leadership::step_down`] instead.
    ///
    /// Defaults to no callback.
    ///
    /// # Examples
    ///
    /// Hooks that start a thread and join it:
    ///
    /// ```
    /// use std::{sync::mpsc, thread, time::Duration};
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let (log, logged) = mpsc::channel();
    /// let (started, workers) = mpsc::channel(); // Passes the thread from one hook to the other.
    /// let elector = Elector::builder(MemoryStore::new(), "invoices")
    ///     .on_promote(move |leadership| {
    ///         let log = log.clone();
    ///         _ = started.send(thread::spawn(move || {
    ///             _ = log.send("started");
    ///             while leadership.sleep(Duration::from_secs(2)).is_ok() {
    ///                 // One step of the job. Pass its errors to `leadership.fail`.
    ///             }
    ///             _ = log.send("cleaned up");
    ///         }));
    ///     })
    ///     .on_demote(move |_demotion| {
    ///         if let Ok(worker) = workers.try_recv() {
    ///             _ = worker.join();
    ///         }
    ///     })
    ///     .start()?;
    ///
    /// assert_eq!(logged.recv_timeout(Duration::from_secs(10))?, "started");
    /// elector.stop()?;
    /// assert_eq!(logged.try_recv()?, "cleaned up");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "OnStoppedLeading")]
    pub fn on_demote(mut self, mut callback: impl FnMut(Demotion) + Send + 'static) -> Self {
        self.settings.note_setter("on_demote");
        self.settings.callbacks.on_demote = Some(Box::new(move |_shard, demotion| callback(demotion)));
        self
    }

    /// Whether a release waits for [`on_promote`](Self::on_promote) and [`on_demote`](Self::on_demote), which may start and stop
    /// your job. Pass `false` if they only notify and may be slow.
    ///
    /// Called from an awaited callback, [`Elector::stop`], [`Elector::step_down`] and [`Elector::set_candidate`] end the term
    /// and return.
    ///
    /// With `false`, the callbacks delay no release, never fail [`Elector::health`], and are not watched by the heartbeat. They are also
    /// called for terms that have long ended, unless they fall more than 256 calls behind. Leader work waits for `on_promote` for at
    /// most 5 s, and a release does not wait for a [channel's reader](Elector::on_demote) either. Do not start a job from such a callback, which can be late by a whole term.
    ///
    /// Defaults to `true`.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::{sync::mpsc, time::Duration};
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let (reply, replies) = mpsc::channel::<()>();
    /// let elector = Elector::builder(MemoryStore::new(), "invoices")
    ///     .wait_for_callbacks(false)
    ///     .on_demote(move |_demotion| _ = replies.recv()) // Stands for a slow webhook.
    ///     .start()?;
    ///
    /// elector.wait_for_leadership(Duration::from_secs(10))?;
    /// elector.step_down(Duration::from_secs(60))?;
    /// assert!(elector.current_leader()?.leader.is_none());
    /// drop(reply);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn wait_for_callbacks(mut self, waits: bool) -> Self {
        self.settings.callbacks.only_notify = !waits;
        self
    }

    /// Sets a callback for errors, as in the [example above](Self). For a channel, use [`Elector::on_error`].
    ///
    /// It has its own thread, so that no demotion waits for it, and can run at the same time as `on_promote` or `on_demote`.
    /// While 256 errors wait for it, further ones are only logged and counted.
    ///
    /// Defaults to no callback. A [permanent](crate::election::ErrorKind::Permanent) error that reaches no logger or channel either is
    /// written to standard error, once.
    pub fn on_error(mut self, mut callback: impl FnMut(Error) + Send + 'static) -> Self {
        self.settings.note_setter("on_error");
        self.settings.report_callbacks.on_error = Some(Box::new(move |_shard, error| callback(error)));
        self
    }

    /// Sets a callback that is called once for each term that this instance learns of, including its own and the one in
    /// progress at the start. It runs on the thread of [`on_error`](Self::on_error), after the `on_promote` and
    /// `on_demote` of earlier events have returned.
    ///
    /// A short term can go unnoticed. To learn when there is no leader, use [`Elector::events`] or [`Elector::status`].
    ///
    /// [`Observer`](super::Observer) has an example.
    ///
    /// Defaults to no callback.
    pub fn on_new_leader(mut self, callback: impl FnMut(Leader) + Send + 'static) -> Self {
        self.settings.note_setter("on_new_leader");
        self.settings.report_callbacks.on_new_leader = Some(Box::new(callback));
        self
    }
}

/// # Describing this instance
impl Builder {
    /// A name that is shown before the random part of the instance's id. Several instances may have the same name. At
    /// most 256 bytes, without control characters. The name `hold`, and names that begin with `hold/`, are reserved for
    /// parked leases.
    ///
    /// Defaults to no name.
    #[doc(alias = "identity")]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.settings.identity.name = Some(name.into());
        self
    }

    /// Text that others read in [`Leader::metadata`] while this instance leads, and in [`Standby`](crate::election::Standby) while it
    /// stands by, such as its address. At most 1,024 bytes.
    ///
    /// It is stored in Redis and appears in debug logs, so it must not contain secrets.
    ///
    /// It is fixed when the instance starts, and stored atomically with the lease, so a leader never shows its
    /// predecessor's.
    ///
    /// [`Elector::current_leader`] has an example.
    ///
    /// Defaults to none.
    pub fn metadata(mut self, metadata: impl Into<String>) -> Self {
        self.settings.identity.metadata = Some(metadata.into());
        self
    }

    /// Whether this instance contends from the start. With `false`, it only follows the leader until
    /// [`Elector::set_candidate`] is called, which has an example. For a process that must never lead, use
    /// [`observe`](Self::observe).
    ///
    /// Defaults to `true`.
    pub fn candidate(mut self, is_candidate: bool) -> Self {
        self.settings.is_candidate = is_candidate;
        self
    }

    /// Which standby leads next: after a release or an expiry, the one with the highest priority does. A leader is never
    /// deposed for a better candidate.
    ///
    /// - **To prefer a machine or zone**, give its instances a priority of 1.
    /// - **To change the leader only once in a rolling deploy**, use the time of the deploy in Unix seconds. Start each
    ///   replacement before you stop the old instance. With the build's time instead, a rollback prefers the outgoing build.
    ///
    /// A priority gives way whenever it could keep the job from running:
    ///
    /// - An instance whose job has recently failed comes last.
    /// - A standby that does not answer is passed over, which takes at most 550 ms plus twice the jitter. The next best then
    ///   leads, unless the jitter is above 100 ms.
    /// - After an outage, an instance whose calls have failed waits up to 5 s for higher priorities to return, but never beyond
    ///   ttl plus `wait` after its last failed call. If Redis has lost its data, any instance can win.
    /// - While terms keep failing or ending early, the group is *unstable*. Priorities are then ignored, so that an instance in a
    ///   crash loop cannot win every term. A rolling deploy does not cause that.
    /// - If the leaders keep stepping down, a standby with a lower priority gets an occasional term.
    ///
    /// A program that stops its elector cleanly looks healthy. So if yours exits because of an error, call
    /// [`Leadership::fail`] first.
    ///
    /// Go instances and [`resign_to`](crate::election::resign_to) ignore priorities.
    ///
    /// Defaults to 0.
    pub fn priority(mut self, priority: i64) -> Self {
        self.priority = priority;
        self
    }
}

/// # Tuning the lease
impl Builder {
    /// How long the lease lasts if it is not renewed. After a crash of the leader, the group has no leader for at most
    /// about this long. From 100 ms to one day; truncated to whole milliseconds.
    ///
    /// Defaults to 5 s.
    #[doc(alias("lease_duration", "expiry"))]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.settings.options.ttl = ttl;
        self
    }

    /// The longest time between two attempts of a follower to win the lease. An instance that was demoted because of an
    /// error does not contend for this long, unless its term expired under [`RenewErrorPolicy::Retry`]. At least 10 ms.
    ///
    /// Defaults to 6 s.
    #[doc(alias = "retry_period")]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.settings.options.wait = wait;
        self
    }

    /// The longest random delay of renewals and attempts, so that instances do not send them all at the same time.
    /// Together with the safety margin at most a quarter of ttl.
    ///
    /// Defaults to 5 ms.
    pub fn jitter(mut self, jitter: Duration) -> Self {
        self.settings.options.jitter = jitter;
        self
    }

    /// How long before the lease expires the leader stops claiming it. This covers clocks that run at different rates,
    /// and gives leader work and [`on_demote`](Self::on_demote) time to stop if Redis is unreachable. In a graceful
    /// handover, leader work has the [`grace_period`](Self::grace_period) instead. From a fiftieth to a quarter of ttl.
    ///
    /// Defaults to a twentieth of ttl.
    pub fn safety_margin(mut self, margin: Duration) -> Self {
        self.settings.options.safety_margin = Some(margin);
        self
    }

    /// What the leader does when a renewal fails.
    ///
    /// A renewal fails if Redis refuses it, or if it finds no working server within the call limit: half the ttl, and at most
    /// 2 s. So a reconnect or a quick restart of Redis ends no term.
    ///
    /// A reply may take until the leader's deadline. With `Retry`, each attempt gets a sixth of ttl, but at least 20
    /// ms and at most 2 s.
    ///
    /// Defaults to [`RenewErrorPolicy::Demote`].
    pub fn renew_error(mut self, policy: RenewErrorPolicy) -> Self {
        self.settings.options.renew_error = policy;
        self
    }

    /// Prevents a second leader even if nothing else decides between two primaries. [`Strict`] says what that
    /// costs.
    ///
    /// Defaults to not strict.
    pub fn strict(mut self, strict: Strict) -> Self {
        self.settings.options.strict = Some(strict);
        self
    }

    /// Checks the options, group, name and metadata as [`start`](Self::start) does, without contacting the store.
    ///
    /// # Errors
    ///
    /// [`Permanent`](crate::election::ErrorKind::Permanent) if one is invalid.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::Elector;
    ///
    /// let builder = Elector::builder("redis://127.0.0.1:6379", "invoices").safety_margin(Duration::from_secs(2));
    /// assert!(builder.validate().is_err()); // The margin is over a quarter of the ttl.
    /// assert!(builder.ttl(Duration::from_secs(10)).validate().is_ok());
    /// ```
    pub fn validate(&self) -> Result<(), Error> {
        self.check_work()?;
        self.settings.options.check()?;
        self.settings.checked_group()?;
        self.settings.identity.check()
    }
}

impl Builder {
    pub(super) fn new(store: Result<Box<dyn LeaseStore>, Error>, group: String) -> Self {
        Self {
            settings: Settings::new(store, group),
            kind: GroupKind::Election,
            priority: 0,
            retry_backoff: None,
            every: None,
        }
    }

    /// Sets the leader work of [`every`](Self::every). That method lives in the module `jobs`, which the election must
    /// not import, so it passes in `build_job`.
    ///
    /// `build_job` gets the store and the group's name. It returns the work, and an `EverySetup` with which `start`
    /// identifies the job and sets its retry backoff.
    pub(crate) fn every_with<W>(
        mut self,
        build_job: impl FnOnce(&dyn LeaseStore, &str) -> Result<(W, EverySetup), Error>,
    ) -> Self
    where
        W: Fn(Leadership) -> WorkResult + Send + Sync + 'static,
    {
        let job = match &self.settings.store {
            Ok(store) => build_job(store.as_ref(), &self.settings.group),
            Err(error) => Err(error.clone()),
        };
        match job {
            Ok((work, setup)) => {
                // Shards use the same settings, so all work takes a shard's name. An elector has none.
                self.settings
                    .add_work(WorkKind::Every, Ok(Arc::new(move |_shard, leadership| work(leadership))));
                self.every = Some(setup);
            }
            // A setter cannot fail, so `start` returns the error.
            Err(error) => self.settings.add_work(WorkKind::Every, Err(error)),
        }
        self
    }

    pub(crate) fn with_retry_backoff(mut self, backoff: RetryBackoff) -> Self {
        self.settings.note_setter("retry_backoff");
        Self { retry_backoff: Some(backoff), ..self }
    }

    /// Fails if the leader work is invalid, or its setters contradict each other.
    fn check_work(&self) -> Result<(), Error> {
        // A setter cannot fail, so an error from setting the work surfaces here.
        self.settings.work()?;
        if self.retry_backoff.is_some() && self.every.is_none() {
            return Err(Error::options(
                "retry_backoff() is set without every(), whose runs it delays; add every(), or remove retry_backoff()",
            ));
        }
        Ok(())
    }

    /// Sets what the group is used for, which monitoring tools show.
    #[cfg(feature = "runner")]
    pub(crate) fn kind(self, kind: GroupKind) -> Self {
        Self { kind, ..self }
    }

    /// Turns off the warning about leader work that outlasts its lease. That is harmless for the task runner, which
    /// fences its writes, and for the command line, which stops its command in time.
    #[cfg(feature = "runner")]
    pub(crate) fn ignore_late_work(mut self) -> Self {
        self.settings.ignores_late_work = true;
        self
    }

    /// Sets a task runner's chores as the leader work. Call it after the other setters. The group's tasks depend on the
    /// chores, so no job holds the lease beyond the grace period.
    #[cfg(feature = "runner")]
    pub(crate) fn chores(mut self, work: impl Fn(Leadership) -> WorkResult + Send + Sync + 'static) -> Self {
        let options = &mut self.settings.options;
        options.grace_period.get_or_insert(options.ttl);
        self.settings.add_work(WorkKind::Chores, Ok(Arc::new(move |_shard, leadership| work(leadership))));
        self
    }

    #[cfg(feature = "runner")]
    pub(crate) fn has_leader_work(&self) -> bool {
        self.settings.work_kind().is_some()
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("group", &self.settings.group)
            .field("name", &self.settings.identity.name)
            .field("options", &self.settings.options)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use crate::election::{Elector, MemoryStore};

    #[test]
    fn validate_refuses_an_empty_group() {
        let is_valid = |group| Elector::builder(MemoryStore::new(), group).validate().is_ok();
        assert_eq!(["", "job"].map(is_valid), [false, true]);
    }
}
