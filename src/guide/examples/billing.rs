//! A daily job.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::sync::mpsc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use taskrunner::election::{Elector, WorkResult};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn bill(due: Option<SystemTime>) -> WorkResult {
    let midnight = due.ok_or("only a run of every() has a due time")?;
    let day = midnight.duration_since(UNIX_EPOCH)?.as_secs() / DAY.as_secs();
    println!("billing day {day}"); // Make the day part of each invoice's unique key.
    Ok(())
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let elector = Elector::builder(&url, "billing")
        .every(DAY, |leadership| bill(leadership.due()))
        .heartbeat(Duration::from_secs(3600))
        .start()?;
    signals.recv()?;
    Ok(elector.stop()?)
}
