//! The guide's program whose callbacks start and stop a worker thread.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::{thread, time::Duration};
use taskrunner::election::{Elector, Leadership, WorkResult};

fn send_invoices(leadership: &Leadership, stopped: &Receiver<()>) -> WorkResult {
    loop {
        leadership.check()?; // After a process pause, `on_demote` can be late.
        leadership.alive();
        println!("sending the invoices that are due");
        if stopped.recv_timeout(Duration::from_secs(2)) != Err(RecvTimeoutError::Timeout) {
            return Ok(());
        }
    }
}

fn work(leadership: Leadership, stopped: Receiver<()>) {
    println!("job started");
    if let Err(error) = send_invoices(&leadership, &stopped) {
        leadership.fail(error); // Lets another instance take over.
    }
    thread::sleep(Duration::from_secs(2)); // Stands for your clean-up.
    println!("job stopped");
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let (started, workers) = mpsc::channel(); // Passes the worker from one callback to the other.
    let elector = Elector::builder(&url, "invoices")
        .heartbeat(Duration::from_secs(30))
        .on_promote(move |leadership| {
            let (stop, stopped) = mpsc::channel();
            let worker = thread::spawn(move || work(leadership, stopped));
            _ = started.send((stop, worker));
        })
        .on_demote(move |_demotion| {
            if let Ok((stop, worker)) = workers.try_recv() {
                _ = stop.send(());
                _ = worker.join(); // A panic has already been printed.
            }
        })
        .start()?;
    signals.recv()?;
    Ok(elector.stop()?)
}
