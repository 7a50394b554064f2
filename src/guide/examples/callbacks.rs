//! The guide's program that starts its job from a callback.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::sync::mpsc;
use std::time::Duration;
use taskrunner::election::{Elector, Leadership, WorkResult};

fn send_invoices(leadership: &Leadership) -> WorkResult {
    loop {
        println!("sending the invoices that are due");
        leadership.sleep(Duration::from_secs(2))?;
    }
}

fn job(leadership: Leadership) -> WorkResult {
    leadership.alive();
    println!("job started");
    let result = send_invoices(&leadership);
    println!("job stopped"); // Clean up here, and then return the result.
    result
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let builder = Elector::builder(&url, "invoices").heartbeat(Duration::from_secs(30));
    let elector = builder.on_promote(|leadership| leadership.spawn(job)).start()?;
    signals.recv()?;
    Ok(elector.stop()?)
}
