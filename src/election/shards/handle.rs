//! The public handle of one instance of a sharded group.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, select};

use super::builder::ShardsBuilder;
use super::coordinator::ShardsCommand;
use super::state::{ShardsStatus, SharedShards};
use crate::base::{Instant, locked};
use crate::election::leadership::Leadership;
use crate::election::model::names::warn_if_odd;
use crate::election::model::{Error, ErrorKind, Leader};
use crate::election::runtime::{PING_LIMIT, Runtime, Stopper};
use crate::election::store::IntoLeaseStore;

/// The longest shard name, in bytes.
const LONGEST_NAME: usize = 256;

/// Many elections in one process: one for each named *shard*, such as a customer or a partition.
///
/// Each shard has the guarantees and the fencing token of a single election, and the group spreads the shards
/// evenly over its instances. An instance's shards share their connections, so prefer this to an
/// [`Elector`](crate::election::Elector) for each job. Use electors if you need priorities, `every` or
/// channels, which shards lack.
///
/// All methods may be called from any thread. Dropping it stops it. [The guide](crate::guide::shards) says more.
///
/// # Examples
///
/// Twenty feeds, each polled by one instance:
///
/// ```
/// use std::{collections::BTreeSet, sync::mpsc, time::Duration};
/// use taskrunner::election::{MemoryStore, Shards};
///
/// let feeds = (1..=20).map(|number| format!("feed-{number}"));
/// let (poll, polls) = mpsc::channel();
/// // Run this on every instance. In production, pass a Redis URL as the store.
/// let shards = Shards::builder(MemoryStore::new(), "feeds", feeds)
///     .lead(move |feed, leadership| {
///         // Each shard that this instance holds gets a thread.
///         loop {
///             poll.send(feed.to_owned())?;
///             leadership.sleep(Duration::from_secs(10))?; // Fails once the shard's term has ended.
///         }
///     })
///     .start()?;
/// shards.wait_until_ready(Duration::from_secs(10))?;
///
/// // This instance is alone, so it polls them all.
/// let mut polled = BTreeSet::new();
/// while polled.len() < 20 {
///     polled.insert(polls.recv_timeout(Duration::from_secs(10))?);
/// }
/// shards.stop()?; // Ends the jobs, and hands the shards over.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Logs
///
/// Logs and errors call a shard `GROUP/SHARD`. An outage is logged once per kind of error, not once per shard.
/// `taskrunner status` does not show a shard's last failure.
///
/// # Timing of moves
///
/// An instance's *surplus* is the shards that it holds beyond its even share.
///
/// - **A shard is free.** The healthy instance to which it is assigned takes it within a quarter of the ttl,
///   usually within milliseconds. After one ttl (plus the longest ttl in strict mode), any instance that
///   knows it and has room may take it.
/// - **A shard's leader work returns.** The instance gives that shard up, and takes it again after a short pause,
///   unless another has.
/// - **A shard's job fails, hangs or calls `step_down()`**, or its renewal fails under `Demote`. That shard
///   moves, and the instance avoids it for one `wait`. Meanwhile, the instance takes others' surplus only if
///   failing shards have kept it well below its share for `wait` plus a ttl.
/// - **Work fails on most of the shards that an instance took over from healthy ones.** It takes no surplus
///   for `wait` plus 2 ttls, doubling each time up to 128 ttls. It counts as *failing* from the second time,
///   or from the fourth if the work lasts a ttl. The pause and that state end when it runs a new shard for
///   one ttl, or when no other instance has working shards.
/// - **An instance contends for half a ttl without winning any lease.** It takes no surplus until it wins
///   one, or for 2 ttls, doubling each time up to 128 ttls.
#[must_use = "dropping an instance stops it, so it would never hold a shard; keep it in a variable"]
pub struct Shards {
    pub(super) stopper: Stopper,
    pub(super) runtime: Arc<Runtime>,
    pub(super) names: Mutex<BTreeSet<Arc<str>>>,
    pub(super) state: SharedShards,
    pub(super) commands: Sender<ShardsCommand>,
    /// Disconnects when the coordinator has ended.
    pub(super) coordinator_ended: Receiver<()>,
}

// All state is behind locks, and the user's closures run on other threads, so a caught panic leaves nothing half done.
impl UnwindSafe for Shards {}
impl RefUnwindSafe for Shards {}

/// # Starting and stopping
impl Shards {
    /// Configures an instance that knows the shards with these names. `store` is as for
    /// [`Elector::builder`](crate::election::Elector::builder).
    ///
    /// A name has 1 to 256 bytes and no control characters. Duplicates are ignored.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    pub fn builder(
        store: impl IntoLeaseStore,
        group: impl Into<String>,
        names: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> ShardsBuilder {
        let names = names.into_iter().map(|name| name.as_ref().into()).collect();
        ShardsBuilder::new(store.into_store(), group.into(), names)
    }

    /// Waits until this instance has joined the group and has acquired the free shards that are assigned to it.
    /// A ready instance may hold no shard yet, because the others hand over their surplus only after one ttl.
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
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    pub fn wait_until_ready(&self, timeout: impl Into<Option<Duration>>) -> Result<(), Error> {
        self.stopper.note_kept();
        let called_at = Instant::now();
        let (done, answer) = bounded(1);
        let timeout = timeout.into().unwrap_or(Duration::MAX);
        // Our `Instant` saturates. The coordinator needs the deadline only to forget callers that have timed out.
        let deadline = called_at + timeout;
        self.send(ShardsCommand::WaitUntilReady(deadline, done))?;
        select! {
            recv(answer) -> outcome => if let Ok(outcome) = outcome {
                return outcome.inspect_err(|error| self.runtime.note_returned(error));
            },
            recv(self.coordinator_ended) -> _ => {}
            default(timeout) => {}
        }
        // No answer came: either this instance has ended, or the time is up.
        self.check_running()?;
        Err(Error::not_ready(self.runtime.group.name(), timeout, self.cause_of_timeout(called_at)))
    }

    /// Drains this instance, or makes it a candidate again. Unlike after [`stop`](Self::stop), a drained instance stays in
    /// the group.
    ///
    /// With `false`, the call blocks until all leader work and guards have ended and all leases are released or have
    /// expired, or until another call passes `true`. It waits for at most the grace period plus three call limits.
    ///
    /// With `true`, the call does not wait. Nor does it wait if the caller is leader work, or a callback that a release
    /// may wait for, since that caller would wait for itself.
    ///
    /// If the store refuses a release permanently, the error goes to `on_error` and the log, and the call does not wait
    /// for that lease to expire.
    ///
    /// # Errors
    ///
    /// - [`Timeout`](ErrorKind::Timeout) if the handover is not complete. It continues in the background. If an error
    ///   occurred meanwhile, it is the source.
    /// - [`Stopped`](ErrorKind::Stopped) or [`Crashed`](ErrorKind::Crashed) if this instance has ended.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{MemoryStore, Shards};
    ///
    /// let shards = Shards::builder(MemoryStore::new(), "feeds", ["acme", "globex"]).start()?;
    /// shards.wait_until_ready(Duration::from_secs(10))?;
    ///
    /// shards.set_candidate(false)?; // Before maintenance.
    /// assert!(shards.held().is_empty());
    /// shards.set_candidate(true)?;
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    pub fn set_candidate(&self, is_candidate: bool) -> Result<(), Error> {
        self.stopper.note_kept();
        let called_at = Instant::now();
        let (done, answer) = bounded(1);
        self.send(ShardsCommand::SetCandidate(is_candidate, done))?;
        if is_candidate {
            return Ok(());
        }
        // The releases may take two calls to the store, and the coordinator makes a third before it answers.
        let limit = self.runtime.timing.release_limit() + self.runtime.timing.call_limit;
        // This adds up to the grace period for clean-ups, and returns `Ok` early if the caller would wait for itself.
        if self.runtime.wait_for_release(&answer, limit).is_ok() {
            return Ok(());
        }

        self.check_running()?;
        let message = format!(
            "this instance has not handed over all shards of group {:?} in time; \
             leader work still runs, or the store does not answer",
            self.runtime.group.name(),
        );
        Err(Error::new(ErrorKind::Timeout, message).with_optional_source(self.cause_of_timeout(called_at)))
    }

    /// Hands over all shards, leaves the group and ends the threads.
    ///
    /// All terms end together, so this blocks for no longer than [`Elector::stop`](crate::election::Elector::stop), and
    /// may be called in the same ways.
    ///
    /// # Errors
    ///
    /// As [`Elector::stop`](crate::election::Elector::stop). If several leases were not released, it names the first.
    ///
    /// # Examples
    ///
    /// See [the example above](Self#examples).
    pub fn stop(&self) -> Result<(), Error> {
        self.stopper.stop()
    }
}

/// # Who holds a shard
///
/// Use [`held`](Self::held) or [`leadership`](Self::leadership) to work on this instance's shards without a thread for each. Use
/// [`holder`](Self::holder) to route a request to another instance.
impl Shards {
    /// The shards that this instance leads now, with their terms. Does no I/O.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{MemoryStore, Shards};
    ///
    /// let shards = Shards::builder(MemoryStore::new(), "feeds", ["acme", "globex"]).start()?;
    /// shards.wait_until_ready(Duration::from_secs(10))?;
    ///
    /// for (feed, leadership) in shards.held() {
    ///     // A handover waits for the guard.
    ///     if let Ok(_guard) = leadership.hold_release() {
    ///         println!("polling {feed} with token {}", leadership.token());
    ///     }
    /// }
    /// assert!(shards.leadership("acme").is_some());
    /// assert!(shards.leadership("initech").is_none());
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    #[must_use]
    pub fn held(&self) -> BTreeMap<String, Leadership> {
        let elections = self.runtime.elections();
        let terms = elections.iter().filter_map(|(name, it)| Some((name, it.shared.leadership()?)));
        terms.map(|(name, leadership)| (name.to_string(), leadership)).collect()
    }

    /// The present term of a shard, if this instance leads it now. Does no I/O.
    ///
    /// # Examples
    ///
    /// See [`held`](Self::held).
    #[must_use]
    pub fn leadership(&self, shard: &str) -> Option<Leadership> {
        self.runtime.elections().get(shard)?.shared.leadership()
    }

    /// Who holds a shard, with its [metadata](ShardsBuilder::metadata). Does no I/O, so call it for each request.
    ///
    /// It covers every shard of the group, also those that this instance does not know. The answer is this
    /// instance exactly while it leads the shard, and only then has a token. Another holder is a hint from
    /// this instance's last membership update: it follows a move within milliseconds and a crash within one
    /// ttl, and it stays while the store is unreachable. After a stop there is none.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{MemoryStore, Shards};
    ///
    /// let shards = Shards::builder(MemoryStore::new(), "feeds", ["acme", "globex"]).start()?;
    /// shards.wait_until_ready(Duration::from_secs(10))?;
    ///
    /// let route = match shards.holder("acme") {
    ///     Some(holder) if holder.id == shards.id() => "serve it here",
    ///     Some(_other) => "forward it",
    ///     None => "try again later",
    /// };
    /// assert_eq!(route, "serve it here");
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    #[must_use]
    pub fn holder(&self, shard: &str) -> Option<Leader> {
        match self.leadership(shard) {
            Some(leadership) => Some(Leader::new(&self.runtime.id, Some(leadership.token()))),
            None => self.state.lock().holders.get(shard).map(|holder| Leader::clone(holder)),
        }
    }
}

/// # Adding and removing shards
impl Shards {
    /// The names that this instance knows, sorted.
    ///
    /// # Examples
    ///
    /// See [`add`](Self::add).
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        locked(&self.names).iter().map(ToString::to_string).collect()
    }

    /// Adds a shard to those that this instance knows, and returns whether it is new. Does not wait.
    ///
    /// A shard runs only on instances that know it, so call this on each of them.
    ///
    /// # Errors
    ///
    /// - [`Permanent`](ErrorKind::Permanent) if the name is invalid.
    /// - [`Stopped`](ErrorKind::Stopped) or [`Crashed`](ErrorKind::Crashed) if this instance has ended.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::election::{MemoryStore, Shards};
    ///
    /// let shards = Shards::builder(MemoryStore::new(), "feeds", ["acme", "globex"]).start()?;
    /// shards.add("initech")?;
    /// shards.remove("globex")?;
    /// assert_eq!(shards.names(), ["acme", "initech"]);
    ///
    /// // After reloading the whole list. The job of "acme" is not interrupted.
    /// shards.set_names(["acme", "hooli"])?;
    /// assert_eq!(shards.names(), ["acme", "hooli"]);
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    pub fn add(&self, shard: &str) -> Result<bool, Error> {
        self.stopper.note_kept();
        check_name(shard)?;
        // The lock keeps the commands in the order of the changes. Sending never waits.
        let mut names = locked(&self.names);
        let name = Arc::<str>::from(shard);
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
    ///
    /// # Examples
    ///
    /// See [`add`](Self::add).
    pub fn remove(&self, shard: &str) -> Result<bool, Error> {
        self.stopper.note_kept();
        let mut names = locked(&self.names);
        self.send(ShardsCommand::ChangeNames { added: Vec::new(), removed: vec![shard.into()] })?;
        Ok(names.remove(shard))
    }

    /// Replaces the names that this instance knows, in one step. Shards in both lists are not interrupted. Does not wait.
    ///
    /// # Errors
    ///
    /// As [`add`](Self::add). If any name is invalid, nothing changes.
    ///
    /// # Examples
    ///
    /// See [`add`](Self::add).
    pub fn set_names(&self, names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<(), Error> {
        self.stopper.note_kept();
        let new: BTreeSet<Arc<str>> = names.into_iter().map(|name| name.as_ref().into()).collect();
        // `check_name` can log a warning. So call it outside the lock, and only for names that are not known yet, or
        // every reload would repeat the warning.
        let unchecked: Vec<_> = new.difference(&locked(&self.names)).cloned().collect();
        for name in &unchecked {
            check_name(name)?;
        }

        let mut names = locked(&self.names);
        let added = new.difference(&names).cloned().collect();
        let removed = names.difference(&new).cloned().collect();
        self.send(ShardsCommand::ChangeNames { added, removed })?;
        *names = new;
        Ok(())
    }
}

/// # Monitoring
impl Shards {
    /// The present state of this instance. Does no I/O.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{MemoryStore, Shards};
    ///
    /// let shards = Shards::builder(MemoryStore::new(), "feeds", ["acme", "globex"]).start()?;
    /// shards.wait_until_ready(Duration::from_secs(10))?;
    ///
    /// let status = shards.status();
    /// assert_eq!((status.known, status.held), (2, 2));
    /// shards.health()?; // For a liveness probe.
    /// assert!(shards.metrics().contains("leader_election_shards_held")); // For `/metrics`.
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    #[must_use]
    pub fn status(&self) -> ShardsStatus {
        let known = locked(&self.names).len();
        self.state.lock().status(&self.runtime, known)
    }

    /// Whether this process should keep running, for a liveness probe. Blocks for at most a second.
    ///
    /// # Errors
    ///
    /// As [`Elector::health`](crate::election::Elector::health), for any shard. An unreachable store is not a failure.
    ///
    /// [`Failed`](ErrorKind::Failed) while the work keeps failing here on shards that run on other instances.
    ///
    /// # Examples
    ///
    /// See [`status`](Self::status).
    pub fn health(&self) -> Result<(), Error> {
        // The child of a fork has no driver thread to ping.
        self.runtime.owner.check_process()?;
        // A missed ping means a hang only if the driver has neither crashed nor stopped, so check both after the ping.
        let responds = self.runtime.driver.ping(PING_LIMIT);
        self.runtime.check_health()?;
        if self.stopper.is_stopping() {
            return Ok(());
        }
        if !responds {
            return Err(Error::hangs(self.group()));
        }
        if self.state.lock().is_failing {
            return Err(Error::keeps_failing(self.group()));
        }
        Ok(())
    }

    /// Metrics in the Prometheus text format, summed over all shards. Does no I/O.
    ///
    /// `leader_election_failing_seconds` refers to the instance's membership updates, and these gauges
    /// replace `leader_election_master_status`:
    ///
    /// | Gauge | Meaning |
    /// |---|---|
    /// | `leader_election_shards_known` | Shards that this instance knows |
    /// | `leader_election_shards_held` | Shards that it leads |
    /// | `leader_election_shards_unheld` | Shards that are not known to be held: while Redis does not answer, all but its own. Alert if this stays above zero. |
    /// | `leader_election_shard_members` | Instances in the group, including drained ones |
    /// | `leader_election_shard_work_failing` | 1 while this instance is failing |
    ///
    /// # Examples
    ///
    /// See [`status`](Self::status).
    #[must_use]
    pub fn metrics(&self) -> String {
        self.stopper.note_kept();
        self.state.lock().metrics(&self.runtime)
    }
}

/// # Identity
impl Shards {
    /// The id of this instance, which is the value of each lease that it holds.
    ///
    /// # Examples
    ///
    /// See [`holder`](Self::holder).
    #[must_use]
    pub fn id(&self) -> &str {
        self.runtime.id.as_str()
    }

    /// The name of the group.
    #[must_use]
    pub fn group(&self) -> &str {
        self.runtime.group.name()
    }

    /// The hash tag of all keys of the group, without braces. In a cluster, data for
    /// [`Fence::by_lease`](crate::election::Fence::by_lease) needs the same tag.
    #[must_use]
    pub fn hash_tag(&self) -> &str {
        self.runtime.group.hash_tag()
    }
}

impl Shards {
    /// Sets whether to hold this shard only while no other instance will.
    #[cfg(feature = "cli")]
    pub(crate) fn set_last_resort(&self, shard: &str, is_last_resort: bool) {
        // A stopped instance holds nothing anyway.
        self.send(ShardsCommand::SetLastResort(shard.to_owned(), is_last_resort)).ok();
    }

    /// Ends this shard's term, and contends for the next without a pause. The old term may still be valid when this returns.
    #[cfg(feature = "cli")]
    pub(crate) fn restart_term(&self, shard: &str) {
        use crate::election::runtime::Command;

        let Some(election) = self.runtime.elections().get(shard).cloned() else { return };
        // Nobody waits for the release. The election itself reports if that fails.
        let (done, _) = bounded(1);
        election.commands.send_surely(Command::StepDown { pause: Duration::ZERO, failure: None, done });
    }

    /// Fails if no coordinator will act on a command: after a stop or a crash, or in the child of a fork.
    fn check_running(&self) -> Result<(), Error> {
        self.runtime.owner.check_process()?;
        if self.stopper.is_stopping() { Err(Error::stopped()) } else { self.runtime.check_crashed() }
    }

    /// The last error, if it can explain why a wait has timed out: it occurred during the wait, or belongs to an outage
    /// that still lasts.
    fn cause_of_timeout(&self, wait_began_at: Instant) -> Option<Error> {
        let status = self.status();
        let (error, occurred_at) = status.last_error?;
        let is_from_outage = status.failing_since.is_some_and(|since| occurred_at >= since);
        (occurred_at >= wait_began_at || is_from_outage).then_some(error)
    }

    fn send(&self, command: ShardsCommand) -> Result<(), Error> {
        self.check_running()?;
        self.commands.send(command).map_err(|_| Error::stopped())
    }
}

impl fmt::Debug for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shards")
            .field("group", &self.runtime.group.name())
            .field("id", &self.runtime.id)
            .finish_non_exhaustive()
    }
}

/// Rejects an invalid shard name, and logs a warning for one that seems to have stray characters.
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
