//! Dead letters.

use std::fmt::Debug;
use std::time::{Duration, SystemTime};

use taskrunner::runner::{DeadLetter, DeadLetterCause, DeadLetterFilter, DeadLetterSummary, Requeued};

use crate::frozen::api::AutoTraits;

fn dead_letter(it: DeadLetter) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: String = it.id;
    let _: Option<String> = it.task_id;
    let _: Option<String> = it.task;
    let _: Option<u32> = it.attempts;
    let _: Option<String> = it.error;
    let _: Option<String> = it.payload;
    let _: Option<String> = it.message;
    let _: Option<SystemTime> = it.failed_at;
}

fn dead_letter_filter(it: DeadLetterFilter) {
    fn traits(_: &(impl AutoTraits + Clone + Debug)) {}
    traits(&it);

    let _: fn() -> DeadLetterFilter = DeadLetterFilter::all;
    let _: fn(DeadLetterFilter, Duration) -> DeadLetterFilter = DeadLetterFilter::newer_than;
    let _: fn(DeadLetterFilter, Duration) -> DeadLetterFilter = DeadLetterFilter::older_than;
    let _: fn(DeadLetterFilter) -> DeadLetterFilter = DeadLetterFilter::own_group;

    fn ids<S: Into<String>>(ids: impl IntoIterator<Item = S>) -> DeadLetterFilter {
        DeadLetterFilter::ids::<S>(ids)
    }
    fn task(it: DeadLetterFilter, name: impl Into<String>) -> DeadLetterFilter {
        DeadLetterFilter::task(it, name)
    }
    fn task_id(it: DeadLetterFilter, id: impl Into<String>) -> DeadLetterFilter {
        DeadLetterFilter::task_id(it, id)
    }
    fn cause(it: DeadLetterFilter, task: impl Into<String>, pattern: impl Into<String>) -> DeadLetterFilter {
        DeadLetterFilter::cause(it, task, pattern)
    }
    fn up_to(it: DeadLetterFilter, id: impl Into<String>) -> DeadLetterFilter {
        DeadLetterFilter::up_to(it, id)
    }
}

fn dead_letter_summary(it: DeadLetterSummary) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Default)) {}
    traits(&it);

    let _: fn(&DeadLetterSummary) -> Vec<DeadLetterCause> = DeadLetterSummary::causes;
    let _: fn(&DeadLetterSummary) -> u64 = DeadLetterSummary::total;
    let _: fn(&DeadLetterSummary) -> u64 = DeadLetterSummary::others;
    let _: fn(&DeadLetterSummary) -> bool = DeadLetterSummary::is_complete;
    let _: fn(&DeadLetterSummary) -> Option<&str> = DeadLetterSummary::newest_id;
}

fn dead_letter_cause(it: DeadLetterCause) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: String = it.task;
    let _: String = it.pattern;
    let _: u64 = it.count;
    let _: SystemTime = it.first_failed_at;
    let _: SystemTime = it.last_failed_at;
    let _: String = it.newest_id;
    let _: String = it.newest_task_id;
}

fn requeued(it: Requeued) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Default + Eq)) {}
    traits(&it);

    let _: u64 = it.tasks;
    let _: Vec<String> = it.duplicates;
    let _: Vec<String> = it.superseded;
}
