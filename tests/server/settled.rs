//! Pairs of programs that make the same calls and need different things. Each file has both programs of one case.
//! `tests/local/contract/settled` has the cases that need no server.

#[cfg(target_os = "linux")]
mod background;
#[cfg(target_os = "linux")]
mod background_stops;
#[cfg(target_os = "linux")]
mod daemon;
#[cfg(target_os = "linux")]
mod exit_trap;
mod lone_failure;
mod long_run;
mod older_crontab;
mod outage;
mod progress;
mod purge;
mod step_downs;
mod unserved_queue;
