//! A queue's figures and its history.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::time::{Duration, SystemTime};

use taskrunner::election;
use taskrunner::runner::{
    HistoryPoint, HistorySpan, LimitInfo, Load, Measurement, QueueHistory, Stats, TaskHistory, TaskTiming,
};

use crate::frozen::api::AutoTraits;

fn stats(it: Stats) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq)) {}
    traits(&it);

    let _: bool = it.has_group;
    let _: u64 = it.length;
    let _: bool = it.length_is_estimate;
    let _: u64 = it.pending;
    let _: u64 = it.failing;
    let _: Option<Duration> = it.oldest;
    let _: u64 = it.delayed;
    let _: Option<SystemTime> = it.next_due;
    let _: u64 = it.dead_letters;
    let _: u32 = it.instances;
    let _: u32 = it.workers;
    let _: Option<election::Leader> = it.leader;
    let _: Duration = it.average;
    let _: Duration = it.predicted_wait;
    let _: BTreeMap<String, TaskTiming> = it.timings;
    let _: String = it.queue;
    let _: bool = it.is_paused;
    let _: Option<SystemTime> = it.paused_since;
    let _: u64 = it.running;
    let _: u64 = it.waiting;
    let _: Option<Duration> = it.longest_wait;
    let _: u64 = it.unhandled;
    let _: u64 = it.limited;
    let _: Vec<LimitInfo> = it.limits;
    let _: Option<SystemTime> = it.last_dead_letter;
    let _: u32 = it.queue_workers;
    let _: Option<Duration> = it.stalled;
    let _: fn(&Stats) -> bool = Stats::is_served;
    let _: fn(&Stats) -> bool = Stats::is_stalled;
    let _: u64 = it.outbox;
}

fn limit_info(it: LimitInfo) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq + Display)) {}
    traits(&it);

    let _: String = it.task;
    let _: bool = it.per_key;
    let _: u32 = it.count;
    let _: Option<Duration> = it.period;
    let _: Option<u32> = it.burst;
    let _: u64 = it.limited;
    let _: u64 = it.admitted;
    let _: SystemTime = it.declared_at;
    let _: fn(&LimitInfo) -> &'static str = LimitInfo::kind;
    let _: bool = it.coalesces;
    let _: Option<(Duration, Duration)> = it.debounce;
}

fn task_timing(it: TaskTiming) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Default + Eq)) {}
    traits(&it);

    let _: u64 = it.sum_ms;
    let _: u64 = it.count;
    let _: fn(&TaskTiming) -> Duration = TaskTiming::average;
}

fn load(it: Load) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq)) {}
    traits(&it);

    let _: u64 = it.length;
    let _: bool = it.length_is_estimate;
    let _: Duration = it.average;
    let _: u32 = it.instances;
    let _: u32 = it.workers;
    let _: u32 = it.configured;
}

fn measurement(it: Measurement) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq)) {}
    traits(&it);

    let _: BTreeMap<String, TaskTiming> = it.timings;
    let _: u64 = it.length;
    let _: bool = it.length_is_estimate;
    let _: u32 = it.instances;
    let _: u32 = it.workers;
    let _: Duration = it.predicted_wait;
}

fn queue_history(it: QueueHistory) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: Duration = it.step;
    let _: Vec<HistoryPoint> = it.points;
    let _: fn(&QueueHistory) -> Option<&HistoryPoint> = QueueHistory::growing_since;
    let _: Vec<TaskHistory> = it.tasks;
}

fn history_span(it: HistorySpan) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq + Hash)) {}
    traits(&it);

    let _: [HistorySpan; 2] = [HistorySpan::Hour, HistorySpan::Day];
}

fn history_point(it: HistoryPoint) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq)) {}
    traits(&it);

    let _: SystemTime = it.start;
    let _: Option<u64> = it.succeeded;
    let _: Option<u64> = it.failed;
    let _: Option<u64> = it.depth;
}

fn task_history(it: TaskHistory) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Default + Eq)) {}
    traits(&it);

    let _: String = it.task;
    let _: u64 = it.succeeded;
    let _: u64 = it.failed;
    let _: Duration = it.average;
    let _: Duration = it.longest;
    let _: Option<SystemTime> = it.last_success;
    let _: u64 = it.expired;
    let _: u64 = it.replaced;
}
