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

mod background;
mod capture;
mod command_watch;
mod descendants;
mod detached;
mod detached_status;
mod executor;
mod exit;
mod exit_trap;
mod invocation;
pub(super) mod keeper;
pub(super) mod launch;
mod link;
mod notifier;
mod protocol;
mod reaper;
mod recorder;
pub(super) mod secret_arguments;
mod signals;
mod supervisor;
mod term;
mod terminal;
mod timer;

pub(super) use background::{Background, daemon_linger};
pub(super) use capture::flush_output;
pub(super) use executor::Executor;
pub(super) use exit::{EarlyExit, USAGE, exit_after};
pub(super) use invocation::{Invocation, command_digest, is_program, short_digest};
pub(super) use reaper::Reaper;
pub(super) use recorder::{RunRecorder, ended_run};
pub(super) use signals::{CHECK_INTERVAL, STOP_SIGNALS, Signals, unblock_signals};
pub(super) use supervisor::KEEPER_ALLOWANCE;
pub(super) use term::{Holder, Term, report_unless_logged};
