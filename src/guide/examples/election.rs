//! The guide's program with leader work.

#![allow(clippy::print_stdout, reason = "an example prints")]

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::time::Duration;
use taskrunner::election::Elector;

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let elector = Elector::builder(&url, "invoices")
        .on_promote(|term| println!("{} leads, token {}", std::process::id(), term.token()))
        .on_demote(|demotion| println!("no longer leads: {}", demotion.reason))
        // Runs on the leader only. `?` returns as soon as this instance stops leading.
        .lead(|leadership| {
            loop {
                println!("sending the invoices that are due");
                leadership.sleep(Duration::from_secs(2))?;
            }
        })
        .start()?;

    // The rest of your program runs on every instance. This one waits for a signal.
    signals.forever().next();
    elector.stop()?; // Ends the work and hands over to another instance.
    Ok(())
}
