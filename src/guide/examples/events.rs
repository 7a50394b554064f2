//! The guide's program that starts and stops its job as the elector's events arrive.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::{thread, time::Duration};
use taskrunner::crossbeam_channel::{Receiver, select, unbounded};
use taskrunner::election::{Elector, Event, ReleaseGuard};

/// Stands for something that you start and stop, such as a consumer or a server.
struct Job {
    _guard: ReleaseGuard, // Keeps the lease until `drop` has returned.
}

impl Job {
    fn start(guard: ReleaseGuard) -> Self {
        println!("job started");
        Self { _guard: guard }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        thread::sleep(Duration::from_secs(2)); // Stands for your clean-up.
        println!("job stopped");
    }
}

/// Owns the elector, so that a panic here ends the candidacy.
fn watch(elector: Elector, stop: &Receiver<()>) -> Result<(), Box<dyn std::error::Error>> {
    let events = elector.events();
    let mut job = None;
    loop {
        let event = select! {
            recv(events) -> event => event?,
            recv(stop) -> _ => break,
        };
        match event {
            // There is no guard, and so no job, if the term has already ended.
            Event::Promoted(leadership) => job = leadership.hold_release().ok().map(Job::start),
            Event::Demoted(_) | Event::Missed { .. } => drop(job.take()),
            Event::Error(error) => println!("election error: {error}"),
            _ => {}
        }
    }
    thread::spawn(move || drop(job)); // `stop()` waits for its guard, for up to the grace period.
    Ok(elector.stop()?)
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = unbounded();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let elector = Elector::builder(&url, "invoices").start()?;
    watch(elector, &signals)
}
