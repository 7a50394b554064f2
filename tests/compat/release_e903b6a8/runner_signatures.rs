//! Every item that is new in `taskrunner::runner`, a function for each type. The check is that this file compiles.
//!
//! A generic function is called from one with the same bounds, so a bound may become looser but not stricter.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde::de::DeserializeOwned;
use taskrunner::election::{self, Finding, GroupStatus, Leadership, ShardsInspection, WorkResult};
use taskrunner::runner::{
    AnyTask, Batch, Builder, Client, ClientBuilder, Completion, Context, Dispatch, Dispatched, Error,
    GroupSnapshot, Inspector, LimitInfo, Monitor, Problem, ProblemKind, Queue, QueueHistory, QueueSnapshot,
    Severity, Snapshot, Stats, Task, TaskHistory, TaskInfo, TaskWithResult, TestClient,
};

use super::{AutoTraits, counts_from_zero};

type Headers = BTreeMap<String, String>;

fn batch() {
    fn add_after<P: Borrow<B>, B: Serialize + ?Sized>(
        it: &mut Batch,
        task: impl Into<Task<P>>,
        payload: &B,
        delay: Duration,
    ) -> Result<String, Error> {
        Batch::add_after::<P, B>(it, task, payload, delay)
    }
}

fn builder() {
    let _: fn(Builder) -> Result<TestClient, Error> = Builder::for_test;
    fn on_dispatch(it: Builder, hook: impl Fn(&str, &mut Headers) + Send + Sync + 'static) -> Builder {
        Builder::on_dispatch(it, hook)
    }
}

fn client() {
    let _: fn(&Client, &str) -> Result<Dispatched, Error> = Client::send_text;
    fn relay<Id, E, F>(
        it: &Client,
        leadership: &Leadership,
        select: impl FnMut(usize) -> Result<Vec<(Id, String)>, E>,
        delete: impl FnMut(&[Id]) -> Result<(), F>,
    ) -> WorkResult
    where
        E: Into<Box<dyn StdError + Send + Sync>>,
        F: Into<Box<dyn StdError + Send + Sync>>,
    {
        Client::relay::<Id, E, F>(it, leadership, select, delete)
    }
}

fn client_builder() {
    fn on_dispatch(
        it: ClientBuilder,
        hook: impl Fn(&str, &mut Headers) + Send + Sync + 'static,
    ) -> ClientBuilder {
        ClientBuilder::on_dispatch(it, hook)
    }
}

fn context() {
    let _: fn(&Context) -> bool = Context::is_last_attempt;
    fn then_after<P: Borrow<B>, B: Serialize + ?Sized>(
        it: &Context,
        task: impl Into<Task<P>>,
        payload: &B,
        delay: Duration,
    ) -> Result<(), Error> {
        Context::then_after::<P, B>(it, task, payload, delay)
    }
}

fn dispatch<'a, T>() {
    let _: fn(Dispatch<'a, T>, SystemTime) -> Dispatch<'a, T> = Dispatch::expires_at;
    fn idempotency_key<T>(it: Dispatch<'_, T>, key: impl Into<String>, window: Duration) -> Dispatch<'_, T> {
        Dispatch::idempotency_key(it, key, window)
    }
    fn typed_to_text<P: Borrow<B>, B: Serialize + ?Sized>(
        it: &Dispatch<'_, Task<P>>,
        payload: &B,
    ) -> Result<String, Error> {
        Dispatch::<Task<P>>::to_text::<B>(it, payload)
    }
    fn to_text<B: Serialize + ?Sized>(it: &Dispatch<'_, AnyTask>, payload: &B) -> Result<String, Error> {
        Dispatch::<AnyTask>::to_text::<B>(it, payload)
    }
}

fn group_snapshot(it: GroupSnapshot) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug)) {}
    traits(&it);
    let _: GroupStatus = it.status;
    let _: Option<ShardsInspection> = it.shards;
    let _: BTreeMap<String, Result<QueueSnapshot, Error>> = it.queues;
}

fn inspector() {
    let _: fn(&Inspector, &str) -> Result<u64, Error> = Inspector::hand_over;
    let _: fn(&Inspector) -> Result<Snapshot, Error> = Inspector::snapshot;
}

fn limit_info(it: LimitInfo) {
    let _: bool = it.coalesces;
    let _: Option<(Duration, Duration)> = it.debounce;
}

fn monitor() {
    let _: fn(&Monitor) -> Result<Snapshot, election::Error> = Monitor::snapshot;
    let _: fn(&Monitor, &str) -> Result<Snapshot, election::Error> = Monitor::snapshot_of;
}

fn problem(it: Problem) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: ProblemKind = it.kind;
    let _: Severity = it.severity;
    let _: Option<String> = it.group;
    let _: Option<String> = it.queue;
    let _: Option<String> = it.task_id;
    let _: Option<SystemTime> = it.since;
    let _: String = it.summary;
    let _: String = it.cause;
    let _: Option<String> = it.error;
    let _: String = it.advice;
    let _: Option<String> = it.command;
}

/// problems.rs has the variants.
fn problem_kind(it: ProblemKind) {
    fn traits(_: &(impl AutoTraits + Clone + Copy + Debug + Eq + Ord + Hash + Display)) {}
    traits(&it);
    let _: fn(ProblemKind) -> &'static str = ProblemKind::as_str;
}

fn queue() {
    let _: fn(Queue, u32) -> Queue = Queue::max_workers;
}

fn queue_history(it: QueueHistory) {
    let _: Vec<TaskHistory> = it.tasks;
}

fn queue_snapshot(it: QueueSnapshot) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug)) {}
    traits(&it);
    let _: Stats = it.stats;
    let _: Option<Duration> = it.longest_limited_wait;
}

fn severity(it: Severity) {
    fn traits(_: &(impl AutoTraits + Clone + Copy + Debug + Eq + Ord + Hash + Display)) {}
    traits(&it);
    const _: () = assert!(counts_from_zero(&[Severity::Warning as u8, Severity::Critical as u8]));
    let _: fn(Severity) -> &'static str = Severity::as_str;
}

fn snapshot(it: Snapshot) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug)) {}
    traits(&it);
    let _: Vec<GroupSnapshot> = it.groups;
    let _: Result<Vec<Finding>, election::Error> = it.server;
    let _: fn(Snapshot, Duration) -> Snapshot = Snapshot::stuck_after;
    let _: fn(&Snapshot) -> Vec<Problem> = Snapshot::problems;
}

fn stats(it: Stats) {
    let _: u64 = it.outbox;
}

fn task<P>() {
    let _: fn(Task<P>, Duration, Duration) -> Task<P> = Task::debounce;
    fn coalesce_by<P: DeserializeOwned>(
        it: Task<P>,
        key: impl Fn(&P) -> String + Send + Sync + 'static,
    ) -> Task<P> {
        Task::coalesce_by(it, key)
    }
}

fn task_history(it: TaskHistory) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Default + PartialEq + Eq)) {}
    traits(&it);
    let _: String = it.task;
    let _: u64 = it.succeeded;
    let _: u64 = it.failed;
    let _: Duration = it.average;
    let _: Duration = it.longest;
    let _: Option<SystemTime> = it.last_success;
}

fn task_info(it: TaskInfo) {
    let _: Option<String> = it.idempotency_key;
    let _: Option<SystemTime> = it.expires_at;
    let _: Option<SystemTime> = it.started;
    let _: fn(&TaskInfo) -> Option<String> = TaskInfo::error_pattern;
}

fn task_with_result<P, R: DeserializeOwned>() {
    type Waited<R> = Result<Option<Completion<R>>, Error>;
    let _: fn(&TaskWithResult<P, R>, &Client, &Dispatched, Duration) -> Waited<R> = TaskWithResult::wait_for;
}

fn test_client() {
    let _: fn(&TestClient) -> Result<usize, Error> = TestClient::run_all;
    fn on_dispatch(it: TestClient, hook: impl Fn(&str, &mut Headers) + Send + Sync + 'static) -> TestClient {
        TestClient::on_dispatch(it, hook)
    }
}
