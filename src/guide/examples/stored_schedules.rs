//! Keeps a stored schedule for each customer in a database.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use taskrunner::runner::{Client, Context, Schedule, Task, TaskResult, TaskRunner};

const MINUTE: Duration = Duration::from_secs(60);
/// Write it as `ScheduleInfo::timing` shows it, or every sync sets every schedule.
const MORNING: &str = "0 8 * * *";

/// Stands for your table of customers and their time zones.
pub(crate) type Database = Mutex<BTreeMap<String, String>>;

fn report_task() -> Task<String> {
    Task::new("report").unique_by(60 * MINUTE, String::clone) // One lock for each customer.
}

/// Sets or removes one customer's schedule, as the database says.
fn sync_customer(client: &Client, database: &Database, customer: &str) -> TaskResult {
    let name = format!("report:{customer}");
    let read_zone = || database.lock().map(|zones| zones.get(customer).cloned()).or(Err("no database"));
    for _ in 0..3 {
        let zone = read_zone()?;
        if let Some(zone) = &zone {
            client.set_schedule(report_task(), customer, Schedule::cron(MORNING, zone).name(&name))?;
        } else {
            client.remove_schedule(&name)?;
        }
        // If the customer has changed meanwhile, that call may have undone a newer one.
        if read_zone()? == zone {
            return Ok(());
        }
    }
    Err(format!("{customer} keeps changing").into())
}

/// Collects the customer, queue and timing of each report in Redis.
fn list_reports(client: &Client, reports: &mut BTreeSet<[String; 3]>) -> TaskResult {
    let mut result = Ok(());
    for queue in client.inspector().queue_names()? {
        let schedules = client.for_queue(&queue)?.schedules().unwrap_or_else(|error| {
            result = Err(error.into());
            Vec::new()
        });
        for schedule in schedules {
            let is_report = schedule.stored && schedule.task == "report";
            if is_report && let Some(customer) = schedule.name.strip_prefix("report:") {
                reports.insert([customer.into(), queue.clone(), schedule.timing]);
            }
        }
    }
    result
}

pub(crate) fn sync(context: &Context, database: &Database) -> TaskResult {
    let client = context.client();
    let mut stored = BTreeSet::new();
    // An unreadable queue or an invalid zone must not stop the rest, so errors wait until the end.
    let mut result = list_reports(client, &mut stored);

    let queue = client.queue_name(); // If your task names a queue, use that name.
    let mut wanted = BTreeSet::new();
    for (customer, zone) in database.lock().or(Err("no database"))?.iter() {
        wanted.insert([customer.clone(), queue.into(), format!("{MORNING} {zone}")]);
    }

    let differing: BTreeSet<_> =
        wanted.symmetric_difference(&stored).map(|[customer, ..]| customer).collect();
    for customer in differing {
        if context.is_cancelled() {
            return Err("interrupted; the next sync does the rest".into());
        }
        result = result.and(sync_customer(client, database, customer));
    }
    result
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let customers = [("acme", "Europe/London"), ("globex", "America/New_York")];
    let database = Database::new(customers.map(|(customer, zone)| (customer.into(), zone.into())).into());
    // A retry would keep the lock, and so hold up the next syncs.
    let sync_task = Task::<()>::new("sync-reports").unique(5 * MINUTE).timeout(4 * MINUTE).retries(0);
    let runner = TaskRunner::builder(&url, "shop")
        .task(report_task(), |_: &Context, customer: String| -> TaskResult {
            println!("a report for {customer}");
            Ok(())
        })
        .task(&sync_task, move |context, ()| sync(context, &database))
        .periodic(&sync_task, &(), Schedule::every(MINUTE))
        .start()?;
    signals.recv()?; // Works until Ctrl-C or SIGTERM.
    runner.stop(Duration::from_secs(30))?;
    Ok(())
}
