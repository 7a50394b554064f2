//! The embedded store: leases in this process's memory.
//!
//! It has two kinds of time. Leases expire by its *clock*, which a test can control. Records and timed jobs use the
//! *date*.
//!
//! A *successor* is the follower that a release wakes first, because it should lead next.

mod keys;
mod record;
mod standbys;
mod terms;
#[cfg(test)]
mod volunteers;

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use super::membership::{MembershipRecord, MembershipReply, MembershipRequest, MembershipSession};
use super::strict;
use super::{Backend, LeaseStore, Listener, ListenerEvent, Session, sealed};
use crate::base::{Instant, locked, since_epoch, unix_us};
use crate::election::model::{
    Answer, DataSetId, Group, InstanceId, LONGEST_TOKEN, LeaseOperation, LeaseScript, ScriptReply,
};
use crate::redis::{CallError, Deadline, ErrorClass, Outcome, ServerClaim, Waker};
pub(crate) use keys::{GroupKeys, ServerState};
#[cfg(test)]
pub(crate) use keys::{Lease, StoredTerm};

/// A manual clock moves the date by at most a thousand years, so that a record can still hold it.
const LONGEST_DATE_SHIFT: Duration = Duration::from_secs(1000 * 365 * 24 * 60 * 60);

/// Leases kept in memory, shared by all clones of one store.
///
/// It elects a leader among the electors of one process: for tests, examples and programs that run alone. It follows
/// the same rules as Redis, also for tokens.
///
/// # Examples
///
/// ```
/// use taskrunner::election::{Elector, MemoryStore};
///
/// let elector = Elector::builder(MemoryStore::new(), "nightly-report").start()?;
/// let leadership = elector.wait_for_leadership(None)?;
/// assert!(leadership.is_valid());
/// elector.stop()?;
/// # Ok::<(), taskrunner::election::Error>(())
/// ```
#[derive(Clone, Default)]
pub struct MemoryStore {
    state: Arc<Mutex<MemoryState>>,
    connection: Arc<MemoryConnection>,
}

impl MemoryStore {
    /// An empty store whose leases expire by the real clock.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty store whose clock stands still until [`advance`](Self::advance) moves it, for tests.
    ///
    /// Leases expire by this clock, while electors use the real one. So a leader whose lease you expire still leads until
    /// its next renewal, beside its successor. The guide shows how to [test a crash](crate::guide::testing#a-crash).
    ///
    /// In a group that uses [`every`](crate::election::Builder::every), the date is the real one plus all that you have
    /// advanced. So a test can [skip to tomorrow](crate::guide::testing#a-job-on-a-timer). Other groups keep the real date.
    #[must_use]
    pub fn with_manual_clock() -> Self {
        let state = MemoryState { manual_clock: Some(Duration::ZERO), ..MemoryState::default() };
        Self { state: Arc::new(Mutex::new(state)), connection: Arc::default() }
    }

    /// Moves the clock of a store made by [`with_manual_clock`](Self::with_manual_clock). Other stores ignore it.
    pub fn advance(&self, by: Duration) {
        if let Some(now) = &mut self.lock().manual_clock {
            *now = now.saturating_add(by);
        }
    }

    /// The same leases over a separate connection, and a switch that cuts it. This is for tests of an instance that is
    /// cut off or has crashed; other instances cannot tell the difference.
    ///
    /// While the connection is cut, every operation fails with an error of kind
    /// [`Transient`](crate::election::ErrorKind::Transient) and has no effect, and no release notification arrives.
    /// Clones of the returned store share its connection. The switch does not affect this store.
    ///
    /// # Examples
    ///
    /// A leader that is cut off stops leading before another instance leads:
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let store = MemoryStore::new();
    /// let (cuttable, switch) = store.with_switch();
    /// let ttl = Duration::from_millis(300);
    /// let one = Elector::builder(cuttable, "demo").ttl(ttl).start()?;
    /// let first = one.wait_for_leadership(Duration::from_secs(10))?;
    /// let two = Elector::builder(store, "demo").ttl(ttl).start()?;
    ///
    /// switch.cut();
    /// let second = two.wait_for_leadership(Duration::from_secs(10))?;
    /// assert!(!first.is_valid());
    /// assert!(second.token() > first.token());
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    #[must_use]
    pub fn with_switch(&self) -> (Self, Switch) {
        let store = Self { state: Arc::clone(&self.state), connection: Arc::default() };
        let switch = Switch { store: store.clone() };
        (store, switch)
    }

    pub(crate) fn has_manual_clock(&self) -> bool {
        self.lock().manual_clock.is_some()
    }

    /// From now on, advancing a manual clock also moves this group's date, so that a test can skip to a timed job's
    /// next run.
    pub(crate) fn shift_date_of(&self, lease: &str) {
        self.lock().shifted_leases.insert(lease.to_owned());
    }

    /// The date and time of a group's record, which a manual clock may have moved ahead.
    pub(crate) fn date(&self, lease: &str) -> SystemTime {
        self.lock().date(lease)
    }

    /// The address of the shared state, as text. It tells whether two electors of this process use the same leases.
    pub(crate) fn location(&self) -> String {
        format!("{:p}", self.state)
    }

    /// Runs one operation on the state, unless the connection is cut.
    pub(crate) fn with_state<T>(&self, access: impl FnOnce(&mut MemoryState) -> T) -> Result<T, CallError> {
        let mut state = self.lock();
        self.connection.check()?;
        Ok(access(&mut state))
    }

    fn lock(&self) -> MutexGuard<'_, MemoryState> {
        // Nothing panics under this lock, so a poisoned one holds consistent data.
        locked(&self.state)
    }
}

impl fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Read first, so that a slow writer does not keep the lock.
        let groups = self.lock().groups.len();
        f.debug_struct("MemoryStore").field("groups", &groups).finish()
    }
}

impl LeaseStore for MemoryStore {}

impl sealed::Open for MemoryStore {
    fn open(&self) -> io::Result<Box<dyn Session>> {
        Ok(Box::new(MemorySession { store: self.clone() }))
    }

    fn backend(&self) -> Backend<'_> {
        Backend::Memory(self)
    }

    fn open_with_listener(&self) -> io::Result<(Box<dyn Session>, Box<dyn Listener>)> {
        Ok((self.open()?, Box::new(MemoryListener::new(self)?)))
    }

    fn open_membership(&self) -> io::Result<Box<dyn MembershipSession>> {
        Ok(Box::new(MemoryMembership(self.clone())))
    }
}

/// Cuts and restores the connection of a store that was made by [`MemoryStore::with_switch`].
#[derive(Clone)]
pub struct Switch {
    store: MemoryStore,
}

impl Switch {
    /// Cuts the connection, if it is not cut. After this returns, no operation over it reaches the leases.
    pub fn cut(&self) {
        let state = self.store.lock();
        let connection = &self.store.connection;
        if !connection.is_cut.swap(true, Ordering::Relaxed) {
            connection.cuts.fetch_add(1, Ordering::Relaxed);
            state.wake_listeners(connection);
        }
    }

    /// Restores the connection, if it is cut.
    pub fn mend(&self) {
        let state = self.store.lock();
        let connection = &self.store.connection;
        if connection.is_cut.swap(false, Ordering::Relaxed) {
            state.wake_listeners(connection);
        }
    }
}

impl fmt::Debug for Switch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Switch").field("cut", &self.store.connection.is_cut()).finish()
    }
}

/// The connection that the clones of one store share. It changes only under the lock of the [`MemoryState`], so no
/// operation runs meanwhile.
#[derive(Default)]
struct MemoryConnection {
    is_cut: AtomicBool,
    /// How often it was cut. A listener compares this number to notice even the shortest cut.
    cuts: AtomicU64,
}

impl MemoryConnection {
    fn is_cut(&self) -> bool {
        self.is_cut.load(Ordering::Relaxed)
    }

    fn check(&self) -> Result<(), CallError> {
        if self.is_cut() { Err(Self::error()) } else { Ok(()) }
    }

    /// How often the connection has been cut so far.
    fn cuts(&self) -> u64 {
        self.cuts.load(Ordering::Relaxed)
    }

    fn error() -> CallError {
        CallError::new(Outcome::NotSent, ErrorClass::Transient, "the connection is cut")
    }
}

/// The leases of all groups, and who listens for their releases.
#[derive(Default)]
pub(crate) struct MemoryState {
    /// By lease key.
    pub(crate) groups: HashMap<String, GroupKeys>,
    pub(crate) records: record::MemoryRecords,
    /// By group name.
    pub(crate) memberships: HashMap<String, MembershipRecord>,
    listeners: Vec<ReleaseQueue>,
    /// The time of a store with a manual clock.
    manual_clock: Option<Duration>,
    /// The groups whose date follows that clock. Tests of the others advance it only to expire a lease.
    shifted_leases: HashSet<String>,
}

impl MemoryState {
    /// The time by which leases expire.
    pub(crate) fn now(&self) -> Duration {
        self.manual_clock.unwrap_or_else(|| Duration::from_nanos(Instant::now().as_nanos()))
    }

    /// The date and time of a group's record. Tokens and succession keep to the real clock, as the electors do.
    pub(crate) fn date(&self, lease: &str) -> SystemTime {
        SystemTime::now() + self.date_shift(lease)
    }

    /// How far a manual clock has moved a group's date ahead. Zero unless [`MemoryStore::shift_date_of`] was called for
    /// it.
    pub(crate) fn date_shift(&self, lease: &str) -> Duration {
        match self.manual_clock {
            Some(advanced) if self.shifted_leases.contains(lease) => advanced.min(LONGEST_DATE_SHIFT),
            _ => Duration::ZERO,
        }
    }

    /// Wakes the listeners that use this connection, so that they notice that it was cut or restored.
    fn wake_listeners(&self, connection: &Arc<MemoryConnection>) {
        for listener in &self.listeners {
            if Arc::ptr_eq(&listener.connection, connection) {
                listener.waker.wake();
            }
        }
    }

    /// Applies an operation to its group's keys and record, and announces a release.
    fn execute(&mut self, operation: &LeaseOperation) -> Result<ScriptReply, CallError> {
        let lease = operation.group.lease();
        let real_date = SystemTime::now();
        let reply = self.execute_on_keys(operation, real_date)?;
        // A manual clock can move the dates in the group's history, while tokens always come from the real date.
        let shifted_date = real_date + self.date_shift(lease);
        self.records.note(operation, &reply.answer, unix_us(shifted_date));

        match (&operation.script, &reply.answer) {
            (&LeaseScript::Release { token, .. }, Answer::Released | Answer::HandedOver)
                if operation.notifies() =>
            {
                // `HandedOver` means that only the successor has been notified. This store gives it no head start and
                // notifies all followers at once, so the answer becomes `Released`.
                publish(&self.listeners, lease, token, None);
                Ok(Answer::Released.into())
            }
            _ => Ok(reply),
        }
    }

    /// Imitates a Redis server: drops the lease if it has expired, and then does what the operation's script does.
    /// `real_date` stands for the reply of `TIME`, from which tokens are derived.
    fn execute_on_keys(
        &mut self,
        operation: &LeaseOperation,
        real_date: SystemTime,
    ) -> Result<ScriptReply, CallError> {
        let now = self.now();
        let lease = operation.group.lease();
        let keys = self.groups.entry(lease.to_owned()).or_default();
        keys.expire(|end| end <= now);
        if self.manual_clock.is_some() {
            // A wait for the last holder's job would never end by this clock.
            keys.waited = keys.term.as_ref().and_then(|term| term.until);
        }
        // The choice of a successor depends on whether the group has recorded runs of a job. On Redis, the term key
        // shows that. This store keeps runs apart from the keys, so the flag must be copied.
        keys.standbys.terms.has_runs = self.records.has_runs(lease);

        let wake = |successor: &InstanceId, token| {
            publish(&self.listeners, lease, token, Some(successor));
            // Report the successor as listening. If it is not, no harm is done: all followers are notified next.
            true
        };
        let server = ServerState {
            now,
            time_us: u64::try_from(since_epoch(real_date).as_micros()).unwrap_or(LONGEST_TOKEN),
            // This store never loses a record, so a missing one is a new group.
            claim: &ServerClaim::never_changed(),
            data_set: &DataSetId::default(),
            replicas: 0,
            // The balancer chooses a shard's next holder, so a shard has no successor to wake.
            wake: if operation.group.is_shard() { None } else { Some(&wake) },
        };
        keys.execute(operation, server)
    }
}

struct MemorySession {
    store: MemoryStore,
}

impl Session for MemorySession {
    fn execute(&mut self, batch: &[LeaseOperation], deadline: &Deadline) -> Vec<Result<Answer, CallError>> {
        let mut state = self.store.lock();
        let mut results = Vec::with_capacity(batch.len());
        for operation in batch {
            let result = if deadline.remaining().is_none() {
                Err(CallError::not_sent("there was no time left to begin"))
            } else if self.store.connection.is_cut() {
                Err(MemoryConnection::error())
            } else if operation.strict.is_some() {
                // Strict mode may run a follow-up, such as confirming a data set. It also requires a quorum of
                // replicas. This store has none, so it reports a number that meets every quorum.
                let acknowledged = u32::MAX;
                strict::execute(operation, acknowledged, |operation| state.execute(operation))
            } else {
                state.execute(operation).map(|reply| reply.answer)
            };
            results.push(result);
        }
        results
    }

    fn waker(&self) -> Waker {
        // This session never waits.
        Waker::default()
    }
}

/// A session for the membership records of the store that it wraps. It does no I/O, so it ignores deadlines.
struct MemoryMembership(MemoryStore);

impl MembershipSession for MemoryMembership {
    fn exchange(
        &mut self,
        group: &Group,
        request: &MembershipRequest,
        _until: Instant,
    ) -> Result<MembershipReply, CallError> {
        let mut state = self.0.lock();
        self.0.connection.check()?;
        let now = state.now();
        let record = state.memberships.entry(group.name().to_owned()).or_default();
        let (reply, has_changed) = record.exchange(request, now);
        if has_changed {
            // Listeners only hear of releases, so a change is announced as a release in a pseudo-group.
            let pseudo_group = group.membership_changes();
            let unused_token = 0;
            let successor = None;
            publish(&state.listeners, pseudo_group.lease(), unused_token, successor);
        }
        Ok(reply)
    }
}

struct MemoryListener {
    store: MemoryStore,
    queue: ReleaseQueue,
    /// How often the connection had been cut when the listener began to listen. `None` while it does not listen.
    cuts_at_start: Option<u64>,
}

impl MemoryListener {
    /// Registers a listener for the store's notifications. Fails if the system has no file descriptor left for its
    /// waker.
    fn new(store: &MemoryStore) -> io::Result<Self> {
        let connection = Arc::clone(&store.connection);
        let queue = ReleaseQueue { releases: Arc::default(), waker: Waker::new()?, connection };
        store.lock().listeners.push(queue.clone());
        Ok(Self { store: store.clone(), queue, cuts_at_start: None })
    }

    /// Imitates a subscription on Redis: fails once after each cut, and returns [`ListenerEvent::Listening`] when it
    /// starts or resumes. In both cases it empties the queue, since a new subscription gets no earlier notifications.
    ///
    /// `None` if nothing has changed.
    fn update_subscription(&mut self) -> Result<Option<ListenerEvent>, CallError> {
        // The connection cannot change while this lock is held.
        let _state = self.store.lock();
        let connection = &self.store.connection;
        match self.cuts_at_start {
            Some(cuts) if cuts != connection.cuts() => {
                locked(&self.queue.releases).clear();
                self.cuts_at_start = None;
                Err(MemoryConnection::error())
            }
            None if !connection.is_cut() => {
                locked(&self.queue.releases).clear();
                self.cuts_at_start = Some(connection.cuts());
                Ok(Some(ListenerEvent::Listening))
            }
            // Still listening, or still cut.
            _ => Ok(None),
        }
    }
}

impl Listener for MemoryListener {
    /// Waits until the subscription changes, a release concerns this group or instance, or the deadline passes.
    fn next(&mut self, group: &Group, deadline: &Deadline) -> Result<ListenerEvent, CallError> {
        loop {
            if let Some(event) = self.update_subscription()? {
                return Ok(event);
            }
            let Some(left) = deadline.remaining() else { return Ok(ListenerEvent::Nothing) };
            let release = locked(&self.queue.releases).pop_front();
            match release {
                Some(ReleaseMessage { lease, token, successor: None }) if group.lease() == lease => {
                    return Ok(ListenerEvent::Released(token));
                }
                // The group's candidate is the listening elector. Its id is unique, so the lease needs no check.
                Some(ReleaseMessage { token, successor: Some(id), .. }) if group.candidate() == Some(&id) => {
                    return Ok(ListenerEvent::Named(token));
                }
                // It is for another group or instance.
                Some(_) => {}
                None => self.queue.waker.wait(left),
            }
        }
    }

    fn reset(&mut self) {
        // The next call of `next` starts to listen again, as on a new connection.
        self.cuts_at_start = None;
    }

    fn waker(&self) -> Waker {
        self.queue.waker.clone()
    }
}

impl Drop for MemoryListener {
    fn drop(&mut self) {
        self.store.lock().listeners.retain(|it| !Arc::ptr_eq(&it.releases, &self.queue.releases));
    }
}

struct ReleaseMessage {
    lease: String,
    token: u64,
    /// Set if the message is only for that instance.
    successor: Option<InstanceId>,
}

/// Queues a release notification for every listener, each of which picks out its own. With a `successor` it is meant
/// for that instance alone, and otherwise for the whole group.
fn publish(listeners: &[ReleaseQueue], lease: &str, token: u64, successor: Option<&InstanceId>) {
    for listener in listeners {
        listener.push(ReleaseMessage { lease: lease.to_owned(), token, successor: successor.cloned() });
    }
}

/// The release notifications that one listener has not received yet. Clones share them.
#[derive(Clone)]
struct ReleaseQueue {
    releases: Arc<Mutex<VecDeque<ReleaseMessage>>>,
    waker: Waker,
    connection: Arc<MemoryConnection>,
}

impl ReleaseQueue {
    /// A listener that falls further behind misses the oldest releases.
    const MOST_RELEASES: usize = 64;

    /// Queues a notification and wakes the listener. As in Redis, a listener that is cut off never gets it.
    /// A listener that falls too far behind misses the oldest notifications.
    fn push(&self, message: ReleaseMessage) {
        if self.connection.is_cut() {
            return;
        }
        let mut releases = locked(&self.releases);
        if releases.len() == Self::MOST_RELEASES {
            releases.pop_front();
        }
        releases.push_back(message);
        self.waker.wake();
    }
}
