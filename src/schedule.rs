//! When something is due. Scheduled jobs and periodic tasks both build on this folder.
//!
//! Nothing here does I/O or reads a clock.

pub(crate) mod interval;
