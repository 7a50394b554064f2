//! The inspector, and the descriptions of tasks.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use taskrunner::runner::{
    DelayedTaskInfo, Error, FailingTask, FinalState, FinishedTask, Inspector, InstanceInfo, LimitInfo,
    Progress, QueueInfo, Snapshot, Stats, TaskInfo, TaskLookup, TaskPage, TaskQuery, TaskState,
};

use crate::frozen::api::AutoTraits;

fn inspector(it: Inspector) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug)) {}
    traits(&it);

    let _: fn(&Inspector) -> Result<bool, Error> = Inspector::group_exists;
    let _: fn(&Inspector) -> Result<Vec<String>, Error> = Inspector::queue_names;
    let _: fn(&Inspector) -> Result<Vec<QueueInfo>, Error> = Inspector::queues;
    let _: fn(&Inspector) -> Result<Vec<InstanceInfo>, Error> = Inspector::instances;
    let _: fn(&Inspector, &str, &str) -> Result<Option<TaskInfo>, Error> = Inspector::task;
    let _: fn(&Inspector, &str, &str, Duration) -> Result<TaskLookup, Error> = Inspector::task_within;
    let _: fn(&Inspector, &str, &TaskQuery) -> Result<TaskPage, Error> = Inspector::list;
    let _: fn(&Inspector, &str) -> Result<bool, Error> = Inspector::pause;
    let _: fn(&Inspector, &str) -> Result<bool, Error> = Inspector::resume;
    let _: fn(&Inspector, &str) -> Result<u64, Error> = Inspector::hand_over;
    let _: fn(&Inspector) -> Result<Snapshot, Error> = Inspector::snapshot;
    let _: fn(&Inspector, &str, &str) -> Result<Option<FinishedTask>, Error> = Inspector::finished;

    fn purge(
        it: &Inspector,
        queue: &str,
        states: &[TaskState],
        progress: impl FnMut(u64),
    ) -> Result<u64, Error> {
        Inspector::purge(it, queue, states, progress)
    }
    fn admit_all(it: &Inspector, queue: &str, progress: impl FnMut(u64)) -> Result<u64, Error> {
        Inspector::admit_all(it, queue, progress)
    }
}

fn queue_info(it: QueueInfo) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq)) {}
    traits(&it);

    let _: String = it.name;
    let _: Stats = it.stats;
}

fn instance_info(it: InstanceInfo) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: String = it.id;
    let _: String = it.host;
    let _: u32 = it.workers;
    let _: bool = it.is_leader;
    let _: Vec<String> = it.queues;
    let _: Vec<TaskInfo> = it.running;
}

fn task_query(it: TaskQuery) {
    fn traits(_: &(impl AutoTraits + Clone + Debug)) {}
    traits(&it);

    let _: fn(TaskState) -> TaskQuery = TaskQuery::new;
    let _: fn(TaskQuery, u32) -> TaskQuery = TaskQuery::limit;

    fn task(it: TaskQuery, name: impl Into<String>) -> TaskQuery {
        TaskQuery::task(it, name)
    }
    fn after(it: TaskQuery, cursor: impl Into<String>) -> TaskQuery {
        TaskQuery::after(it, cursor)
    }
}

fn task_page(it: TaskPage) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: Vec<TaskInfo> = it.tasks;
    let _: Option<String> = it.next;
}

fn task_lookup(it: TaskLookup) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: fn(Box<TaskInfo>) -> TaskLookup = TaskLookup::Found;
    let _: TaskLookup = TaskLookup::NotFound;
    let _: TaskLookup = TaskLookup::Unfinished;
    if let TaskLookup::Found(_) | TaskLookup::NotFound | TaskLookup::Unfinished = it {}
}

fn task_info(it: TaskInfo) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: String = it.queue;
    let _: String = it.id;
    let _: TaskState = it.state;
    let _: Option<String> = it.task;
    let _: Option<String> = it.payload;
    let _: BTreeMap<String, String> = it.headers;
    let _: u32 = it.attempts;
    let _: Option<String> = it.error;
    let _: Option<SystemTime> = it.since;
    let _: Option<SystemTime> = it.due;
    let _: Option<String> = it.host;
    let _: Option<String> = it.dead_letter_id;
    let _: Option<LimitInfo> = it.limit;
    let _: Option<String> = it.limit_key;
    let _: Option<String> = it.waits_for;
    let _: Option<String> = it.batch;
    let _: Option<Progress> = it.progress;
    let _: Option<String> = it.checkpoint;
    let _: Option<String> = it.idempotency_key;
    let _: Option<SystemTime> = it.expires_at;
    let _: Option<SystemTime> = it.started;
    let _: fn(&TaskInfo) -> Option<String> = TaskInfo::error_pattern;
}

fn task_state(it: TaskState) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq + Hash + Display + FromStr<Err = Error>)) {}
    traits(&it);

    let _: [TaskState; 7] = [
        TaskState::Waiting,
        TaskState::Running,
        TaskState::Unhandled,
        TaskState::Delayed,
        TaskState::Failing,
        TaskState::Dead,
        TaskState::Limited,
    ];
    const _: &[TaskState] = TaskState::ALL;
    const _: &[TaskState] = TaskState::QUEUED;
    let _: fn(TaskState) -> &'static str = TaskState::as_str;
}

fn progress(it: Progress) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq)) {}
    traits(&it);

    let _: u64 = it.done;
    let _: u64 = it.total;
}

fn delayed_task_info(it: DelayedTaskInfo) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: Option<String> = it.task;
    let _: Option<String> = it.id;
    let _: Option<SystemTime> = it.due;
    let _: Option<String> = it.payload;
    let _: String = it.entry;
}

fn failing_task(it: FailingTask) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: String = it.id;
    let _: Option<String> = it.task;
    let _: u32 = it.attempts;
    let _: String = it.error;
    let _: Option<SystemTime> = it.due;
    let _: Option<String> = it.payload;
}

fn finished_task(it: FinishedTask) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: (FinalState, u32, SystemTime) = (it.state, it.attempts, it.finished_at);
    let _: [Option<String>; 3] = [it.task, it.payload, it.host];
    let _: [Option<SystemTime>; 2] = [it.dispatched_at, it.started_at];
}

fn final_state(it: FinalState) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq + Hash + Display)) {}
    traits(&it);

    let _: [FinalState; 4] =
        [FinalState::Succeeded, FinalState::Cancelled, FinalState::Replaced, FinalState::Expired];
    let _: fn(FinalState) -> &'static str = FinalState::as_str;
}
