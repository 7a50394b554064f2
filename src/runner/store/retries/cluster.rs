//! The locks of failing tasks on a cluster.

use std::time::Duration;

use crate::base::millis;
use crate::redis::Outcome;
use crate::runner::error::Error;
use crate::runner::model::UniqueLock;
use crate::runner::store::keys::unique_lock;
use crate::runner::store::{BoundedConnection, Script, script};

const EXTEND_LOCK: Script = script!("locks/extend");

/// Extends the locks of unique tasks that wait for their next attempt, on a cluster. A lock that is not extended expires,
/// and another task can take it: that does less harm than a node that delays all others.
pub(super) fn extend_locks<'a>(
    connection: &mut BoundedConnection,
    locks: impl Iterator<Item = &'a (UniqueLock, Duration)>,
    report: impl Fn(Error),
) {
    for (lock, lasts) in locks {
        let key = unique_lock(&lock.name);
        let extend = EXTEND_LOCK.eval_with(&[&key], &[&lock.value, &millis(*lasts).to_string()]);
        if let Err(error) = connection.send(&key, &extend) {
            let is_unanswered = error.outcome() != Outcome::Refused;
            let action = format!("extend the lock {:?} of a task that waits for its next attempt", lock.name);
            report(Error::call(action, error));
            if is_unanswered {
                return;
            }
        }
    }
}
