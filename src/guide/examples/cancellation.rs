//! The guide's program with a task that has a timeout, and tasks that are cancelled.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::error::Error;
use std::time::Duration;

use taskrunner::runner::{Context, Task, TaskRunner};

fn export(context: &Context, pages: u32) -> Result<(), Box<dyn Error + Send + Sync>> {
    for page in 1..=pages {
        println!("page {page} of {pages}, attempt {}", context.attempt());
        // Returns an error as soon as the task times out or is cancelled.
        context.sleep(Duration::from_millis(200))?;
    }
    Ok(())
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let task = Task::new("export").timeout(Duration::from_secs(1));
    let archive = Task::new("archive"); // Has no timeout.
    let runner = TaskRunner::builder(&url, "reports").task(&task, export).task(&archive, export).start()?;
    let too_long = task.dispatch(runner.client(), &100)?;
    // It times out, and then waits for a retry.
    while runner.stats()?.failing == 0 {
        std::thread::sleep(Duration::from_millis(10));
    }
    println!("{:?}", runner.cancel(&too_long)?);
    let running = archive.dispatch(runner.client(), &100)?;
    while runner.stats()?.pending == 0 {
        std::thread::sleep(Duration::from_millis(10));
    }
    println!("{:?}", runner.cancel(&running)?);
    runner.stop(Duration::from_secs(30))?;
    Ok(())
}
