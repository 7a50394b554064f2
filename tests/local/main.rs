//! Tests that need no server. `cargo test` runs them.

#![cfg_attr(not(target_os = "linux"), allow(unused, reason = "some helpers serve only the tests for Linux"))]

#[cfg(target_os = "linux")]
mod abandoned_attempts;
mod bad_input;
mod bare_names;
mod callbacks;
mod command_line;
mod contract;
mod demo;
mod ended;
mod every;
mod exiting;
mod failing_jobs;
mod fence_tokens;
mod first_programs;
mod following;
mod handover;
mod interruptible;
mod leader_work;
mod logging;
mod lua;
mod one_job;
mod one_leader;
mod refused_set_ups;
mod registration;
mod services;
mod shard_starts;
mod shards;
mod slow_callbacks;
mod spawn;
mod status;
mod stopping;
mod structure;
mod takeover;
mod tasks_without_redis;
mod texts;
mod typed_input;
mod unused_settings;
