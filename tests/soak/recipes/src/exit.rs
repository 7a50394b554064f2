//! A program that exits when it stops leading.

use std::{process, sync::mpsc, time::Duration};
use taskrunner::election::{Elector, Leadership, Reason, RenewErrorPolicy, WorkResult};

fn send_invoices(leadership: Leadership) -> WorkResult {
    loop {
        println!("sending the invoices that are due");
        leadership.sleep(Duration::from_secs(2))?;
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let elector = Elector::builder(&url, "invoices")
        .renew_error(RenewErrorPolicy::Retry) // Otherwise one refused renewal ends the process.
        .on_promote(|leadership| leadership.spawn(send_invoices))
        .on_demote(|demotion| {
            // Lets `stop()` finish, so that a deploy hands over at once.
            if demotion.reason != Reason::Stopped {
                eprintln!("no longer leads: {}", demotion.reason);
                process::exit(1);
            }
        })
        .start()?;
    signals.recv()?;
    Ok(elector.stop()?)
}
