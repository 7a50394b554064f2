//! The guide's program that starts its job from the three channels.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::{thread, time::Duration};
use taskrunner::crossbeam_channel::{Receiver, select, unbounded};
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

/// Owns the elector, so that a panic here ends the candidacy.
fn watch(elector: Elector, stop: &Receiver<()>) -> Result<(), Box<dyn std::error::Error>> {
    let promotions = elector.on_promote();
    let demotions = elector.on_demote();
    let errors = elector.on_error();
    loop {
        select! {
            recv(promotions) -> leadership => leadership?.spawn(job),
            recv(demotions) -> demotion => println!("no longer leads: {}", demotion?.reason),
            recv(errors) -> error => println!("election error: {}", error?),
            recv(stop) -> _ => return Ok(elector.stop()?),
        }
    }
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = unbounded();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let elector = Elector::builder(&url, "invoices").heartbeat(Duration::from_secs(30)).start()?;
    watch(elector, &signals)
}
