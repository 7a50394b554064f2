//! All that the frozen programs know about their surroundings: servers, processes and time limits.
//!
//! It must not use the library, or a break could be hidden here.

mod browser;
mod http;
mod metrics;
mod process;
mod redis;
#[cfg(target_os = "linux")]
mod shell;

use std::time::Duration;

pub(crate) use browser::Browser;
pub(crate) use harness::calendar::distant_interval;
use harness::{CAP, eventually};
pub(crate) use harness::{in_own_process, wait_until};
pub(crate) use http::{http, http_address, http_with};
pub(crate) use metrics::wait_for_metrics;
pub(crate) use process::Cli;
pub(crate) use redis::Redis;
use serde_json::Value;

/// How long to wait for something that is certain to happen.
pub(crate) const LIMIT: Duration = CAP;

/// In a pattern for [`assert_json`], stands for any string.
pub(crate) const STRING: &str = "<any string>";
/// In a pattern for [`assert_json`], stands for any integer that is not negative.
pub(crate) const NUMBER: &str = "<any number>";

/// Polls until there is a value.
#[track_caller]
pub(crate) fn wait_for<T>(mut poll: impl FnMut() -> Option<T>) -> T {
    eventually(LIMIT, || poll().ok_or("nothing"))
}

/// Asserts that the value has every field of the pattern, including the null ones. It may have more.
#[track_caller]
pub(crate) fn assert_json(value: &Value, pattern: Value) {
    assert!(fits(value, &pattern), "{value}\ndoes not match\n{pattern}");
}

fn fits(value: &Value, pattern: &Value) -> bool {
    match pattern {
        Value::Object(fields) => {
            value.is_object()
                && fields.iter().all(|(name, field)| value.get(name).is_some_and(|value| fits(value, field)))
        }
        Value::Array(items) => value.as_array().is_some_and(|values| {
            values.len() == items.len() && values.iter().zip(items).all(|(value, item)| fits(value, item))
        }),
        _ if pattern == STRING => value.is_string(),
        _ if pattern == NUMBER => value.is_u64(),
        _ => value == pattern,
    }
}
