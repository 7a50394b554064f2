//! The README's program for the task queue.

use std::{io, io::Write, sync::mpsc, time::Duration};
use taskrunner::runner::{Client, Schedule, Task, TaskRunner};

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?; // Ctrl-C, SIGTERM or SIGHUP.
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let mail = Task::<String>::new("mail").retries(5);
    let runner = TaskRunner::builder(&url, "shop") // In each worker.
        .task(&mail, |_, to: String| writeln!(io::stdout(), "sending a mail to {to}"))
        .periodic(&mail, "boss@example.com", Schedule::cron("0 3 * * *", "Europe/Berlin"))
        .start()?;
    let client = Client::builder(&url, "shop").connect()?; // In each producer.
    mail.dispatch(&client, "ada@example.com")?;
    mail.dispatch_after(&client, "grace@example.com", Duration::from_secs(1))?;
    signals.recv()?; // Works until a signal arrives.
    Ok(runner.stop(Duration::from_secs(30))?) // Waits up to 30 s for running tasks.
}
