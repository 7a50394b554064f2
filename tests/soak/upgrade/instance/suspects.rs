//! A task that becomes a suspect.

use std::thread;

use taskrunner::runner::{Builder, Context, Task, TaskResult};

use super::Payload;
use super::log::log_task;

/// This task runs until its instance is killed.
pub(crate) const ENDLESS: &str = "endless";

/// The host name of the instance in this process.
pub(crate) fn host(pid: u32) -> String {
    format!("host-{pid}")
}

pub(super) fn register(builder: Builder) -> Builder {
    builder.task(Task::new(ENDLESS).retries(10), run_endless)
}

fn run_endless(_: &Context, payload: Payload) -> TaskResult {
    log_task("began", ENDLESS, payload);
    loop {
        thread::park();
    }
}
