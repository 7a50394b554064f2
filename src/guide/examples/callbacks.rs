//! The guide's program that starts and stops a background job with callbacks.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use taskrunner::election::{Elector, Leadership, WorkResult};

fn send_invoices(leadership: &Leadership) -> WorkResult {
    loop {
        leadership.alive();
        println!("sending the invoices that are due");
        leadership.sleep(Duration::from_millis(200))?;
    }
}

fn run_job(leadership: &Leadership) {
    // If a panic drops this guard, another instance takes over.
    let Ok(_guard) = leadership.hold_release() else { return };
    println!("job started");
    if let Err(error) = send_invoices(leadership) {
        leadership.fail(error); // Does nothing if the term has ended already.
    }
    thread::sleep(Duration::from_millis(500)); // Stands for flushing and closing.
    println!("job stopped");
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let (started, jobs) = mpsc::channel();
    let elector = Elector::builder(&url, "invoices")
        .safety_margin(Duration::from_secs(1)) // Covers one step and the clean-up.
        .heartbeat(Duration::from_secs(10)) // Notices a job that hangs.
        .wait_for_callbacks(true)
        .on_promote(move |leadership| {
            started.send(thread::spawn(move || run_job(&leadership))).ok();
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
