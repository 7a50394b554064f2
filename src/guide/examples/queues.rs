//! The guide's program with several queues.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::sync::mpsc;
use std::time::Duration;

use taskrunner::runner::{Context, Queue, Task, TaskRunner};

fn print(context: &Context, what: String) -> std::io::Result<()> {
    println!("{}: {what}", context.task());
    Ok(())
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let mail = Task::new("mail").queue("urgent");
    let report = Task::new("report").queue("bulk");
    let runner = TaskRunner::builder(&url, "store")
        .add_queue(Queue::named("urgent").weight(6))
        // The main queue, for tasks that name none.
        .queue(Queue::default().weight(3))
        .add_queue("bulk")
        .task(&mail, print)
        .task(&report, print)
        .start()?;
    report.dispatch(runner.client(), "sales")?;
    mail.dispatch(runner.client(), "reset your password")?;
    signals.recv()?; // Works until Ctrl-C or SIGTERM.
    runner.stop(Duration::from_secs(30))?;
    Ok(())
}
