//! The names, types and labels of the metrics.

mod elections;
mod queues;

use crate::harness::{Redis, http, http_address, wait_for_metrics};

/// Waits until a dashboard for this server reports these lines.
#[track_caller]
fn dashboard_reports(redis: &Redis, expected: &str) {
    let address = http_address();
    let _dashboard = redis.cli(format!("dashboard --listen {address}")).spawn();
    wait_for_metrics(|| http(&address, "GET /metrics").body, expected);
    assert!(http(&address, "GET /metrics").content_type.starts_with("text/plain"));
}
