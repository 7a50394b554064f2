//! The guide's program that starts its job from a callback.

#![allow(clippy::print_stdout, reason = "an example prints")]

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::{thread, time::Duration};
use taskrunner::election::{Elector, Leadership, WorkResult};

fn send_invoices(leadership: &Leadership) -> WorkResult {
    loop {
        println!("sending the invoices that are due");
        leadership.sleep(Duration::from_secs(2))?;
    }
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let elector = Elector::builder(&url, "invoices")
        .on_promote(|leadership| {
            let Ok(guard) = leadership.hold_release() else { return };
            thread::spawn(move || {
                let _guard = guard; // The release waits for it, and a panic hands over.
                println!("job started");
                if let Err(error) = send_invoices(&leadership) {
                    leadership.fail(error); // Does nothing once the term has ended.
                }
                println!("job stopped");
            });
        })
        .start()?;
    signals.forever().next();
    Ok(elector.stop()?)
}
