//! The standalone elector of the Go TaskRunner, with its three channels.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::{thread, time::Duration};
use taskrunner::crossbeam_channel::{Receiver, never, select, unbounded};
use taskrunner::election::Elector;

/// Owns the elector, so that a panic here ends the candidacy.
fn print_changes(elector: Elector, mut stop: Receiver<()>) -> Result<(), Box<dyn std::error::Error>> {
    let on_promote = elector.on_promote();
    let on_demote = elector.on_demote();
    let on_error = elector.on_error();
    thread::scope(|scope| {
        loop {
            select! {
                recv(on_promote) -> leadership => match leadership {
                    Ok(_) => println!("I am now the leader"),
                    Err(_) => break,
                },
                recv(on_demote) -> demotion => match demotion {
                    Ok(_) => println!("I am no longer the leader"),
                    Err(_) => break,
                },
                recv(on_error) -> error => match error {
                    Ok(error) => println!("election error: {error}"),
                    Err(_) => break,
                },
                // The stop waits for this thread to handle the demotion, and then disconnects the channels.
                recv(stop) -> _ => {
                    stop = never();
                    scope.spawn(|| elector.stop());
                }
            }
        }
    });
    // `select!` may have seen a disconnect before the last demotion.
    if on_demote.recv().is_ok() {
        println!("I am no longer the leader");
    }
    Ok(elector.stop()?) // A second call returns the outcome of the first.
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (signal, signals) = unbounded();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let elector = Elector::builder(&url, "my-app-coordinator")
        .ttl(Duration::from_secs(5))
        .wait(Duration::from_secs(6))
        .jitter(Duration::from_millis(5))
        .start()?;
    print_changes(elector, signals)
}
