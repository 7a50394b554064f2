//! The guide's program whose pool grows and shrinks.

use std::sync::mpsc;
use std::time::Duration;

use taskrunner::runner::{Context, TaskRunner};

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("info"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let runner = TaskRunner::builder(&url, "photos")
        .autoscale(2..=32, Duration::from_secs(10))
        .decide_every(Duration::from_millis(500)) // Ten times the usual pace, for this demo.
        .task("resize", |context: &Context, _photo: u32| context.sleep(Duration::from_secs(1)))
        .start()?;
    for photo in 0..100 {
        runner.dispatch("resize", &photo)?;
    }
    signals.recv()?; // Works until Ctrl-C or SIGTERM.
    Ok(runner.stop(Duration::from_secs(30))?)
}
