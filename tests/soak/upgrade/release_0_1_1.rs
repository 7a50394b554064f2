//! The instance with priorities, plus bulk dispatches of maps and dead letters that a success supersedes.

use std::collections::HashMap;
use std::error::Error as StdError;
use std::time::Duration;

use taskrunner::runner::{Builder, Client, Context, Error, Retry, Task, TaskResult};

use super::release_4f39bc6::{log_task, now};
use super::{release_aed8c8dc, release_e903b6a8};

pub(crate) const BULK: &str = "bulk";

/// Every value is the start of the period. The order of the entries differs from one map to the next.
type Periods = HashMap<char, Duration>;

pub(crate) fn main() -> Result<(), Box<dyn StdError>> {
    main_with(|builder| builder)
}

/// `extend` registers more tasks.
pub(crate) fn main_with(extend: fn(Builder) -> Builder) -> Result<(), Box<dyn StdError>> {
    release_aed8c8dc::main_with(|builder| extend(register(builder)), produce)
}

/// Its payload is its key, and whether it succeeds.
pub(crate) fn correction() -> Task<(String, bool)> {
    Task::new("correction").coalesce_by(|(key, _): &(String, bool)| key.clone())
}

fn register(builder: Builder) -> Builder {
    builder.task(Task::new(BULK), run_bulk).task(correction(), run_correction)
}

/// Every producer sends this same task, which must finish once.
fn produce(client: &Client) -> Result<(), Error> {
    let period = release_e903b6a8::period_start(now());
    let payload = Periods::from_iter(('a'..='f').map(|name| (name, period)));
    let task = Task::<Periods>::new(BULK);
    for sent in task.prepare(client).idempotency_key(BULK, Duration::from_secs(3600)).send_many([payload]) {
        sent?;
    }
    log_task("dispatched", BULK, (0, period));
    Ok(())
}

fn run_bulk(_: &Context, periods: Periods) -> TaskResult {
    log_task("finished", BULK, (0, periods[&'a']));
    Ok(())
}

fn run_correction(_: &Context, (_, succeeds): (String, bool)) -> TaskResult {
    if succeeds { Ok(()) } else { Err(Retry::never("planned failure").into()) }
}
