#![doc = include_str!("guide/links.md")]
#![doc = include_str!("../README.md")]
//!
//! ## Cargo features
//!
//! None is enabled by default.
//!
//! - `runner`: the task queue.
//! - `tls`: TLS connections (`rediss://` URLs), using rustls and ring.
//! - `cli`: the `taskrunner` binary. It enables the other two.
//!
//! ## Log levels and targets
//!
//! The library logs through the `log` crate and installs no logger. Above `trace`, it is silent while nothing changes.
//!
//! - **error:** an internal thread panicked or could not be started.
//! - **warn:** something needs attention.
//! - **info:** promotions, requested demotions, a new primary and migration progress.
//! - **debug:** each individual error, reconnects, leader changes and changes in the number of workers.
//! - **trace:** each operation.
//!
//! These are logged as warnings:
//!
//! - **Elections:** Redis errors, every unexpected demotion with its cause, failed leader work, a late clean-up, a slow or
//!   panicking callback, an unclean stop on drop, an unsent release notification, a token far ahead of the server's clock.
//! - **Tasks:** runner errors, failed tasks, new and expired dead letters, entries deleted while their task was
//!   unfinished, tasks left in the old default stream, a group led by the [Go TaskRunner][Coming from the Go version].
//! - **Configuration:** disabled certificate verification, stray characters in a name, no reachable Sentinel, a server
//!   whose role is unknown.
//!
//! A recurring error is logged at once, and then once a minute with a count. Errors of one kind are counted together, even
//! across shards. Your jobs' errors are the exception: up to ten different ones are each logged at once. `on_error` gets
//! every error.
//!
//! To filter the log, use these two target prefixes. They are stable, while the rest of a target may change:
//!
//! - `taskrunner::election` for leases, jobs and the connections to Redis.
//! - `taskrunner::runner` for tasks. A task runner holds an election, so it logs under both.
//!
//! A logger that blocks or panics does not affect an election, because a separate thread calls it. Up to 4 MiB of messages
//! can wait for that thread; further ones are dropped and counted. `stop()` gives the logger up to 250 ms to catch up.
//!
//! ## Versioning
//!
//! Every new version keeps two promises:
//!
//! - **Programs keep working.** Public items, command-line flags, HTTP routes and JSON fields are never removed or
//!   renamed. Text meant for people, such as log messages, can change.
//! - **Stored data stays usable.** A new version reads everything that an earlier one left in Redis.
//!
//! [Upgrading] says what you may have to do, and [Builds before 0.1.1] covers the builds that predate these promises.
//!
//! Three dependencies appear in the public API: `crossbeam-channel` 0.5 (`Receiver`), `redis` 1 (`Client` and
//! `ConnectionInfo`) and `serde` 1 (the payload traits). The minimum Rust version is 1.88; patch releases do not raise it.
//!
//! The tests run on Linux. For macOS, the library is only type-checked.
//!
//! ## Build time
//!
//! The `redis` crate depends on `url`, which by default builds ICU for international host names. Your lock file can
//! choose a lighter back end that also supports them. For a program that only elects, this leaves 43 dependencies
//! instead of 63:
//!
//! ```sh
//! cargo update -p idna_adapter --precise 1.1.0
//! ```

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
