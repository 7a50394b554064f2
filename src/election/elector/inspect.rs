//! Looks at an election, or asks its leader to resign, without taking part.

use crate::base::Instant;
use crate::election::model::{
    Error, INSPECT_LIMIT, Inspection, Leader, LeaseOperation, LeaseScript, Operation, inspection, look,
};
use crate::election::store::{IntoLeaseStore, group_in, lend_session};
use crate::redis::Deadline;

/// Asks a store who leads a group, without taking part in the election. Blocks for at most 2 s.
///
/// # Errors
///
/// Why the store did not answer, or [`Permanent`](crate::election::ErrorKind::Permanent) for an empty group.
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
    let group = group_in(store, group)?;
    let mut session = lend_session(store)?;
    let deadline = Deadline::new(Instant::now() + INSPECT_LIMIT, &session.waker());
    inspection(&group, session.execute_one(look(&group), &deadline))
}

/// Asks the leader of a group to step down, wherever it runs. Blocks for at most 2 s.
///
/// The leader learns this with its next renewal, at most about half a ttl later. Then it steps down as by
/// [`Elector::step_down`](crate::election::Elector::step_down), and does not contend for one `wait`. Returns the leader that was
/// asked, or `None` if nobody leads.
///
/// # Errors
///
/// Why the store did not answer, or [`Permanent`](crate::election::ErrorKind::Permanent) if the leader is an instance of the Go version or another program, which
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
    // An empty id names no successor.
    resign_to(store, group, "")
}

/// Asks the leader to step down as [`resign`] does, and names the standby with this [id](crate::election::Standby::id)
/// as its successor, regardless of priority.
///
/// The choice is only a preference. If that standby does not answer in time, another instance leads, so check with
/// [`inspect`].
///
/// # Errors
///
/// As [`resign`].
pub fn resign_to(
    store: &(impl IntoLeaseStore + ?Sized),
    group: &str,
    id: &str,
) -> Result<Option<Leader>, Error> {
    ask_to_resign(store, group, id, None)
}

/// Like [`resign`], but asks nobody and returns `None` unless the term with this token still leads.
#[cfg(feature = "cli")]
pub(crate) fn resign_term(
    store: &(impl IntoLeaseStore + ?Sized),
    group: &str,
    token: u64,
) -> Result<Option<Leader>, Error> {
    Ok(ask_to_resign(store, group, "", Some(token))?.filter(|leader| leader.token == Some(token)))
}

fn ask_to_resign(
    store: &(impl IntoLeaseStore + ?Sized),
    group: &str,
    id: &str,
    only_term: Option<u64>,
) -> Result<Option<Leader>, Error> {
    let store = &*store.as_store()?;
    let group = group_in(store, group)?;
    let mut session = lend_session(store)?;
    let deadline = Deadline::new(Instant::now() + INSPECT_LIMIT, &session.waker());

    let successor = if id.is_empty() { None } else { Some(id.into()) };
    let request = LeaseOperation::new(&group, LeaseScript::Resign { successor, only_term });
    let answer = session.execute_one(request, &deadline);
    let answer = answer.map_err(|error| Error::store(Operation::Resign, group.name(), error))?;

    // The answer names the lease's holder, as for `inspect`. Errors are converted above, because `inspection` would
    // report them as a failed look-up.
    match inspection(&group, Ok(answer))?.leader {
        Some(Leader { token: None, .. }) if group.has_custom_key() => {
            let message = format!(
                "another program holds the lease of group {:?}, and cannot be asked to step down; stop it instead",
                group.name(),
            );
            Err(Error::misconfigured(Operation::Resign, message))
        }
        // The Go version holds its lease without a token.
        Some(Leader { id: holder, token: None, .. }) => {
            let message = format!(
                "{holder}, which leads group {:?}, is an instance of the Go version and cannot be asked to step down; \
                 stop it instead",
                group.name(),
            );
            Err(Error::misconfigured(Operation::Resign, message))
        }
        leader => Ok(leader),
    }
}
