//! Dispatches with an idempotency key. Every producer sends the same tasks in a period, and each must finish once.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use taskrunner::runner::{Builder, Client, Context, Error, Task, TaskResult};

use super::Payload;
use super::log::log_task;

#[cfg(test)]
pub(crate) const KINDS: [&str; 2] = [SINGLE, BULK];
pub(crate) const BULK: &str = "bulk";
const SINGLE: &str = "idempotent";
const HOUR: Duration = Duration::from_secs(3600);

/// Every value is the start of the period. The order of the entries differs from one map to the next.
type Periods = HashMap<char, Duration>;

pub(super) fn register(builder: Builder) -> Builder {
    builder.task(Task::new(SINGLE), run_single).task(Task::new(BULK), run_bulk)
}

pub(super) fn dispatch(client: &Client, period: Duration) -> Result<(), Error> {
    let text = Task::<Payload>::new(SINGLE)
        .prepare(client)
        .idempotency_key(period.as_millis().to_string(), HOUR)
        .expires_at(SystemTime::now() + HOUR)
        .to_text(&(0, period))?;
    client.send_text(&text)?;
    log_task("dispatched", SINGLE, (0, period));

    let periods = Periods::from_iter(('a'..='f').map(|name| (name, period)));
    for sent in Task::<Periods>::new(BULK).prepare(client).idempotency_key(BULK, HOUR).send_many([periods]) {
        sent?;
    }
    log_task("dispatched", BULK, (0, period));
    Ok(())
}

fn run_single(_: &Context, payload: Payload) -> TaskResult {
    log_task("finished", SINGLE, payload);
    Ok(())
}

fn run_bulk(_: &Context, periods: Periods) -> TaskResult {
    log_task("finished", BULK, (0, periods[&'a']));
    Ok(())
}
