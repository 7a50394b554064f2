//! When something is due. Scheduled jobs and periodic tasks both build on this folder.
//!
//! Nothing here does I/O or reads a clock. A program that only elects has just [`interval`].

#[cfg(feature = "runner")]
mod cron;
#[cfg(feature = "runner")]
mod definition;
pub(crate) mod interval;
#[cfg(feature = "runner")]
mod missed;
#[cfg(feature = "runner")]
mod timing;

#[cfg(feature = "runner")]
pub(crate) use timing::ScheduleTiming;
#[cfg(feature = "runner")]
pub use {definition::Schedule, missed::Missed};
