//! The state of an elector, and who leads a group as its store says.

use std::time::Duration;

use super::error::{Error, ErrorKind, Operation};
use super::key::Group;
pub(crate) use super::model::look;
use super::store::{Action, Answer, CallError, IntoLeaseStore, LeaseOperation, lend_session};
use crate::clock::Instant;
use crate::redis::Deadline;

/// How long [`inspect`] may take.
pub(super) const INSPECT_LIMIT: Duration = Duration::from_secs(2);

/// The state of an elector at one moment.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Status {
    /// What this instance is doing.
    pub role: Role,
    /// The token of the present term, while this instance leads.
    pub token: Option<u64>,
    /// How long this instance leads if no renewal succeeds. Zero if it does not lead.
    pub remaining: Duration,
    /// The last known leader. It is this instance only while this instance leads.
    pub leader: Option<Leader>,
    /// The last error, and when it occurred.
    pub last_error: Option<(Error, Instant)>,
    /// When the last successful acquire or renew was sent.
    pub renewed_at: Option<Instant>,
    /// Since when the store has answered no request, or refused all. `None` if it has answered the last one.
    pub failing_since: Option<Instant>,
    /// While leader work, a guard or a callback outlives its grace period: the token of its term, and when that term ended.
    pub overrun: Option<(u64, Instant)>,
    /// What has happened since the elector started.
    pub counters: Counters,
}

/// What an instance is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Role {
    /// It tries to win the lease, or waits until it may.
    #[default]
    Follower,
    /// It leads.
    Leader,
    /// Its term has ended. It waits for its leader work, guards and callbacks, and releases the lease.
    Releasing,
    /// The elector has ended.
    Stopped,
}

/// What has happened since an elector started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// Terms that began.
    pub promotions: u64,
    /// Terms that ended.
    pub demotions: u64,
    /// Attempts to win the lease.
    pub attempts: u64,
    /// Successful renewals.
    pub renewals: u64,
    /// Reported errors.
    pub errors: u64,
    /// Release notifications from other instances.
    pub notifications: u64,
    #[doc(hidden)]
    #[deprecated = "use `notifications`"]
    pub wakes: u64,
}

impl Counters {
    #[expect(deprecated)]
    pub(super) fn count_notification(&mut self) {
        self.notifications += 1;
        self.wakes = self.notifications;
    }
}

/// Who holds a lease, as the store says.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The instance id, with its name if it was given one.
    pub id: String,
    /// The term's token. Instances of the Go version have none, and [`Shards::holder`](super::Shards::holder) knows only
    /// its own.
    pub token: Option<u64>,
    /// What the leader published with [`Builder::metadata`](super::Builder::metadata).
    pub metadata: Option<String>,
}

impl Leader {
    /// The name that the instance was given: the part of its id before the last slash.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.id.rsplit_once('/').map(|(name, _)| name)
    }
}

/// The lease of a group, as the store says.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspection {
    /// The lease key.
    pub key: String,
    /// Who holds the lease.
    pub leader: Option<Leader>,
    /// How long the lease lasts if it is not renewed. `None` if there is no lease, or if it has no expiry, which no
    /// instance of ours writes. Without a leader, this is how long the lease is parked; see
    /// [`Strict`](super::Strict).
    pub remaining: Option<Duration>,
}

/// Asks a store who leads a group, without taking part in the election. Blocks for at most 2 s.
///
/// # Errors
///
/// Why the store did not answer, or [`Permanent`](ErrorKind::Permanent) for an empty group.
///
/// # Examples
///
/// ```
/// use taskrunner::election::{MemoryStore, inspect};
///
/// let found = inspect(&MemoryStore::new(), "demo")?;
/// assert_eq!(found.leader, None);
/// # Ok::<(), taskrunner::election::Error>(())
/// ```
pub fn inspect(store: &(impl IntoLeaseStore + ?Sized), group: &str) -> Result<Inspection, Error> {
    let store = &*store.as_store()?;
    let group = Group::new(group)?;
    let mut session = lend_session(store).map_err(Error::session)?;
    let deadline = Deadline::new(Instant::now() + INSPECT_LIMIT, &session.waker());
    inspection(&group, session.execute_one(look(&group), &deadline))
}

/// Asks the leader of a group to step down, wherever it runs. Blocks for at most 2 s.
///
/// The leader learns this with its next renewal, at most about half a ttl later. Then it steps down as by
/// [`Elector::step_down`](super::Elector::step_down), and does not contend for one `wait`. Returns the leader that was
/// asked, or `None` if nobody leads.
///
/// # Errors
///
/// Why the store did not answer, or [`Permanent`](ErrorKind::Permanent) if the leader is an instance of the Go version, which
/// cannot be asked.
///
/// # Examples
///
/// ```
/// use taskrunner::election::{Elector, MemoryStore, resign};
///
/// let store = MemoryStore::new();
/// let elector = Elector::builder(store.clone(), "demo").start()?;
/// elector.wait_for_leadership(None)?;
/// let asked = resign(&store, "demo")?.expect("somebody leads");
/// assert_eq!(asked.id, elector.id());
/// # Ok::<(), taskrunner::election::Error>(())
/// ```
pub fn resign(store: &(impl IntoLeaseStore + ?Sized), group: &str) -> Result<Option<Leader>, Error> {
    resign_to(store, group, "")
}

/// As [`resign`], and the standby with this [id](super::Standby::id) comes before all others, whatever its priority.
///
/// That is only advice. If no such standby answers in time, another instance leads, so check with [`inspect`].
///
/// # Errors
///
/// As [`resign`].
pub fn resign_to(
    store: &(impl IntoLeaseStore + ?Sized),
    group: &str,
    id: &str,
) -> Result<Option<Leader>, Error> {
    let store = &*store.as_store()?;
    let group = Group::new(group)?;
    let mut session = lend_session(store).map_err(Error::session)?;
    let deadline = Deadline::new(Instant::now() + INSPECT_LIMIT, &session.waker());
    let question = LeaseOperation { action: Action::Resign, id: id.into(), ..look(&group) };
    let answer = session.execute_one(question, &deadline);
    let answer = answer.map_err(|error| Error::store(Operation::Resign, group.name(), error))?;
    match inspection(&group, Ok(answer))?.leader {
        Some(Leader { id, token: None, .. }) => {
            let message = format!(
                "{id}, which leads group {:?}, is an instance of the Go version and cannot be asked to step down; \
                 stop it instead",
                group.name(),
            );
            Err(Error::misconfigured(Operation::Resign, message))
        }
        leader => Ok(leader),
    }
}

/// Reads the answer to [`look`].
pub(crate) fn inspection(group: &Group, result: Result<Answer, CallError>) -> Result<Inspection, Error> {
    let key = group.lease().to_owned();
    match result {
        Ok(Answer::Held(holding)) => {
            let leader = holding.leader();
            let leader = Some(leader).filter(|_| !holding.is_parked());
            Ok(Inspection { key, leader, remaining: holding.remaining })
        }
        Ok(Answer::Vacant) => Ok(Inspection { key, leader: None, remaining: None }),
        Ok(_) => Err(Error::new(ErrorKind::Transient, "the store's answer does not fit a look-up")),
        Err(error) => Err(Error::store(Operation::Look, group.name(), error)),
    }
}
