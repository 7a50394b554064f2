//! The guide's program with rate and concurrency limits.

#![allow(clippy::print_stdout, reason = "an example prints")]

use serde::{Deserialize, Serialize};
use std::sync::mpsc;
use std::time::Duration;
use taskrunner::runner::{Context, Retry, Task, TaskResult, TaskRunner};

#[derive(Serialize, Deserialize)]
struct Hook {
    customer: String,
    event: u32,
}

fn webhook() -> Task<Hook> {
    Task::new("webhook")
        .rate_limit(5, Duration::from_secs(1))
        .concurrency_by(1, |hook: &Hook| hook.customer.clone())
}

fn deliver(_: &Context, hook: Hook) -> TaskResult {
    match post(&hook) {
        200 => Ok(()),
        429 => Err(Retry::postpone(Duration::from_secs(30)).into()), // Uses no attempt.
        status => Err(format!("HTTP {status}").into()),
    }
}

// Stands in for your HTTP client. Give it a timeout, or one call can block a customer for good.
fn post(hook: &Hook) -> u16 {
    println!("{} gets event {}", hook.customer, hook.event);
    200
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let runner = TaskRunner::builder(&url, "shop").task(webhook(), deliver).start()?;
    for (customer, event) in [("acme", 1), ("acme", 2), ("globex", 1)] {
        webhook().dispatch(runner.client(), &Hook { customer: customer.into(), event })?;
    }
    signals.recv()?; // Works until Ctrl-C or SIGTERM.
    Ok(runner.stop(Duration::from_secs(30))?)
}
