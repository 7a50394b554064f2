//! The instance with all options of a dispatch, plus priorities and finished tasks.

use std::error::Error as StdError;
use std::process;
use std::time::Duration;

use taskrunner::runner::{Builder, Client, Context, Error, FinalState, Retention, Retry, Task, TaskResult};

use super::release_4f39bc6::{Payload, log, log_task, now};
use super::{release_4f39bc6, release_e903b6a8};

/// Finishes once it has found the record of a finished task.
pub(crate) const AUDIT: &str = "audit";

pub(crate) fn main() -> Result<(), Box<dyn StdError>> {
    main_with(|builder| builder, |_| Ok(()))
}

/// `extend` registers more tasks, and `produce_more` dispatches some once in each period.
pub(crate) fn main_with(
    extend: impl FnOnce(Builder) -> Builder,
    produce_more: fn(&Client) -> Result<(), Error>,
) -> Result<(), Box<dyn StdError>> {
    release_e903b6a8::main_with(
        |builder| extend(register(builder)),
        |client| produce(client).and(produce_more(client)),
    )
}

fn register(builder: Builder) -> Builder {
    builder
        .queue(
            release_4f39bc6::queue().keep_finished(Retention::unlimited().max_age(Duration::from_secs(600))),
        )
        .election(|elector| release_4f39bc6::election(elector).priority((1 + process::id() % 3).into()))
        .task(Task::new("kept"), |_, (): ()| TaskResult::Ok(()))
        .task(Task::new(AUDIT), run_audit)
}

fn produce(client: &Client) -> Result<(), Error> {
    let payload = (process::id(), now());
    client.dispatch(AUDIT, &(payload, client.dispatch("kept", &())?))?;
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
