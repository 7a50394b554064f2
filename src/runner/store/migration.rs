//! Migration from the *legacy queue* `default:queue`, the default of format 1, to the group's own queue.
//!
//! [`survey`] finds out what is there and whose it is, and [`transfer`] moves it in batches. The leader does both by
//! itself when ownership is clear, and a client does so on request. No other code touches the legacy queue's keys.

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
