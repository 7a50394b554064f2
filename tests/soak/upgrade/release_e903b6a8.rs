//! The instance with workflows, plus coalescing, idempotency keys, expiry, and delays within a batch.

use std::error::Error as StdError;
use std::time::{Duration, SystemTime};
use std::{mem, process};

use taskrunner::runner::{Builder, Client, Context, Error, Task, TaskResult};

use super::release_4f39bc6::{Payload, log, log_task, now};
use super::release_9215a0f;

pub(crate) const COALESCING: [&str; 2] = ["coalesced", "debounced"];
pub(crate) const KINDS: [&str; 4] = ["idempotent", "late-member", "late-follow-up", "late-final"];
/// For how long all producers use the same key.
pub(crate) const PERIOD: Duration = Duration::from_millis(400);
pub(crate) const QUIET: Duration = Duration::from_millis(200);
const DELAY: Duration = Duration::from_millis(50);
const HOUR: Duration = Duration::from_secs(60 * 60);

pub(crate) fn main() -> Result<(), Box<dyn StdError>> {
    main_with(|builder| builder, |_| Ok(()))
}

/// `extend` registers more tasks, and `produce` dispatches some once in each period.
pub(crate) fn main_with(
    extend: impl FnOnce(Builder) -> Builder,
    produce: impl Fn(&Client) -> Result<(), Error>,
) -> Result<(), Box<dyn StdError>> {
    let mut last = Duration::ZERO;
    let register = |builder| extend(register(builder));
    release_9215a0f::main_with(register, move |client| {
        let period = period_start(now());
        if mem::replace(&mut last, period) == period {
            Ok(())
        } else {
            dispatch(client, period).and(produce(client))
        }
    })
}

/// The key of a coalescing or idempotent task. Keys go out of use, so no later dispatch hides a lost payload.
pub(crate) fn period_start(time: Duration) -> Duration {
    time - Duration::from_nanos((time.as_nanos() % PERIOD.as_nanos()) as u64)
}

fn register(mut builder: Builder) -> Builder {
    for kind in COALESCING {
        builder = builder.task(task(kind), release_9215a0f::run_limited);
    }
    KINDS
        .into_iter()
        .fold(builder, |builder, kind| builder.task(task(kind), run))
        .task(task("expired"), run_expired)
}

fn task(kind: &str) -> Task<Payload> {
    let task = Task::new(kind).backoff(|_| DELAY);
    let key = |(_, at): &Payload| period_start(*at).as_millis().to_string();
    match kind {
        "coalesced" => task.coalesce_by(key),
        "debounced" => task.coalesce_by(key).debounce(QUIET, 2 * QUIET),
        "late-follow-up" => task.queue("other"),
        _ => task,
    }
}

fn dispatch(client: &Client, period: Duration) -> Result<(), Error> {
    for kind in COALESCING.repeat(2) {
        let payload = (process::id(), now());
        task(kind).dispatch(client, &payload)?;
        log_task("dispatched", kind, payload);
    }

    // Every producer sends this same task, which must finish once.
    let idempotent = task("idempotent").prepare(client).idempotency_key(period.as_millis().to_string(), HOUR);
    client.send_text(&idempotent.expires_at(SystemTime::now() + HOUR).to_text(&(0, period))?)?;
    log_task("dispatched", "idempotent", (0, period));

    let payload = (process::id(), now());
    let expired = || task("expired").prepare(client).expires_at(SystemTime::now() - HOUR);
    expired().send(&payload)?;
    expired().delay(DELAY).send(&payload)?;

    let mut batch = client.batch(task("late-final"), &payload)?;
    batch.add_after(task("late-member"), &payload, DELAY)?;
    batch.seal()?;
    for kind in ["late-member", "late-final"] {
        log_task("dispatched", kind, payload);
    }
    Ok(())
}

fn run(context: &Context, payload: Payload) -> TaskResult {
    match (context.task(), context.finished_batch().map(|batch| (batch.total, batch.succeeded))) {
        ("late-member", _) => {
            context.then_after(task("late-follow-up"), &payload, DELAY)?;
            log_task("dispatched", "late-follow-up", payload);
        }
        ("late-final", counts) if counts != Some((Some(2), 2)) => log(format!("wrong counts: {counts:?}")),
        _ => {}
    }
    log_task("finished", context.task(), payload);
    Ok(())
}

/// A task that a killed instance had fetched may have started, so it may run again.
fn run_expired(context: &Context, payload: Payload) -> TaskResult {
    if context.attempt() == 1 {
        log(format!("wrong start after the expiry: {payload:?}"));
    }
    Ok(())
}
