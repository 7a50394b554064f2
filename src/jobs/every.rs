//! `Builder::every`: leader work that runs a job once in each period.
//!
//! Start reading at `term.rs`, which has the leader's loop. `period.rs` says when a run is due, and `ledger.rs` keeps the runs
//! in the group's record. `warnings.rs` logs the periods that go wrong.

mod job;
mod ledger;
mod period;
mod term;
mod warnings;

use std::any::Any;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use self::job::EveryJob;
use self::period::Period;
use self::term::EveryTerm;
use crate::base::locked;
use crate::election::store::group_in;
use crate::election::{Builder, EverySetup, JobSignature, Leadership, WorkResult};

/// # A job on a timer
impl Builder {
    /// Sets a job that the group runs once in each period, however often its leader changes. For several jobs, cron
    /// expressions, catching up or pausing, use [periodic tasks](crate::guide::periodic) instead.
    ///
    /// [A job on a timer](crate::guide::schedulers#a-job-on-a-timer) has a complete program.
    ///
    /// Periods are multiples of `period` since 1970, by the store's clock: an hour begins at minute 0, a day at 0:00 UTC, and
    /// a week on Thursday. The leader runs the job as soon as a period has begun in which no run has succeeded. So a new group
    /// runs it at once, and any number of missed periods get one run. A run belongs to the period in which it started, and
    /// [`Leadership::due`] tells it which one that is.
    ///
    /// This is [leader work](Self::lead), and follows the same rules:
    ///
    /// - A run succeeds if the job returns `Ok(())`. But **a run that has been told that its term has ended is unfinished**,
    ///   whatever it returns. The next leader then repeats it, unless its period has ended. The log warns of each period that
    ///   ends without a success.
    /// - A run is told by a call such as [`Leadership::check`], [`Leadership::is_valid`] or [`Leadership::sleep`], also in a job
    ///   that it has spawned. An [interrupted](Leadership::interruptible) call tells it too. One that has called
    ///   [`Leadership::lost`] counts as told once the term ends, unless its own function has called [`Leadership::step_down`]
    ///   with no spawned job running.
    /// - A run that steps down before it has finished, or stops early because of a flag of your own, must return an error.
    /// - After an error of its own, a panic or a call of [`Leadership::fail`], another instance takes over and repeats the run.
    ///   The first retry is at once, and later ones [back off](Self::retry_backoff). Each instance tries at most once in each
    ///   [`wait`](Self::wait). The start of the error's text is stored in Redis.
    /// - Runs overlap only if one outlasts its lease. An outage of Redis can end the term, but the run keeps the lease, or
    ///   [takes it back](crate::guide::guarantees#an-outage-of-redis), until it returns.
    /// - A run includes the jobs that it [spawns](Leadership::spawn): it waits for them, and succeeds only if they do.
    /// - Under a [`heartbeat`](Self::heartbeat), only the runs are watched.
    ///
    /// A successful run is repeated only if its result does not reach the store before another instance leads: its process
    /// dies, is cut off, or loses its lease after the [`grace_period`](Self::grace_period), or the store loses data while no instance that knows of the run is running. While the group's record cannot be
    /// read, the job waits, and [`on_error`](Self::on_error) gets the cause. A leader that
    /// [cannot connect](crate::guide::redis#when-the-leader-cannot-connect) for that makes way for another.
    ///
    /// The runs appear in the group's [`history`](crate::election::history). The leader has one more connection for that,
    /// which is idle between runs.
    ///
    /// `period` is from 1 ms to ten years, and is truncated to whole milliseconds. A builder takes only one of `every`,
    /// [`lead`](Self::lead) and [`service`](Self::service). Otherwise [`start`](Self::start) returns an error.
    ///
    /// Defaults to no job.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::{sync::mpsc, time::Duration};
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let (outbox, sent) = mpsc::channel();
    /// let elector = Elector::builder(MemoryStore::new(), "report")
    ///     .every(Duration::from_secs(3600), move |leadership| {
    ///         for page in 1..=3 {
    ///             leadership.check()?;
    ///             outbox.send(page)?;
    ///         }
    ///         Ok(())
    ///     })
    ///     .start()?;
    ///
    /// // A new group runs the job at once.
    /// for page in 1..=3 {
    ///     assert_eq!(sent.recv_timeout(Duration::from_secs(10))?, page);
    /// }
    /// elector.stop()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias("interval", "periodic"))]
    pub fn every(self, period: Duration, job: impl FnMut(Leadership) -> WorkResult + Send + 'static) -> Self {
        let function_type = job.type_id();
        // Nobody waits for this lock, since no term begins while the work of an earlier one runs.
        let function = Mutex::new(job);
        self.every_with(|store, group| {
            let job = EveryJob::new(store, group_in(store, group)?, Period::new(period)?);
            let signature = JobSignature { schedule: job.period.text(), function: function_type };
            let setup = EverySetup { signature, backoff: Arc::clone(&job.backoff) };
            let work = move |leadership: Leadership| {
                EveryTerm::new(&job, &leadership)?.run_each_period(|of_run| locked(&function)(of_run))
            };
            Ok((work, setup))
        })
    }

    /// How long the group waits before it repeats a failed run of [`every`](Self::every).
    ///
    /// The closure gets the number of this period's runs that have failed, from 1. That includes runs that have lost their
    /// process or missed their [`heartbeat`](Self::heartbeat). A run that a stop interrupts does not count, provided that it
    /// returns within the [`grace_period`](Self::grace_period).
    ///
    /// The failure still hands the job over, and the next leader keeps leading while it waits. The pause is kept in the
    /// store, so it holds across instances and restarts. It ends with the period at the latest. The next run is then for the
    /// new period, and the failed one is not made up for. Nothing ends a pause early, not even a deploy, so cap it.
    ///
    /// If the closure panics, that is reported, and there is no pause. Without `every`, [`start`](Self::start) returns an error.
    ///
    /// Defaults to no pause after the first failure, and then to one that grows from seconds to at most three minutes.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// // Waits for a minute after the first failure, for two after the second, and at most for ten.
    /// let builder = Elector::builder(MemoryStore::new(), "report")
    ///     .every(Duration::from_secs(3600), |_| Err("the database is down".into()))
    ///     .retry_backoff(|failures| Duration::from_secs(60) * failures.min(10));
    /// ```
    pub fn retry_backoff(self, backoff: impl Fn(u32) -> Duration + Send + Sync + 'static) -> Self {
        self.with_retry_backoff(Box::new(backoff))
    }
}

/// # A job on a timer
impl Leadership {
    /// In a run of [`every`](crate::election::Builder::every), the start of the period that the run is for.
    ///
    /// Take a run's date from this, and not from `SystemTime::now()`. A run starts within milliseconds of the store's
    /// midnight, when this machine's clock may still show the day before.
    ///
    /// It is the same in a repeat within that period, in clones, and in the jobs that the run [spawns](Self::spawn). It is
    /// `None` outside a run, as in `on_promote`, in `lead`, or for [`Elector::leadership`](crate::election::Elector::leadership).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::{Duration, UNIX_EPOCH};
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// const DAY: Duration = Duration::from_secs(24 * 60 * 60);
    ///
    /// let builder = Elector::builder(MemoryStore::new(), "billing").every(DAY, |leadership| {
    ///     let midnight = leadership.due().ok_or("not a run of every()")?;
    ///     println!("billing day {}", midnight.duration_since(UNIX_EPOCH)?.as_secs() / DAY.as_secs());
    ///     Ok(())
    /// });
    /// ```
    #[must_use]
    pub fn due(&self) -> Option<SystemTime> {
        self.due_since_epoch().map(|due| UNIX_EPOCH + due)
    }
}
