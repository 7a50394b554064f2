//! The README's first program.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::{io, io::Write, sync::mpsc, time::Duration};
use taskrunner::election::{Elector, Leadership, WorkResult};

fn send_invoices(leadership: Leadership) -> WorkResult {
    loop {
        leadership.alive();
        writeln!(io::stdout(), "sending the invoices that are due")?;
        leadership.sleep(Duration::from_secs(2))?; // Fails once this instance no longer leads.
    }
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?; // Ctrl-C, SIGTERM or SIGHUP.
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let elector = Elector::builder(&url, "invoices")
        .on_promote(|leadership| println!("{} leads, token {}", std::process::id(), leadership.token()))
        .on_demote(|demotion| println!("no longer leads: {}", demotion.reason))
        .heartbeat(Duration::from_secs(30)) // The job must call `alive` this often, except during `sleep`.
        .lead(send_invoices) // After an error, a panic or a hang, another instance takes over.
        .start()?;
    signals.recv()?; // The rest of your program runs on every instance.
    Ok(elector.stop()?) // Ends the job and hands over.
}
