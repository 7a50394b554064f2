//! The tasks of schedules. Each run logs its due time.

use std::time::{Duration, UNIX_EPOCH};

use taskrunner::runner::{Builder, Context, Missed, Schedule, Task, TaskResult};

use super::log::{log, now};

/// How often each schedule is due.
pub(crate) const TICK_MS: u64 = 100;
/// Its schedule is declared, and runs all missed occurrences.
pub(crate) const TICK: &str = "tick";
/// Its schedule is declared, and skips missed occurrences.
pub(crate) const DECLARED_SKIP: &str = "declared-skip";
/// A test stores its schedule, which skips missed occurrences.
pub(crate) const STORED_SKIP: &str = "stored-skip";

pub(crate) fn schedule(missed: Missed) -> Schedule {
    Schedule::every(Duration::from_millis(TICK_MS)).missed(missed)
}

pub(super) fn register(mut builder: Builder) -> Builder {
    for kind in [TICK, DECLARED_SKIP, STORED_SKIP] {
        builder = builder.task(Task::new(kind), run);
    }
    builder.periodic(TICK, &(), schedule(Missed::All)).periodic(DECLARED_SKIP, &(), schedule(Missed::Skip))
}

fn run(context: &Context, (): ()) -> TaskResult {
    let due = context.due().ok_or("no due time")?.duration_since(UNIX_EPOCH)?;
    log(format!("finished {} {} {}", context.task(), due.as_millis(), now().as_nanos()));
    Ok(())
}
