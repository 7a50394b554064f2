//! The public handle of one instance of a sharded group.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, select};

use super::builder::ShardsBuilder;
use super::coordinator::ShardsCommand;
use super::state::{ShardsStatus, SharedShards};
use crate::clock::Instant;
use crate::election::driver::{DriverHandle, ElectorId, Reports, Thread, ThreadRole};
use crate::election::elector::{PING_LIMIT, SLACK, THREAD_END_LIMIT};
use crate::election::error::{Error, ErrorKind};
use crate::election::key::{Group, InstanceId};
use crate::election::leadership::{CommonState, Leadership};
use crate::election::names::warn_if_odd;
use crate::election::options::Timing;
use crate::election::status::Leader;
use crate::election::store::{IntoLeaseStore, Lookups};
use crate::log;
use crate::panics::locked;

/// The longest shard name, in bytes.
const LONGEST_NAME: usize = 256;

/// One instance of a group that shares named shards evenly. Each shard has the guarantees and the fencing token of a
/// single election.
///
/// All methods may be called from any thread. Dropping it stops it. See [the guide](crate::guide::shards).
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use taskrunner::election::{MemoryStore, Shards};
///
/// let shards = Shards::builder(MemoryStore::new(), "feeds", ["acme", "globex"])
///     .lead(|feed, leadership| {
///         loop {
///             println!("polling {feed}");
///             leadership.sleep(Duration::from_secs(10))?;
///         }
///     })
///     .start()?;
/// shards.wait_until_ready(Duration::from_secs(10))?;
/// shards.add("initech")?;
/// shards.stop()?;
/// # Ok::<(), taskrunner::election::Error>(())
/// ```
pub struct Shards {
    pub(super) owner: ElectorId,
    pub(super) group: Group,
    pub(super) id: InstanceId,
    pub(super) timing: Timing,
    pub(super) has_work: bool,
    pub(super) waits_for_callbacks: bool,
    pub(super) names: Mutex<BTreeSet<Arc<str>>>,
    pub(super) state: SharedShards,
    pub(super) commands: Sender<ShardsCommand>,
    pub(super) driver: DriverHandle,
    /// Disconnect when these threads have ended. The coordinator outlives the driver.
    pub(super) coordinator_ended: Receiver<()>,
    pub(super) callbacks_ended: Vec<Receiver<()>>,
    pub(super) reports: Reports,
    pub(super) common: Arc<CommonState>,
    pub(super) threads: Mutex<Vec<Thread>>,
    pub(super) lookups: [Lookups; 2],
    /// Set by the first call of `stop()`.
    pub(super) stop_by: OnceLock<Instant>,
    pub(super) is_outcome_reported: AtomicBool,
}

impl Shards {
    /// Configures an instance that knows the shards with these names. `store` is as for
    /// [`Elector::builder`](crate::election::Elector::builder).
    ///
    /// A name has 1 to 256 bytes and no control characters. Duplicates are ignored.
    pub fn builder(
        store: impl IntoLeaseStore,
        group: impl Into<String>,
        names: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> ShardsBuilder {
        let names = names.into_iter().map(|name| name.as_ref().into()).collect();
        ShardsBuilder::new(store.into_store(), group.into(), names)
    }

    /// The shards that this instance leads now, with their terms. Does no I/O.
    #[must_use]
    pub fn held(&self) -> BTreeMap<String, Leadership> {
        let state = self.state.lock();
        let terms = state.elections.iter().filter_map(|(name, it)| Some((name, it.shared.leadership()?)));
        terms.map(|(name, leadership)| (name.to_string(), leadership)).collect()
    }

    /// The present term of a shard, if this instance leads it now. Does no I/O.
    #[must_use]
    pub fn leadership(&self, shard: &str) -> Option<Leadership> {
        self.state.lock().elections.get(shard)?.shared.leadership()
    }

    /// Who holds a shard, with its [metadata](ShardsBuilder::metadata). Does no I/O, so call it for each request.
    ///
    /// It covers every shard of the group, also those that this instance does not know. The answer is this instance exactly
    /// while it leads the shard, and only then has a token. Another holder is a hint from the last heartbeat: it follows a
    /// move within milliseconds and a crash within one ttl, and it stays while the store is unreachable. After a stop there is
    /// none.
    #[must_use]
    pub fn holder(&self, shard: &str) -> Option<Leader> {
        match self.leadership(shard) {
            Some(leadership) => Some(Leader::new(&self.id, Some(leadership.token()))),
            None => self.state.lock().holders.get(shard).map(|holder| Leader::clone(holder)),
        }
    }

    /// The present state of this instance. Does no I/O.
    #[must_use]
    pub fn status(&self) -> ShardsStatus {
        let known = self.lock_names().len();
        self.state.lock().status(known)
    }

    /// Waits until this instance has joined the group and has acquired the free shards that are assigned to it. That can be
    /// none: it gets the others' surplus only after one ttl.
    ///
    /// Each call asks the store, so the timeout must allow for a round trip. A probe that must not wait can read
    /// [`status`](Self::status).
    ///
    /// # Errors
    ///
    /// - [`Permanent`](ErrorKind::Permanent) as soon as the store refuses this instance, for example because the password
    ///   is wrong. The instance keeps trying, in case somebody fixes that.
    /// - [`Timeout`](ErrorKind::Timeout) after the timeout. If an error occurred meanwhile, it is the source.
    /// - [`Stopped`](ErrorKind::Stopped) or [`Crashed`](ErrorKind::Crashed) if this instance has ended.
    pub fn wait_until_ready(&self, timeout: impl Into<Option<Duration>>) -> Result<(), Error> {
        let (from, (done, answer)) = (Instant::now(), bounded(1));
        let timeout = timeout.into().unwrap_or(Duration::MAX);
        self.send(ShardsCommand::WaitUntilReady(from + timeout, done))?;
        select! {
            recv(answer) -> outcome => if let Ok(outcome) = outcome {
                return outcome;
            },
            recv(self.coordinator_ended) -> _ => {}
            default(timeout) => {}
        }
        self.check_running()?;
        let status = self.status();
        let cause = status
            .last_error
            .filter(|(_, at)| *at >= status.failing_since.map_or(from, |since| since.min(from)));
        Err(Error::not_ready(self.group.name(), timeout, cause.map(|(error, _)| error)))
    }

    /// The names that this instance knows, sorted.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.lock_names().iter().map(ToString::to_string).collect()
    }

    /// Adds a shard to those that this instance knows, and returns whether it is new. Does not wait.
    ///
    /// A shard runs only on instances that know it, so call this on each of them.
    ///
    /// # Errors
    ///
    /// - [`Permanent`](ErrorKind::Permanent) if the name is invalid.
    /// - [`Stopped`](ErrorKind::Stopped) or [`Crashed`](ErrorKind::Crashed) if this instance has ended.
    pub fn add(&self, shard: &str) -> Result<bool, Error> {
        check_name(shard)?;
        // The lock keeps the commands in the order of the changes. Sending never waits.
        let (mut names, name) = (self.lock_names(), Arc::<str>::from(shard));
        self.check_running()?;
        if !names.contains(shard) {
            self.send(ShardsCommand::ChangeNames { added: vec![Arc::clone(&name)], removed: Vec::new() })?;
        }
        Ok(names.insert(name))
    }

    /// Removes a shard from those that this instance knows, and returns whether it was known. Does not wait.
    ///
    /// If this instance holds the shard, its term ends, and it moves to an instance that still knows it.
    ///
    /// # Errors
    ///
    /// [`Stopped`](ErrorKind::Stopped) or [`Crashed`](ErrorKind::Crashed) if this instance has ended.
    pub fn remove(&self, shard: &str) -> Result<bool, Error> {
        let mut names = self.lock_names();
        self.send(ShardsCommand::ChangeNames { added: Vec::new(), removed: vec![shard.into()] })?;
        Ok(names.remove(shard))
    }

    /// Replaces the names that this instance knows, in one step. Shards in both lists are not interrupted. Does not wait.
    ///
    /// # Errors
    ///
    /// As [`add`](Self::add). If any name is invalid, nothing changes.
    pub fn set_names(&self, names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<(), Error> {
        let new: BTreeSet<Arc<str>> = names.into_iter().map(|name| name.as_ref().into()).collect();
        // Checking can log a warning, which must neither repeat with every reload nor happen under the lock.
        let unchecked: Vec<_> = new.difference(&self.lock_names()).cloned().collect();
        unchecked.iter().try_for_each(|name| check_name(name))?;
        let mut names = self.lock_names();
        let (added, removed) =
            (new.difference(&names).cloned().collect(), names.difference(&new).cloned().collect());
        self.send(ShardsCommand::ChangeNames { added, removed })?;
        *names = new;
        Ok(())
    }

    /// Drains this instance, or makes it a candidate again.
    ///
    /// With `false`, the call blocks until all leader work and guards have ended and all leases are released or have
    /// expired, or until another call passes `true`. It waits for at most the grace period plus three call limits. With
    /// `true`, from leader work, or from a callback that a release may wait for, it does not wait.
    ///
    /// If the store refuses a release permanently, the error goes to `on_error` and the log, and the call does not wait
    /// for that lease to expire.
    ///
    /// # Errors
    ///
    /// - [`Timeout`](ErrorKind::Timeout) if the handover is not complete. It continues in the background.
    /// - [`Stopped`](ErrorKind::Stopped) or [`Crashed`](ErrorKind::Crashed) if this instance has ended.
    pub fn set_candidate(&self, is_candidate: bool) -> Result<(), Error> {
        let (done, answer) = bounded(1);
        self.send(ShardsCommand::SetCandidate(is_candidate, done))?;
        if is_candidate || self.would_wait_for_itself() {
            return Ok(());
        }
        // A term may get the first guard until the driver has ended it, so the grace period is looked up last.
        let answered = answer.recv_timeout(self.timing.release_limit() + self.timing.call_limit + SLACK);
        answered.or_else(|_| answer.recv_timeout(self.grace_period())).or_else(|_| {
            self.check_running()?;
            let message = format!(
                "this instance has not handed over all shards of group {:?} in time; \
                 leader work still runs, or the store does not answer",
                self.group.name(),
            );
            Err(Error::new(ErrorKind::Timeout, message))
        })
    }

    /// Whether this process should keep running, for a liveness probe. Blocks for at most a second.
    ///
    /// # Errors
    ///
    /// As [`Elector::health`](crate::election::Elector::health), for any shard. An unreachable store is not a failure.
    ///
    /// [`Failed`](ErrorKind::Failed) while the work keeps failing here on shards that run on other instances.
    pub fn health(&self) -> Result<(), Error> {
        self.owner.check_process()?;
        let responds = self.driver.ping(PING_LIMIT);
        let state = self.state.lock();
        for (name, election) in &state.elections {
            election
                .shared
                .check_health()
                .map_err(|error| Error::new(error.kind(), format!("shard {name:?}: {error}")))?;
        }
        match &state.outcome {
            Some(Err(error)) if error.kind() == ErrorKind::Crashed => Err(error.clone()),
            _ if self.stop_by.get().is_some() => Ok(()),
            _ if !responds => Err(Error::hangs(self.group.name())),
            _ if state.is_failing => Err(Error::keeps_failing(self.group.name())),
            _ => Ok(()),
        }
    }

    /// Metrics in the Prometheus text format, summed over all shards. Does no I/O.
    #[must_use]
    pub fn metrics(&self) -> String {
        self.state.lock().metrics(self.group.name(), self.reports.dropped_errors())
    }

    /// Hands over all shards, leaves the group and ends the threads.
    ///
    /// All terms end together, so this blocks for no longer than [`Elector::stop`](crate::election::Elector::stop), and
    /// may be called in the same ways.
    ///
    /// # Errors
    ///
    /// As [`Elector::stop`](crate::election::Elector::stop). If several leases were not released, it names the first.
    pub fn stop(&self) -> Result<(), Error> {
        self.owner.check_process()?;
        let until = *self.stop_by.get_or_init(|| {
            self.state.lock().elections.values().for_each(|it| it.shared.refuse_guards());
            Instant::now() + self.grace_period() + self.timing.release_limit()
        });
        // This fails if the coordinator has ended already.
        self.commands.send(ShardsCommand::Stop(until)).ok();
        // The coordinator does this too, but it may be waiting for the store.
        self.driver.try_stop_all();
        if self.would_wait_for_itself() {
            return Ok(());
        }
        let running = log::flushing(|| self.join(until));
        self.common.wakers.flush();
        self.is_outcome_reported.store(true, Ordering::Relaxed);
        let state = self.state.lock();
        match state.outcome.clone() {
            Some(outcome) if running.is_empty() => outcome,
            outcome => {
                let error = Error::threads_left(self.group.name(), &running, outcome.and_then(Result::err));
                // The driver may be held up. This instance leads no more, whatever the driver does later.
                state.elections.values().for_each(|it| it.shared.end_elector(Err(error.clone())));
                Err(error)
            }
        }
    }

    /// The id of this instance, which is the value of each lease that it holds.
    #[must_use]
    pub fn id(&self) -> &str {
        self.id.as_str()
    }

    /// The name of the group.
    #[must_use]
    pub fn group(&self) -> &str {
        self.group.name()
    }

    /// The hash tag of all keys of the group, without braces. In a cluster, data for
    /// [`Fence::by_lease`](crate::election::Fence::by_lease) needs the same tag.
    #[must_use]
    pub fn hash_tag(&self) -> &str {
        self.group.lease()
    }

    /// For the command line: whether to hold this shard only while no other instance will.
    #[doc(hidden)]
    pub fn set_last_resort(&self, shard: &str, is_last_resort: bool) {
        // A stopped instance holds nothing anyway.
        self.send(ShardsCommand::SetLastResort(shard.to_owned(), is_last_resort)).ok();
    }

    /// Waits for the threads, and returns what those that are left are doing.
    fn join(&self, until: Instant) -> Vec<&'static str> {
        let mut running = Vec::new();
        let mut wait = |what, ended: &Receiver<()>, until: Instant| {
            if ended.recv_timeout(until.saturating_duration_since(Instant::now()))
                == Err(RecvTimeoutError::Timeout)
            {
                running.push(what);
            }
        };
        wait("the election", &self.coordinator_ended, until + SLACK);
        let lookups_until: Instant = until.min(Instant::now() + self.timing.call_limit);
        let until = until.max(Instant::now() + THREAD_END_LIMIT);
        if self.owner.role_of_caller() != Some(ThreadRole::Callback) {
            self.callbacks_ended.iter().for_each(|ended| wait("a callback", ended, until));
        }
        let works: Vec<_> = self.state.lock().elections.values().map(|it| it.leader_work.clone()).collect();
        for work in works {
            work.ended().iter().for_each(|ended| wait("the leader work", ended, until));
            work.join_ended();
        }
        let lookups_left: usize = self.lookups.iter().map(|lookups| lookups.wait(lookups_until)).sum();
        let mut threads = locked(&self.threads);
        threads.extract_if(.., |thread| thread.has_ended()).for_each(Thread::join);
        running.extend(vec!["the look-up of a name"; lookups_left]);
        running
    }

    fn uses_guards(&self) -> bool {
        self.waits_for_callbacks || self.state.lock().elections.values().any(|it| it.shared.uses_guards())
    }

    /// How long a release can wait for the user's code.
    fn grace_period(&self) -> Duration {
        if self.has_work || self.uses_guards() { self.timing.grace_period } else { Duration::ZERO }
    }

    /// Whether a release may wait for the calling thread, which therefore must not wait for it. For a callback, this
    /// first waits until the driver has handled a stop.
    fn would_wait_for_itself(&self) -> bool {
        match self.owner.role_of_caller() {
            Some(ThreadRole::Engine | ThreadRole::LeaderWork) => true,
            // `on_demote` may be what drops a guard.
            Some(ThreadRole::Callback) if self.uses_guards() => {
                self.driver.ping(PING_LIMIT);
                true
            }
            _ => false,
        }
    }

    fn check_running(&self) -> Result<(), Error> {
        self.owner.check_process()?;
        match self.stop_by.get() {
            Some(_) => Err(Error::stopped()),
            None => self.state.lock().outcome.clone().unwrap_or(Ok(())),
        }
    }

    fn send(&self, command: ShardsCommand) -> Result<(), Error> {
        self.check_running()?;
        self.commands.send(command).map_err(|_| Error::stopped())
    }

    fn lock_names(&self) -> MutexGuard<'_, BTreeSet<Arc<str>>> {
        locked(&self.names)
    }
}

impl Drop for Shards {
    /// Calls [`stop`](Shards::stop), and logs an error that no caller has seen.
    fn drop(&mut self) {
        let is_reported = self.is_outcome_reported.load(Ordering::Relaxed);
        if let Err(error) = self.stop()
            && !is_reported
        {
            log::flushing(|| log::warn!("dropping shards: {error}"));
        }
    }
}

impl fmt::Debug for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shards")
            .field("group", &self.group.name())
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

pub(super) fn check_name(name: &str) -> Result<(), Error> {
    if name.is_empty() || name.len() > LONGEST_NAME || name.chars().any(char::is_control) {
        let shown: String = name.chars().take(40).collect();
        return Err(Error::options(format!(
            "the shard name {shown:?} ({} bytes) is invalid; it must have 1 to {LONGEST_NAME} bytes and no control characters",
            name.len(),
        )));
    }
    warn_if_odd("shard", name);
    Ok(())
}
