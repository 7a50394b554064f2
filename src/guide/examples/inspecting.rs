//! The guide's program that inspects, pauses and purges a queue.

#![allow(clippy::print_stdout, reason = "an example prints")]

use taskrunner::runner::{Client, TaskQuery, TaskState};

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let client = Client::builder(&url, "shop").task("report").connect()?;
    let inspector = client.inspector();

    inspector.pause("reports")?;
    let sent = client.prepare("report").queue("reports").send("March")?;
    if let Some(task) = inspector.task(sent.queue(), sent.id())? {
        println!("task {} is {}", task.id, task.state);
    }

    let mut query = TaskQuery::new(TaskState::Waiting).task("report");
    loop {
        let page = inspector.list("reports", &query)?;
        page.tasks.iter().for_each(|task| println!("{} {:?}", task.id, task.payload));
        let Some(cursor) = page.next else { break };
        query = query.after(cursor);
    }

    inspector.purge("reports", TaskState::QUEUED, |count| println!("deleted {count}"))?;
    inspector.resume("reports")?;
    Ok(())
}
