//! The README's program for the task queue.

#![allow(clippy::print_stdout, reason = "an example prints")]

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::time::Duration;
use taskrunner::runner::{Client, Context, Schedule, Task, TaskRunner};

// Share this definition between producers and workers.
fn mail() -> Task<String> {
    Task::new("mail").retries(5)
}

fn send_mail(_: &Context, to: String) -> std::io::Result<()> {
    println!("sending a mail to {to}");
    Ok(())
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    // In each worker:
    let runner = TaskRunner::builder(&url, "shop")
        .task(mail(), send_mail)
        // Dispatched once a night, however many instances are running.
        .periodic(mail(), "boss@example.com", Schedule::cron("0 3 * * *", "Europe/Berlin"))
        .start()?;
    // In each producer:
    let client = Client::builder(&url, "shop").connect()?;
    mail().dispatch(&client, "ada@example.com")?;
    mail().dispatch_after(&client, "grace@example.com", Duration::from_secs(1))?;
    signals.forever().next(); // Works until Ctrl-C or SIGTERM.
    runner.stop(Duration::from_secs(30))?; // Gives running tasks 30 s to return.
    Ok(())
}
