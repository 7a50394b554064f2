#![doc = include_str!("guide/links.md")]
#![doc = include_str!("../README.md")]
// Rustdoc cannot bundle the README's picture.
#![doc = "\n<style>.readme-only { display: none }</style>"]
// On docs.rs, each item says which feature it needs.
#![cfg_attr(docsrs, feature(doc_cfg))]
// The guide links to the task queue's API, which exists only with its feature.
#![cfg_attr(not(feature = "runner"), allow(rustdoc::broken_intra_doc_links))]
// No warning should bury the error below.
#![cfg_attr(all(feature = "cli", not(unix)), allow(unused))]

#[cfg(all(feature = "cli", not(unix)))]
compile_error!(
    "the command line needs Linux or macOS; use WSL for it, or turn off the feature `cli` to build only the library"
);

// src/README.md has the layers. A scheduled job is planned and recorded in `jobs`, and diagnosed in `monitor`.
mod base;
pub mod election;
#[cfg(doc)]
pub mod guide;
mod jobs;
mod lua;
#[cfg(feature = "runner")]
mod monitor;
mod records;
mod redis;
#[cfg(feature = "runner")]
pub mod runner;
mod schedule;

// Rustdoc lists methods in the order of their modules, and `RedisStore::open` should come before `check`.
mod checks;

// Only on Unix, so that no other error buries the one above.
#[cfg(all(unix, feature = "cli"))]
#[doc(hidden)]
pub mod cli;

/// The crate of the channels in this API, for its `Receiver` and `select!`.
pub use crossbeam_channel;
