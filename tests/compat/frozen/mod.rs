//! What the last release's docs show, by subject. Frozen: see ../main.rs.

mod api;
mod cli;
mod dashboard;
mod http;
mod log_targets;
mod metrics;
mod setup;
