//! Frozen programs: what users of each release have written, compiled and run against the current code.
//!
//! Never edit a file in a `release_*` directory. If one fails, a change has broken users' programs: fix the change.
//! Besides the crate, the programs depend only on [`harness`], which may be edited.
//!
//! They assert nothing about text meant for people, ignore added fields and events, and do not measure time.

#![cfg_attr(not(target_os = "linux"), allow(unused, reason = "some helpers serve only the tests for Linux"))]

mod checksums;
mod harness;

// Frozen files cannot follow new formatting rules, lints or deprecations.
#[rustfmt::skip]
#[allow(warnings, deprecated, clippy::all, clippy::pedantic, clippy::restriction, clippy::nursery)]
mod release_39bf2e0;
#[rustfmt::skip]
#[allow(warnings, deprecated, clippy::all, clippy::pedantic, clippy::restriction, clippy::nursery)]
mod release_4f39bc6;
#[rustfmt::skip]
#[allow(warnings, deprecated, clippy::all, clippy::pedantic, clippy::restriction, clippy::nursery)]
mod release_9215a0f;
#[rustfmt::skip]
#[allow(warnings, deprecated, clippy::all, clippy::pedantic, clippy::restriction, clippy::nursery)]
mod release_e903b6a8;
#[rustfmt::skip]
#[allow(warnings, deprecated, clippy::all, clippy::pedantic, clippy::restriction, clippy::nursery)]
mod release_aed8c8dc;
#[rustfmt::skip]
#[allow(warnings, deprecated, clippy::all, clippy::pedantic, clippy::restriction, clippy::nursery)]
mod release_0_1_1;
#[rustfmt::skip]
#[allow(warnings, deprecated, clippy::all, clippy::pedantic, clippy::restriction, clippy::nursery)]
mod release_0_1_2;
#[rustfmt::skip]
#[allow(warnings, deprecated, clippy::all, clippy::pedantic, clippy::restriction, clippy::nursery)]
mod release_0_1_3;
#[rustfmt::skip]
#[allow(warnings, deprecated, clippy::all, clippy::pedantic, clippy::restriction, clippy::nursery)]
mod release_0_1_4;
