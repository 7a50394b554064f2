//! The public handles of a single election. This folder only configures the runtime and forwards calls to it.
//!
//! The *driver* is the runtime's thread that makes all decisions. A fork copies no threads, so a call that waits for the
//! driver begins with `check_process`, which fails in a forked child.

mod builder;
mod inspect;
mod neighbours;
mod observer;

use std::fmt;
use std::sync::{Arc, Mutex, TryLockError};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};

use super::leadership::{Event, Leadership};
use super::model::{Demotion, Error, ErrorKind, Inspection, Status, WorkResult, inspection, look};
#[cfg(feature = "runner")]
use super::model::{Group, InstanceId};
use super::runtime::{
    Command, ElectionHandle, EventReceivers, PING_LIMIT, Runtime, SLACK, SUBSCRIPTION_CAPACITY, Stopper,
    Subscriber,
};
use super::store::{CallError, IntoLeaseStore};
use crate::base::{Instant, locked};
pub use builder::Builder;
pub(crate) use builder::{EverySetup, RetryBackoff};
#[cfg(feature = "cli")]
pub(crate) use inspect::resign_term;
pub use inspect::{inspect, resign, resign_to};
use neighbours::JobListing;
pub(crate) use neighbours::{GroupAddress, JobSignature};
pub use observer::Observer;

/// Takes part in a leader election, so that only one instance of your program does a job.
///
/// All electors with the same *group* name compete for a *lease*, a Redis key that expires unless it is renewed. The one that
/// holds it leads. One unbroken period of leadership is a *term*.
///
/// For many elections in one process, such as one for each customer, use [`Shards`](super::Shards).
///
/// ```
/// use std::{sync::mpsc, time::Duration};
/// use taskrunner::election::{Elector, MemoryStore};
///
/// let store = MemoryStore::new(); // In production, a URL such as "redis://127.0.0.1:6379".
/// let (outbox, sent) = mpsc::channel();
/// let elector = Elector::builder(store, "invoices")
///     .heartbeat(Duration::from_secs(30)) // Hands over if the job hangs.
///     .lead(move |leadership| {
///         loop {
///             leadership.alive();
///             outbox.send("an invoice")?;
///             leadership.sleep(Duration::from_secs(2))?; // Fails once the term has ended.
///         }
///     })
///     .start()?;
///
/// // The rest of your program runs here, on every instance.
/// assert_eq!(sent.recv_timeout(Duration::from_secs(10))?, "an invoice");
/// elector.stop()?; // Waits for the job, and hands over.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Keep the elector in a variable, because dropping it [stops](Self::stop) it. If a panic drops it, its term
/// [fails](Leadership::fail).
///
/// # Methods by purpose
///
/// - **Start and stop:** [`builder`](Self::builder), [`stop`](Self::stop) and [`run`](Self::run). Jobs, callbacks and
///   options are set on the [`Builder`].
/// - **Ask who leads:** [`is_leader`](Self::is_leader), [`leadership`](Self::leadership),
///   [`wait_for_leadership`](Self::wait_for_leadership) and [`current_leader`](Self::current_leader).
/// - **Receive changes on a channel:** [`on_promote`](Self::on_promote), [`on_demote`](Self::on_demote),
///   [`on_error`](Self::on_error) and [`events`](Self::events).
/// - **Hand over without stopping:** [`step_down`](Self::step_down) and [`set_candidate`](Self::set_candidate).
/// - **Monitor:** [`health`](Self::health), [`status`](Self::status) and [`metrics`](Self::metrics).
///
/// All methods may be called from any thread. The election runs on [background threads](crate::guide::library#in-your-process),
/// and goes on whether or not you call or read anything.
#[doc(alias("lock", "distributed lock", "mutex", "singleton", "LeaderElector"))]
#[must_use = "dropping an elector stops it, so it would never lead; keep it in a variable"]
pub struct Elector {
    stopper: Stopper,
    runtime: Arc<Runtime>,
    election: Arc<ElectionHandle>,
    receivers: EventReceivers,
    /// False under `wait_for_callbacks(false)`, which says that the channels only notify too.
    awaits_reader: bool,
    /// Lists the leader work, for the warning about different jobs in one group. `None` without leader work, and after a
    /// stop.
    listing: Mutex<Option<JobListing>>,
    /// Locked during a call of `run`, so that a second call is refused.
    in_run: Mutex<()>,
}

/// # Starting and stopping
impl Elector {
    /// Configures an elector of this group. Give each job its own group.
    ///
    /// `store` is a Redis URL, a store, or a `redis::Client` or `redis::ConnectionInfo` whose settings are copied. If it
    /// is invalid, [`start`](Builder::start) returns the error.
    ///
    /// The log warns if one process puts another job into the group of an [`every`](Builder::every) job. It cannot tell two jobs
    /// apart if they are in different processes, or have the same period and type.
    ///
    /// The [example above](Self) is the usual program, and [`Builder`] has the other kinds of job.
    pub fn builder(store: impl IntoLeaseStore, group: impl Into<String>) -> Builder {
        Builder::new(store.into_store(), group.into())
    }

    /// Ends the election: this instance gives up leadership, releases its lease and ends its threads. After the call it
    /// sends nothing more to the store.
    ///
    /// Call it on SIGTERM, so that another instance takes over at once. To hand over and stay in the election, use
    /// [`step_down`](Self::step_down).
    ///
    /// The call blocks for at most two call limits (4 s or less), and before that for the grace period of leader work,
    /// [guards](Leadership::hold_release) and [callbacks](Builder::wait_for_callbacks). In this time it also waits for a
    /// callback that is running. If the store answers, the call takes one or two round trips after the work has returned.
    /// On a very busy machine it can take 0.8 s longer, and a slow logger or waker can add 250 ms each.
    ///
    /// If the job outlasts its grace period, the lease is left to expire. If it was renewed until then, the call returns an
    /// error before that, so that you can exit.
    ///
    /// The error counts the threads that are stuck in your code or in a DNS lookup, except for lookups that only watch
    /// for a failover, and background refreshes of a login [with a lifetime](super::Credentials::valid_for). A logger, waker
    /// or error destructor that is stuck is left behind after at most 250 ms each, and is not an error.
    ///
    /// It may be called from any thread, several times and at the same time. Later calls return the same outcome, except
    /// that more threads may have ended. After a call that has waited in vain, they hardly wait. From the leader work it
    /// only ends the term. The same applies to `on_promote` and `on_demote` if they are [awaited](Builder::wait_for_callbacks), and to
    /// every callback if you use guards. From any other callback it waits for the release, but not for the callbacks.
    ///
    /// # Errors
    ///
    /// - Why the lease could not be released. It expires within ttl.
    /// - [`Overrun`](ErrorKind::Overrun) if threads still run, or a guard has outlived its grace period.
    /// - [`Crashed`](ErrorKind::Crashed) if a thread of the elector has panicked.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let store = MemoryStore::new();
    /// let old = Elector::builder(&store, "invoices").start()?;
    /// old.wait_for_leadership(Duration::from_secs(10))?;
    /// let new = Elector::builder(&store, "invoices").start()?;
    /// assert!(old.is_leader() && !new.is_leader());
    ///
    /// old.stop()?;
    /// new.wait_for_leadership(Duration::from_secs(10))?;
    /// assert!(!old.is_leader());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias("shutdown", "close", "unlock"))]
    pub fn stop(&self) -> Result<(), Error> {
        // Another job may use the group from now on, without a warning.
        locked(&self.listing).take();
        self.stopper.stop()
    }

    /// Runs leader work on the calling thread whenever this instance leads, until the elector is stopped. Choose it over
    /// [`Builder::lead`] if the work borrows local variables or is not `Send`.
    ///
    /// The work must return when its term ends: use [`Leadership::lost`] or [`Leadership::check`]. The elector waits
    /// for it as described at [`Builder::lead`].
    ///
    /// - If the work returns `Ok(())`, this instance steps down, and the work runs again in its next term.
    /// - If the work returns an error, the error is reported. This instance steps down and does not contend for one
    ///   `wait`.
    /// - If the work panics, the same happens, and the panic goes on to the caller. Each later term fails at once until
    ///   `run` is called again, so that this instance keeps no lease without working.
    ///
    /// # Errors
    ///
    /// Returns `Ok(())` if the elector was stopped cleanly, else the error that [`stop`](Self::stop) returned.
    ///
    /// - [`Permanent`](ErrorKind::Permanent) if the builder was given leader work, or another call of `run` is in progress.
    /// - [`Overrun`](ErrorKind::Overrun) and [`Crashed`](ErrorKind::Crashed) as from
    ///   [`wait_for_leadership`](Self::wait_for_leadership). As after a panic, terms then fail until `run` is called again.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::{sync::mpsc, thread, time::Duration};
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let elector = &Elector::builder(MemoryStore::new(), "invoices").start()?;
    /// let (signal, signals) = mpsc::channel();
    /// let mut invoices = 0;
    /// thread::scope(|scope| {
    ///     scope.spawn(move || {
    ///         _ = signals.recv_timeout(Duration::from_secs(10));
    ///         elector.stop() // Makes `run` return.
    ///     });
    ///     elector.run(|leadership| {
    ///         loop {
    ///             invoices += 1;
    ///             _ = signal.send(()); // Stands for Ctrl-C.
    ///             leadership.sleep(Duration::from_secs(2))?;
    ///         }
    ///     })
    /// })?;
    /// assert!(invoices > 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn run(&self, mut work: impl FnMut(Leadership) -> WorkResult) -> Result<(), Error> {
        self.runtime.owner.check_process()?;
        let in_run = self.in_run.try_lock();
        if let Some(kind) = self.election.leader_work.kind() {
            return Err(Error::run_beside(kind.name()));
        }
        if matches!(in_run, Err(TryLockError::WouldBlock)) {
            return Err(Error::run_beside("another call of run()"));
        }

        loop {
            // From now on, a stop allows a grace period for this work. This also undoes an earlier `abandon`.
            self.election.leader_work.set_used();
            let leadership = match self.election.shared.wait(None) {
                Ok(leadership) => leadership,
                Err(error) if error.kind() == ErrorKind::Stopped => return Ok(()),
                Err(error) => {
                    // Nobody runs the work from here on, so later terms must fail instead of keeping the lease.
                    self.election.leader_work.abandon();
                    return Err(error);
                }
            };

            // This fails only if the term has ended before the work could start.
            self.election.leader_work.run_here(leadership.clone(), &mut work).ok();

            // The work runs once in each term, so wait until this one ends.
            leadership.lost().recv().ok();
        }
    }
}

/// # Asking who leads
impl Elector {
    /// Whether this instance leads now. To do work on the answer, use [`leadership`](Self::leadership) instead, which lets
    /// you hold the release back.
    ///
    /// Every call compares the term's deadline with the clock, and does no I/O. [`stop`](Self::stop) has an example.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.election.shared.is_leader()
    }

    /// The present term, if this instance leads now. Never blocks.
    ///
    /// # Examples
    ///
    /// One step of a loop that every instance runs:
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// fn step(elector: &Elector, outbox: &mut Vec<&str>) {
    ///     if let Some(leadership) = elector.leadership()
    ///         && let Ok(_guard) = leadership.hold_release() // A handover waits for this block.
    ///     {
    ///         outbox.push("an invoice");
    ///     }
    /// }
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "invoices").start()?;
    /// let mut outbox = Vec::new();
    /// elector.wait_for_leadership(Duration::from_secs(10))?;
    /// step(&elector, &mut outbox);
    /// elector.stop()?;
    /// step(&elector, &mut outbox);
    /// assert_eq!(outbox, ["an invoice"]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "try_lock")]
    #[must_use]
    pub fn leadership(&self) -> Option<Leadership> {
        self.election.shared.leadership()
    }

    /// Waits until this instance leads. `timeout` is a `Duration`, or `None` for no limit. [`stop`](Self::stop) has an example.
    ///
    /// **Your job and callbacks may not have started when this returns**, since they run on other threads. If you stop the
    /// elector right away, the job may never run. In a test, wait for a message from the job, as the [first example](Self) does.
    ///
    /// # Errors
    ///
    /// - [`Timeout`](ErrorKind::Timeout) after the timeout. If Redis is refusing this instance or is unreachable, that
    ///   error is the [source](std::error::Error::source).
    /// - [`Stopped`](ErrorKind::Stopped) if the elector was stopped cleanly.
    /// - The error that [`stop`](Self::stop) returned, if the stop failed.
    /// - [`Crashed`](ErrorKind::Crashed) if a thread of the elector has panicked.
    /// - [`Overrun`](ErrorKind::Overrun) while the leader work of an earlier term runs after its grace period. Until it
    ///   returns, this instance does not contend.
    /// - [`Permanent`](ErrorKind::Permanent), only without a timeout: the store refuses this instance, for example because the
    ///   password is wrong. The elector goes on trying, in case somebody fixes the cause.
    #[doc(alias("campaign", "acquire"))]
    pub fn wait_for_leadership(&self, timeout: impl Into<Option<Duration>>) -> Result<Leadership, Error> {
        self.stopper.note_kept();
        self.runtime.owner.check_process()?;
        match timeout.into() {
            Some(timeout) => self.election.shared.wait(Some(timeout)),
            // Without a timeout, a permanent error must end the wait, or the caller could block for ever.
            None => self
                .election
                .shared
                .wait_until_obstacle()
                .inspect_err(|error| self.runtime.note_returned(error)),
        }
    }

    /// Asks the store who leads. For the last known leader, which takes no I/O, use [`status`](Self::status).
    ///
    /// The call blocks for about one round trip, and for at most two call limits (4 s or less).
    ///
    /// While this instance still holds the lease of a term that has ended, the answer names no leader.
    ///
    /// # Errors
    ///
    /// Why the store did not answer, or:
    ///
    /// - [`Timeout`](ErrorKind::Timeout) if the elector's own threads do not answer in time.
    /// - [`Stopped`](ErrorKind::Stopped) or [`Crashed`](ErrorKind::Crashed) if the elector has ended.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let store = MemoryStore::new();
    /// let first = Elector::builder(&store, "api").metadata("10.0.0.1:8080").start()?;
    /// first.wait_for_leadership(Duration::from_secs(10))?;
    /// let second = Elector::builder(&store, "api").metadata("10.0.0.2:8080").start()?;
    ///
    /// let leader = second.current_leader()?.leader.ok_or("nobody leads")?;
    /// assert_eq!(leader.id, first.id());
    /// assert_eq!(leader.metadata.as_deref(), Some("10.0.0.1:8080"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn current_leader(&self) -> Result<Inspection, Error> {
        self.stopper.note_kept();
        self.runtime.owner.check_process()?;
        let call_limit = self.runtime.timing.call_limit;
        let repeat_until = Instant::now() + call_limit;
        // One call limit is for a request that is already in flight or for repeats, and one for the last look.
        let deadline = repeat_until + call_limit + SLACK;
        let mut previous_was_late = false;
        loop {
            let result = self.look_once(deadline);
            // Getting the credentials may take a whole call limit, but one look has less time.
            let is_late = result.as_ref().is_err_and(|error| CallError::is_due_to_late_credentials(error));
            // The look during which they arrive may have too little time left for its reply.
            let needs_more_time = is_late || previous_was_late && result.is_err();
            if !needs_more_time || Instant::now() >= repeat_until {
                return result;
            }
            previous_was_late = is_late;
        }
    }
}

/// # Channels
///
/// These are channels of [`crossbeam_channel`](crate::crossbeam_channel), which this crate re-exports. A handover waits
/// for a job that their reader starts with [`Leadership::spawn`], or stops [on the demotion](Self::on_demote).
impl Elector {
    /// A channel that holds the last promotion, until it is received or the term ends. For a callback, use
    /// [`Builder::on_promote`].
    ///
    /// The channel disconnects when the elector stops. `select!` then gets an error from it at once, every time, so end your
    /// loop on that error.
    ///
    /// All receivers of one elector share the channel, so each promotion is received once. Use
    /// [`events`](Self::events) for several listeners.
    ///
    /// A panic on the thread that owns the received value fails the term.
    ///
    /// If the reader starts your job, let it own the elector, so that its panic ends the candidacy. Once you have received a
    /// promotion, each later one that stays unread for 2 s is logged as a warning.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::crossbeam_channel::{select, unbounded};
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "invoices").start()?;
    /// let (promotions, demotions, errors) = (elector.on_promote(), elector.on_demote(), elector.on_error());
    /// let (signal, signals) = unbounded();
    /// loop {
    ///     select! {
    ///         recv(promotions) -> leadership => {
    ///             let signal = signal.clone();
    ///             leadership?.spawn(move |leadership| {
    ///                 println!("sending invoices with token {}", leadership.token());
    ///                 Ok(signal.send(())?) // Stands for Ctrl-C.
    ///             });
    ///         }
    ///         recv(demotions) -> demotion => println!("no longer leads: {}", demotion?.reason),
    ///         recv(errors) -> error => eprintln!("election error: {}", error?),
    ///         recv(signals) -> _ => break,
    ///     }
    /// }
    /// elector.stop()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn on_promote(&self) -> Receiver<Leadership> {
        self.receivers.promote.clone()
    }

    /// A channel that holds the last demotion, until it is received or the next term begins. Receivers share it, as with
    /// [`on_promote`](Self::on_promote). For a callback, use [`Builder::on_demote`].
    ///
    /// If you have received a term's promotion from the other channel, its release waits while you stop your job: for the
    /// [`safety_margin`](Builder::safety_margin) until you receive the demotion, and then until you drop it, up to the
    /// [`grace_period`](Builder::grace_period). So drop it before you call [`stop`](Self::stop). A term that has a
    /// [spawned job](Leadership::spawn) or a [guard](Leadership::hold_release) waits for those instead.
    /// If your reader only notifies, set [`wait_for_callbacks(false)`](Builder::wait_for_callbacks).
    ///
    /// The channel disconnects when the elector stops, so end your loop on an error. The last demotion can still be
    /// received, but `select!` may see another channel's disconnect first. So treat the end of such a loop as a demotion.
    ///
    /// A slow reader can get two promotions without the demotion between them, which is logged once as a warning. If you
    /// need every change in order, use [`events`](Self::events).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::{thread, time::Duration};
    /// use taskrunner::election::{Elector, MemoryStore, Reason};
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "invoices").start()?;
    /// let demotions = elector.on_demote();
    /// let reader = thread::spawn(move || Vec::from_iter(demotions.iter().map(|demotion| demotion.reason)));
    /// elector.wait_for_leadership(Duration::from_secs(10))?;
    /// elector.stop()?;
    /// assert_eq!(reader.join().expect("the stop has ended its loop"), [Reason::Stopped]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn on_demote(&self) -> Receiver<Demotion> {
        if self.awaits_reader {
            self.election.shared.expect_reader();
        }
        self.receivers.demote.clone()
    }

    /// A channel that holds the last 16 errors. Receivers share it, as with [`on_promote`](Self::on_promote).
    /// For a callback, use [`Builder::on_error`].
    ///
    /// The channel disconnects when the elector stops, so end your loop when receiving fails.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "invoices")
    ///     .lead(|_| Err("the disk is full".into()))
    ///     .start()?;
    /// let error = elector.on_error().recv_timeout(Duration::from_secs(10))?;
    /// assert!(error.to_string().contains("the disk is full"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn on_error(&self) -> Receiver<Error> {
        self.note_listener();
        self.receivers.error.clone()
    }

    /// Subscribes to all events, in order. Choose it over [`on_promote`](Self::on_promote) and
    /// [`on_demote`](Self::on_demote) if you need every change, or have several readers.
    ///
    /// The subscription begins with the present state: `Promoted` if this instance leads, and `LeaderChanged`.
    ///
    /// It holds 256 events. A receiver that falls behind gets [`Event::Missed`] in place of the dropped events, and then
    /// the present state. After [`Event::Stopped`] the channel disconnects. If a thread of the elector has panicked, it
    /// disconnects without that event.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::election::{Elector, Event, MemoryStore};
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "invoices").start()?;
    /// let mut changes = Vec::new();
    /// for event in elector.events() {
    ///     match event {
    ///         Event::Promoted(_) => {
    ///             changes.push("promoted");
    ///             elector.stop()?; // Stands for a shutdown, which ends the loop.
    ///         }
    ///         Event::Demoted(_) => changes.push("demoted"),
    ///         _ => {}
    ///     }
    /// }
    /// assert_eq!(changes, ["promoted", "demoted"]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias("subscribe", "watch"))]
    #[must_use]
    pub fn events(&self) -> Receiver<Event> {
        self.note_listener();
        self.subscribe()
    }

    /// Notes that the program hears of errors, so that none goes to standard error.
    pub(crate) fn note_listener(&self) {
        self.runtime.reports.unheard.note_listener();
    }

    /// Like `wait_for_leadership(None)`, for a caller that may not pass the error on.
    pub(crate) fn wait_until_obstacle(&self) -> Result<Leadership, Error> {
        self.stopper.note_kept();
        self.election.shared.wait_until_obstacle()
    }

    /// Like [`events`](Self::events), for a reader of our own.
    pub(crate) fn subscribe(&self) -> Receiver<Event> {
        let (sender, receiver) = bounded(SUBSCRIPTION_CAPACITY);
        let subscriber = Subscriber::new(sender, Arc::clone(&self.election.shared));
        self.election.commands.send(Command::Subscribe(subscriber));
        receiver
    }
}

/// # Handing over
impl Elector {
    /// Gives up leadership, if this instance leads, and does not contend for `pause`. To stay out until further notice, use
    /// [`set_candidate`](Self::set_candidate). From inside a job, use [`Leadership::step_down`], which does not block.
    ///
    /// The pause starts when the clean-up has ended.
    ///
    /// After `Ok(())` this instance does not lead and has released the lease. The call blocks until then: for at most two
    /// call limits (4 s or less), and before that for the grace period of leader work, [guards](Leadership::hold_release)
    /// and [callbacks](Builder::wait_for_callbacks). From the leader work, and from a callback as described at
    /// [`stop`](Self::stop), it only ends the term, because the release waits for the caller.
    ///
    /// # Errors
    ///
    /// In every case this instance does not lead.
    ///
    /// - Why the lease could not be released. It expires within ttl, unless a job that still runs [keeps it](Builder::grace_period).
    /// - [`Stopped`](ErrorKind::Stopped) or [`Crashed`](ErrorKind::Crashed) if the elector has ended.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let store = MemoryStore::new();
    /// let first = Elector::builder(&store, "invoices").start()?;
    /// first.wait_for_leadership(Duration::from_secs(10))?;
    /// let second = Elector::builder(&store, "invoices").start()?;
    ///
    /// first.step_down(Duration::from_secs(60))?;
    /// second.wait_for_leadership(Duration::from_secs(10))?;
    /// assert!(!first.is_leader());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias("resign", "release"))]
    pub fn step_down(&self, pause: Duration) -> Result<(), Error> {
        self.stopper.note_kept();
        self.step_down_after(None, pause)
    }

    /// Drains this instance, or makes it a candidate again. To stay out for a fixed time, use
    /// [`step_down`](Self::step_down).
    ///
    /// With `false`, it hands over as by [`step_down`](Self::step_down), blocking for as long, and does not contend until
    /// this is called with `true`. Meanwhile it keeps track of the leader. With `true`, the call does not wait for the
    /// store, and never takes the lease from a leader.
    ///
    /// # Errors
    ///
    /// As [`step_down`](Self::step_down). The instance is drained even if its lease could not be released.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "search").candidate(false).start()?;
    /// // Warm up here, and only then contend.
    /// elector.set_candidate(true)?;
    /// elector.wait_for_leadership(Duration::from_secs(10))?;
    ///
    /// elector.set_candidate(false)?;
    /// assert!(!elector.is_leader());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias("drain", "pause"))]
    pub fn set_candidate(&self, is_candidate: bool) -> Result<(), Error> {
        self.stopper.note_kept();
        self.runtime.owner.check_process()?;
        let (done, answer) = bounded(1);
        self.election.commands.send(Command::SetCandidate { is_candidate, done: Some(done) });
        self.wait_for_release(&answer)
    }
}

/// # Monitoring
impl Elector {
    /// Whether this process should go on, for a liveness probe. Blocks for at most two seconds, usually for microseconds.
    ///
    /// An unreachable store does not fail this check, because the probe would then restart every process during the
    /// outage. Use [`Status::failing_since`] to detect an outage.
    ///
    /// # Errors
    ///
    /// - [`Crashed`](ErrorKind::Crashed) if a thread that decides or talks to the store has panicked, or the process has
    ///   forked since the start.
    /// - [`Timeout`](ErrorKind::Timeout) if the thread that decides does not respond.
    /// - [`Overrun`](ErrorKind::Overrun) if leader work, a guard or a callback has outlived its grace period and not
    ///   ended yet, or if [`stop`](Self::stop) left a lease to expire for that reason.
    /// - [`Overrun`](ErrorKind::Overrun) for good after a panic in a service's stop or in an
    ///   [awaited](Builder::wait_for_callbacks) `on_demote`, since the job may still run. If the job was
    ///   [spawned](Leadership::spawn) or held a [guard](Leadership::hold_release), or `on_demote` ran beside leader work, its end is known, and the instance recovers.
    ///
    /// # Examples
    ///
    /// The answers of an HTTP server for operators:
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// fn respond(elector: &Elector, path: &str) -> (u16, String) {
    ///     match path {
    ///         "/health" => match elector.health() {
    ///             Ok(()) => (200, "ok".into()),
    ///             Err(error) => (500, error.to_string()),
    ///         },
    ///         "/role" => (200, elector.status().role.to_string()),
    ///         "/metrics" => (200, elector.metrics()),
    ///         _ => (404, String::new()),
    ///     }
    /// }
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "invoices").start()?;
    /// elector.wait_for_leadership(Duration::from_secs(10))?;
    /// assert_eq!(respond(&elector, "/health").0, 200);
    /// assert_eq!(respond(&elector, "/role").1, "leader");
    /// assert!(respond(&elector, "/metrics").1.contains("leader_election_master_status"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "liveness")]
    pub fn health(&self) -> Result<(), Error> {
        self.runtime.owner.check_process()?;
        let responds = self.runtime.driver.ping(PING_LIMIT);
        // After a stop or a crash the driver does not respond either, but that is no hang.
        let has_ended = || self.election.shared.outcome().is_some();
        if !responds && !has_ended() {
            return Err(Error::hangs(self.election.group.name()));
        }
        self.runtime.check_health()
    }

    /// The present state of this instance, with the last known leader. Never blocks. To ask the store who leads, use
    /// [`current_leader`](Self::current_leader).
    ///
    /// [`health`](Self::health) has an example.
    #[must_use]
    pub fn status(&self) -> Status {
        self.election.shared.status()
    }

    /// Metrics in the text format of Prometheus, for an endpoint of your own. Never blocks.
    ///
    /// All of them exist from the start, on followers, too. `leader_election_master_status` is the gauge that client-go has.
    ///
    /// [`health`](Self::health) has an example.
    #[doc(alias = "prometheus")]
    #[must_use]
    pub fn metrics(&self) -> String {
        self.stopper.note_kept();
        self.election.shared.metrics(self.election.group.name(), self.runtime.reports.dropped_errors())
    }

    /// The id of this instance. It is the lease's value while this instance holds the lease.
    #[must_use]
    pub fn id(&self) -> &str {
        self.runtime.id.as_str()
    }

    /// The name of the group.
    #[must_use]
    pub fn group(&self) -> &str {
        self.election.group.name()
    }

    /// The lease key of the group.
    #[must_use]
    pub fn key(&self) -> &str {
        self.election.group.lease()
    }
}

impl Elector {
    /// The group, and this instance's id in it.
    #[cfg(feature = "runner")]
    pub(crate) fn identity(&self) -> (&Group, &InstanceId) {
        (&self.election.group, &self.runtime.id)
    }

    /// Whether the calling thread belongs to this elector, so that [`stop`](Self::stop) does not wait for it.
    #[cfg(feature = "runner")]
    pub(crate) fn is_called_within(&self) -> bool {
        self.runtime.owner.role_of_caller().is_some()
    }

    /// How long a callback waits for the log.
    #[cfg(feature = "runner")]
    pub(crate) fn log_limit(&self) -> Duration {
        self.runtime.timing.log_limit()
    }

    /// Fails in a forked child.
    #[cfg(feature = "runner")]
    pub(crate) fn check_process(&self) -> Result<(), Error> {
        self.runtime.owner.check_process()
    }

    /// Ends the elector as if an I/O thread had panicked.
    #[cfg(all(test, feature = "runner"))]
    pub(crate) fn die(&self) {
        self.runtime.driver.lose_io();
    }

    fn look_once(&self, deadline: Instant) -> Result<Inspection, Error> {
        let (done, answer) = bounded(1);
        let group = &self.election.group;
        self.election.commands.send(Command::Ask { operation: Box::new(look(group)), done });

        match answer.recv_timeout(deadline.time_left()) {
            Ok(outcome) => {
                let mut inspection = inspection(group, outcome)?;
                // A caller that forwards requests to the leader must not be sent back to this instance.
                let is_own_lease = inspection.leader.as_ref().is_some_and(|leader| leader.id == self.id());
                if is_own_lease && !self.is_leader() {
                    inspection.leader = None;
                }
                Ok(inspection)
            }
            Err(RecvTimeoutError::Disconnected) => Err(self.end_error()),
            Err(RecvTimeoutError::Timeout) => {
                let message =
                    format!("could not look up the leader of group {:?} in time", self.election.group.name());
                Err(self.timeout_error(message))
            }
        }
    }

    /// As [`step_down`](Self::step_down), and with a `failure` the term is recorded as failed.
    pub(crate) fn step_down_after(&self, failure: Option<&str>, pause: Duration) -> Result<(), Error> {
        let failure = failure.map(|message| Error::new(ErrorKind::Failed, message));
        self.runtime.owner.check_process()?;
        let (done, answer) = bounded(1);
        self.election.commands.send(Command::StepDown { pause, failure, done });
        self.wait_for_release(&answer)
    }

    fn timeout_error(&self, message: String) -> Error {
        Error::new(ErrorKind::Timeout, message).with_optional_source(self.election.shared.store_failure())
    }

    /// Waits until the driver answers that the lease is released, or why it is not.
    fn wait_for_release(&self, answer: &Receiver<Result<(), Error>>) -> Result<(), Error> {
        match self.runtime.wait_for_release(answer, self.runtime.timing.release_limit()) {
            Ok(Some(outcome)) => outcome,
            // The caller is leader work or a callback that the release waits for, so waiting here would deadlock.
            Ok(None) => Ok(()),
            Err(RecvTimeoutError::Disconnected) => Err(self.end_error()),
            Err(RecvTimeoutError::Timeout) => {
                let (group, ttl) = (self.election.group.name(), self.runtime.timing.ttl);
                let message = match self.election.shared.check_health() {
                    Err(overrun) => format!("stepped down in group {group:?}, but {overrun}"),
                    Ok(()) => format!(
                        "stepped down, but the lease of group {group:?} is not released yet; it expires within {ttl:?}"
                    ),
                };
                Err(self.timeout_error(message))
            }
        }
    }

    /// The error for a call that got no answer because the driver has ended.
    fn end_error(&self) -> Error {
        if self.election.shared.has_stopped() { Error::stopped() } else { Error::crashed() }
    }
}

impl fmt::Debug for Elector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Elector")
            .field("group", &self.election.group.name())
            .field("id", &self.runtime.id)
            .field("shared", &self.election.shared)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::pretend_to_be_forked;
    use crate::election::MemoryStore;

    #[test]
    fn after_a_fork_every_call_that_would_wait_names_the_fork() {
        let elector = Elector::builder(MemoryStore::new(), "group").start().expect("it starts");
        let in_child = || {
            pretend_to_be_forked();
            [
                elector.health().err(),
                elector.wait_for_leadership(None).err(),
                elector.current_leader().err(),
                elector.step_down(Duration::ZERO).err(),
                elector.set_candidate(true).err(),
                elector.stop().err(),
                elector.run(|_| Ok(())).err(),
            ]
        };
        let errors = std::thread::scope(|scope| scope.spawn(in_child).join()).expect("it does not panic");
        assert!(
            errors.iter().all(|it| it.as_ref().is_some_and(|it| it.to_string().contains("forked"))),
            "{errors:?}"
        );
    }

    #[test]
    fn the_health_check_fails_while_the_driver_hangs() {
        let elector = Elector::builder(MemoryStore::new(), "group").start().expect("it starts");
        let unblock = elector.runtime.block_driver();
        let health = elector.health();
        drop(unblock);
        assert_eq!(health.map_err(|error| error.kind()), Err(ErrorKind::Timeout));
    }
}
