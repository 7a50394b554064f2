//! The complete program of the guide's page on tasks.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "an example prints")]

use std::error::Error;
use std::sync::mpsc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use taskrunner::runner::{Client, Context, Task, TaskRunner};

#[derive(Serialize, Deserialize)]
struct Mail {
    to: String,
    text: String,
}

// Share this definition between producers and workers.
fn mail() -> Task<Mail> {
    // Up to six attempts, then a dead letter.
    Task::new("mail").retries(5).timeout(Duration::from_secs(60))
}

fn send(context: &Context, mail: Mail) -> Result<(), Box<dyn Error + Send + Sync>> {
    println!("to {}: {} (attempt {})", mail.to, mail.text, context.attempt());
    Ok(())
}

fn work(url: &str) -> Result<TaskRunner, taskrunner::runner::Error> {
    TaskRunner::builder(url, "example")
        .workers(10)
        .task(mail(), send)
        .on_error(|error| eprintln!("tasks: {error}"))
        .start()
}

fn dispatch(url: &str) -> Result<(), taskrunner::runner::Error> {
    let client = Client::builder(url, "example").connect()?;
    let to = |to: &str| Mail { to: to.to_owned(), text: "hello".to_owned() };
    mail().dispatch(&client, &to("ada"))?;
    mail().dispatch_after(&client, &to("grace"), Duration::from_millis(200))?;
    let never = mail().dispatch_after(&client, &to("nobody"), Duration::from_secs(3600))?;
    assert!(client.cancel_delayed(&never)?);
    Ok(())
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    // The worker and the producer are usually separate programs.
    let runner = work(&url)?;
    dispatch(&url)?;
    signals.recv()?; // Works until Ctrl-C or SIGTERM.
    println!("leader: {}, {:?}", runner.is_leader(), runner.activity());
    runner.stop(Duration::from_secs(30))?;
    Ok(())
}
