//! The guide's program with periodic tasks.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::error::Error;
use std::sync::mpsc;
use std::time::Duration;

use taskrunner::runner::{Context, Schedule, Task, TaskRunner};

fn report(_: &Context, about: String) -> Result<(), std::io::Error> {
    println!("a report on {about}");
    Ok(())
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let task = Task::<String>::new("report");
    let nightly = Schedule::cron("0 3 * * *", "Europe/Berlin").name("nightly");
    let often = Schedule::every(Duration::from_secs(1)).name("often");
    let runner = TaskRunner::builder(&url, "shop")
        .task(&task, report)
        .periodic(&task, "sales", nightly)
        .periodic(&task, "stock", often)
        .start()?;
    signals.recv()?; // Works until Ctrl-C or SIGTERM.
    runner.stop(Duration::from_secs(30))?;
    Ok(())
}
