//! The guide's program with a task that fails.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::error::Error;
use std::sync::mpsc;
use std::time::Duration;

use taskrunner::runner::{Context, Retry, Task, TaskRunner};

fn charge(context: &Context, order: String) -> Result<(), Box<dyn Error + Send + Sync>> {
    // Retrying cannot fix a malformed order number.
    let number: u64 = order.parse().map_err(Retry::never)?;
    if context.attempt() == 1 {
        return Err(Retry::after(Duration::from_millis(200), "the bank opens soon").into());
    }
    if context.attempt() == 2 {
        // An ordinary error uses the task's backoff.
        return Err("the bank did not answer".into());
    }
    println!("order {number} is paid at attempt {}", context.attempt());
    Ok(())
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let backoff = |attempt: u32| Duration::from_millis(100) * attempt;
    let task = Task::<String>::new("charge").retries(5).backoff(backoff);
    let runner = TaskRunner::builder(&url, "bank").task(&task, charge).start()?;
    task.dispatch(runner.client(), "17")?;
    task.dispatch(runner.client(), "seventeen")?;
    signals.recv()?; // Works until Ctrl-C or SIGTERM.
    println!("{} dead letter", runner.stats()?.dead_letters);
    runner.stop(Duration::from_secs(30))?;
    Ok(())
}
