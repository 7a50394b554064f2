//! The instance with bulk dispatches, plus a service and a task that becomes a suspect.

use std::error::Error as StdError;
use std::time::Duration;
use std::{env, io, process, thread};

use taskrunner::election::Elector;
use taskrunner::runner::{Builder, Context, Task, TaskResult};

use super::release_0_1_1;
use super::release_4f39bc6::{Payload, log, log_task, now};

/// This task runs until its instance is killed.
pub(crate) const ENDLESS: &str = "endless";

pub(crate) fn main() -> Result<(), Box<dyn StdError>> {
    // A runner's election takes no service. The long ttl lets a stop finish in time on a busy machine.
    let gateway = Elector::builder(env::var("REDIS_URL")?, "gateway")
        .ttl(Duration::from_secs(10))
        .service(
            |leadership| io::Result::Ok(leadership.token()).inspect(|token| log_service(*token)),
            log_service,
        )
        .start()?;
    release_0_1_1::main_with(register)?;
    Ok(gateway.stop()?)
}

/// The host name of the instance in this process.
pub(crate) fn host(pid: u32) -> String {
    format!("host-{pid}")
}

fn register(builder: Builder) -> Builder {
    builder.host(host(process::id())).task(Task::new(ENDLESS).retries(10), run_endless)
}

/// Logs a moment at which this term's service runs.
fn log_service(token: u64) {
    log(format!("serves {token} {}", now().as_micros()));
}

fn run_endless(_: &Context, payload: Payload) -> TaskResult {
    log_task("began", ENDLESS, payload);
    loop {
        thread::park();
    }
}
