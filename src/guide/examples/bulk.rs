//! The guide's program that dispatches many tasks at once.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::error::Error;

use taskrunner::runner::{Client, Task};

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let client = Client::builder(&url, "billing").connect()?;
    let invoice = Task::<u32>::new("invoice");
    let numbers = 1..=100_000;
    let results = invoice.dispatch_many(&client, numbers.clone());
    let failed: Vec<_> = numbers.zip(results).filter(|(_, result)| result.is_err()).collect();
    println!("{} tasks were not dispatched", failed.len());
    if let Some((number, Err(error))) = failed.first() {
        // If the error's kind is `Unknown`, the task may still have been enqueued.
        println!("the first is invoice {number}: {error}");
    }
    Ok(())
}
