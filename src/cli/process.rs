//! Starts, watches and stops the user's command, for `run` and for `cron`. Begin at the [executor].
//!
//! A process that is killed or suspended cannot stop anything, so two processes watch the command:
//!
//! - This one, the [supervisor], takes part in the election. It starts the keeper, and sends it the lease's deadline
//!   after each renewal.
//! - The [keeper] is the command's parent. It stops the command before the deadline, or as soon as the supervisor is gone.
//!
//! If the keeper is killed or late, the supervisor kills everything below itself. The lease is released when no process
//! is left.

pub(super) mod background;
pub(super) mod capture;
mod descendants;
pub(super) mod detached;
pub(super) mod executor;
pub(super) mod exit;
pub(super) mod invocation;
pub(super) mod keeper;
pub(super) mod launch;
mod link;
mod notifier;
mod protocol;
pub(super) mod reaper;
pub(super) mod signals;
pub(super) mod supervisor;
pub(super) mod term;
pub(super) mod terminal;
mod timer;
