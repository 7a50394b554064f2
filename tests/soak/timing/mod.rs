//! Tests that measure time. Each runs alone.

mod busy;
mod callbacks;
mod commands;
mod failing_jobs;
mod faults;
mod handover;
mod hostile;
mod lead_work;
mod slow_network;
mod stop;
mod takeover;
mod tls;
mod unit_tests;
