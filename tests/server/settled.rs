//! Pairs of programs that make the same calls and need different things. Each file has both programs of one case.
//! `tests/local/contract/settled` has the cases that need no server.

mod background;
mod background_stops;
mod daemon;
mod exit_trap;
mod lone_failure;
mod long_run;
mod older_crontab;
mod outage;
mod progress;
mod purge;
mod step_downs;
mod unserved_queue;
