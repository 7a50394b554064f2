//! Calendar arithmetic: the times of a cron expression or an interval.
//!
//! Nothing here runs anything or reads a clock, and the only I/O is for a time zone that is not built in. `jobs/planner`
//! decides the runs of commands with it, and `runner/leader/periodic.rs` those of tasks. A program that only elects has
//! just [`interval`].

#[cfg(feature = "runner")]
mod cron;
#[cfg(feature = "runner")]
mod definition;
#[cfg(feature = "runner")]
mod duration;
pub(crate) mod interval;
#[cfg(feature = "runner")]
mod timing;
#[cfg(feature = "runner")]
mod zone;

#[cfg(feature = "runner")]
pub(crate) use timing::ScheduleTiming;
#[cfg(feature = "runner")]
pub use {definition::Schedule, timing::Missed};
#[cfg(feature = "cli")]
pub(crate) use {duration::parse_duration, zone::time_zone};
