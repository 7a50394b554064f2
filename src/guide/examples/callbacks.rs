//! The README's program, which starts and stops a job with callbacks.

#![allow(clippy::print_stdout, reason = "an example prints")]

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::{sync::mpsc, thread, time::Duration};
use taskrunner::election::{Elector, Leadership};

fn send_invoices(leadership: &Leadership) {
    let Ok(_guard) = leadership.hold_release() else { return }; // Hands over if this thread panics.
    println!("job started");
    // The sleep fails as soon as this instance stops leading.
    while leadership.sleep(Duration::from_secs(2)).is_ok() {
        println!("sending the invoices that are due");
    }
    println!("job stopped");
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let (started, jobs) = mpsc::channel();
    let elector = Elector::builder(&url, "invoices")
        .on_promote(move |leadership| _ = started.send(thread::spawn(move || send_invoices(&leadership))))
        .on_demote(move |_| _ = jobs.try_recv().map(|job| job.join()))
        .start()?;
    signals.forever().next(); // The rest of your program runs on every instance.
    Ok(elector.stop()?) // Stops the job and hands over.
}
