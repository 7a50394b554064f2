//! Keeps a stored schedule for each customer in a database.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::collections::HashSet;
use std::error::Error;
use std::sync::mpsc;
use std::time::Duration;

use taskrunner::runner::{Client, Context, Schedule, Task, TaskResult, TaskRunner};

const MINUTE: Duration = Duration::from_secs(60);

fn report_task() -> Task<String> {
    Task::new("report").unique_by(60 * MINUTE, String::clone) // One lock for each customer.
}

fn stored_reports(client: &Client) -> Result<HashSet<String>, taskrunner::runner::Error> {
    let mut names = HashSet::new();
    for queue in client.inspector().queue_names()? {
        for schedule in client.for_queue(&queue)?.schedules()? {
            if schedule.stored && schedule.task == "report" && schedule.name.starts_with("report:") {
                names.insert(schedule.name);
            }
        }
    }
    Ok(names)
}

fn sync(context: &Context, (): ()) -> TaskResult {
    // List first, so that a customer who signs up during the sync keeps their schedule.
    let client = context.client();
    let stored = stored_reports(client);

    // Read these from your database, and return its error if that fails.
    let customers = [("acme", "Europe/London"), ("globex", "America/New_York")];

    let mut wanted = HashSet::new();
    let mut result = Ok(());
    for (customer, zone) in customers {
        let name = format!("report:{customer}");
        let morning = Schedule::cron("0 8 * * *", zone).name(&name);
        // One customer's invalid zone must not stop the others.
        result = result.and(client.set_schedule(report_task(), customer, morning));
        wanted.insert(name);
    }
    for name in stored?.difference(&wanted) {
        client.remove_schedule(name)?;
    }
    Ok(result?)
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    // A retry would keep the lock, and so hold up the next syncs.
    let sync_task = Task::<()>::new("sync-reports").unique(5 * MINUTE).retries(0);
    let runner = TaskRunner::builder(&url, "shop")
        .task(report_task(), |_: &Context, customer: String| -> TaskResult {
            println!("a report for {customer}");
            Ok(())
        })
        .task(&sync_task, sync)
        .periodic(&sync_task, &(), Schedule::every(MINUTE))
        .start()?;
    signals.recv()?; // Works until Ctrl-C or SIGTERM.
    runner.stop(Duration::from_secs(30))?;
    Ok(())
}
