#![doc = include_str!("guide/links.md")]
#![doc = include_str!("../README.md")]
// On docs.rs, each item says which feature it needs.
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(not(unix))]
compile_error!("taskrunner needs Linux or macOS; on Windows, use WSL or a Linux container");

// src/README.md has the layers. A scheduled job is planned and recorded in `jobs`, and diagnosed in `monitor`.
// Only on Unix, so that no other error buries that one.
#[cfg(unix)]
mod base;
#[cfg(unix)]
mod checks;
#[cfg(unix)]
pub mod election;
#[cfg(all(unix, doc))]
pub mod guide;
#[cfg(unix)]
mod jobs;
#[cfg(unix)]
mod lua;
#[cfg(all(unix, feature = "runner"))]
mod monitor;
#[cfg(unix)]
mod records;
#[cfg(unix)]
mod redis;
#[cfg(all(unix, feature = "runner"))]
pub mod runner;
#[cfg(unix)]
mod schedule;

#[cfg(all(unix, feature = "cli"))]
#[doc(hidden)]
pub mod cli;

/// The crate of the channels in this API, for its `Receiver` and `select!`.
pub use crossbeam_channel;

// Starts Redis servers for unit tests. The integration tests use the same file.
#[cfg(test)]
#[path = "../tests/support/server.rs"]
mod server;

// How many cases the property tests run.
#[cfg(test)]
#[path = "../tests/support/cases.rs"]
mod cases;

// How many rounds the long tests run.
#[cfg(test)]
#[path = "../tests/support/rounds.rs"]
mod rounds;
