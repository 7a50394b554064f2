//! Inspecting and migrating the legacy queue on request.

use super::handle::Client;
use crate::runner::error::Error;
use crate::runner::store::{LegacyQueue, Migrated, is_denied};

/// # Migrating from format 1
///
/// Only a group that has used the stream `default:queue` needs these.
impl Client {
    /// Reports what this group has left in `default:queue`, the default stream of format 1.
    ///
    /// Returns `None` if nothing is left, only other groups read that stream, the ACL hides it, or this client uses a
    /// stream other than `GROUP:queue`.
    ///
    /// # Errors
    ///
    /// The same as [`stats`](Self::stats).
    pub fn legacy_queue(&self) -> Result<Option<LegacyQueue>, Error> {
        let left = self.with_session(|session| {
            let Some(mut migration) = session.migration() else { return Ok(None) };
            if migration.may_access()? { Ok(migration.survey()?.left) } else { Ok(None) }
        });
        left.or_else(|error| if is_denied(&error) { Ok(None) } else { Err(error) })
    }

    /// Migrates this group's unfinished tasks and dead letters from `default:queue` to its own queue.
    ///
    /// The leader does this automatically if the stream has this consumer group and no other. Call it if the stream
    /// has no group, or several: other groups keep everything that may be theirs. It is safe to interrupt and repeat.
    ///
    /// # Errors
    ///
    /// [`Transient`](crate::runner::ErrorKind::Transient) while an instance of the group may still use the stream.
    /// [`Permanent`](crate::runner::ErrorKind::Permanent) if only other groups read it, or this client uses a named
    /// queue. Otherwise the same as [`stats`](Self::stats). The message says how much was migrated before the error.
    pub fn migrate(&self) -> Result<Migrated, Error> {
        if !self.queue().is_own(&self.store()?.keys.group) {
            return Err(Error::options(
                "only the default queue needs a migration; a named queue keeps its stream",
            ));
        }
        let mut done = Migrated::default();
        let migrated = self.order(|session| match session.migration() {
            Some(mut migration) => migration.migrate_all(&mut done),
            None => Ok(()),
        });
        match migrated {
            Ok(()) => Ok(done),
            Err(error) if done == Migrated::default() => Err(error),
            Err(error) => Err(error.and(&format!(" ({done} were migrated)"))),
        }
    }
}
