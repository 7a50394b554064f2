//! The records of finished tasks.

use std::time::Duration;

use taskrunner::runner::{Builder, Client, Context, Error, FinalState, Retry, Task, TaskResult};

use super::log::{log, log_task};
use super::{Payload, new_payload};

/// Finishes once it has found the record of a finished task.
pub(crate) const AUDIT: &str = "audit";

pub(super) fn register(builder: Builder) -> Builder {
    builder.task(Task::new("kept"), |_, (): ()| TaskResult::Ok(())).task(Task::new(AUDIT), run_audit)
}

pub(super) fn dispatch(client: &Client) -> Result<(), Error> {
    let payload = new_payload();
    let id = client.dispatch("kept", &())?;
    client.dispatch(AUDIT, &(payload, id))?;
    log_task("dispatched", AUDIT, payload);
    Ok(())
}

fn run_audit(context: &Context, (payload, id): (Payload, String)) -> TaskResult {
    match context.client().inspector().finished("queue", &id)? {
        None => return Err(Retry::postpone(Duration::from_millis(100)).into()),
        Some(task) if task.state == FinalState::Succeeded && task.task.as_deref() == Some("kept") => {
            log_task("finished", AUDIT, payload);
        }
        Some(task) => log(format!("wrong record of a finished task: {task:?}")),
    }
    Ok(())
}
