//! The guide's program that starts and stops a background job with callbacks.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use taskrunner::election::{Elector, Leadership};

fn send_invoices(leadership: &Leadership) {
    println!("job started");
    while leadership.sleep(Duration::from_millis(200)).is_ok() {
        println!("sending the invoices that are due");
    }
    thread::sleep(Duration::from_millis(500)); // Stands for flushing and closing.
    println!("job stopped");
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let (started, jobs) = mpsc::channel();
    let elector = Elector::builder(&url, "invoices")
        .wait_for_callbacks(true)
        .on_promote(move |leadership| {
            started.send(thread::spawn(move || send_invoices(&leadership))).ok();
        })
        // The lease is released only after this has returned.
        .on_demote(move |_| {
            for job in jobs.try_iter() {
                job.join().ok();
            }
        })
        .on_error(|error| println!("election: {error}"))
        .start()?;

    signals.forever().next();
    Ok(elector.stop()?)
}
