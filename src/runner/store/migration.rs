//! Migration from the *legacy queue* `default:queue`, the default of format 1, to the group's own queue.
//!
//! [`survey`] finds out what is there and whose it is, and [`transfer`] moves it in batches. The leader does both by
//! itself when ownership is clear, and a client does so on request. No other code touches the legacy queue's keys.
//!
//! Each task is migrated once, even after a crash, unless it was cancelled. It joins the end of the queue and keeps its id,
//! attempts, retry time and unique lock. A dead letter keeps its age. Pending tasks follow after the reclaim delay, which is
//! 30 s for `queue migrate`.

pub(super) mod keys;
mod run;
pub(super) mod survey;
pub(super) mod transfer;

use self::keys::Migration;
use super::Session;

/// The migration of the legacy queue to a group's own queue.
pub(crate) struct MigrationStore<'a> {
    pub(super) session: Session<'a>,
    pub(super) migration: Migration<'a>,
}
