//! The guide's program that starts its job from a callback.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::{sync::mpsc, thread, time::Duration};
use taskrunner::election::{Elector, Leadership, WorkResult};

fn send_invoices(leadership: &Leadership) -> WorkResult {
    loop {
        leadership.alive();
        println!("sending the invoices that are due");
        leadership.sleep(Duration::from_secs(2))?; // Fails as soon as the term ends.
    }
}

fn job(leadership: Leadership) -> WorkResult {
    println!("job started");
    let result = send_invoices(&leadership);
    thread::sleep(Duration::from_secs(2)); // Stands for your clean-up.
    println!("job stopped");
    result
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let elector = Elector::builder(&url, "invoices")
        .heartbeat(Duration::from_secs(30)) // The job must call `alive` this often, except during `sleep`.
        .on_promote(|leadership| leadership.spawn(job))
        .on_demote(|demotion| println!("no longer leads: {}", demotion.reason))
        .on_error(|error| println!("election error: {error}"))
        .start()?;
    signals.recv()?; // The rest of your program runs here, on every instance.
    Ok(elector.stop()?)
}
