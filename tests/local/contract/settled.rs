//! Pairs of programs that make the same calls and need different things. Each file has both programs of one case.
//! `tests/server/settled` has the cases that need a server.

mod advanced_clock;
mod dead_reader;
mod late_reader;
mod panicking_clean_up;
mod sleeping_thread;
mod stuck_callback;
mod stuck_notification;
mod unwatched_job;
mod warm_up;

use super::*;
