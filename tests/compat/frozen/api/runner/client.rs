//! A client and its options.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::fmt::{Debug, Display};
use std::time::{Duration, SystemTime};

use serde::Serialize;
use taskrunner::election::{self, Leadership, WorkResult};
use taskrunner::runner::{
    AnyTask, Batch, BatchInfo, Cancellation, Client, ClientBuilder, Completion, DeadLetter, DeadLetterFilter,
    DeadLetterSummary, DelayedTask, DelayedTaskInfo, Dispatch, Dispatched, Error, FailingTask, HistorySpan,
    Inspector, LegacyQueue, Migrated, Queue, QueueHistory, Requeued, Schedule, ScheduleInfo, Stats, Task,
};

use super::Headers;
use crate::frozen::api::AutoTraits;

fn client_builder(it: ClientBuilder) {
    fn traits(_: &(impl Send + Sync + Unpin + Debug)) {}
    traits(&it);

    let _: fn(ClientBuilder, Queue) -> ClientBuilder = ClientBuilder::queue;
    let _: fn(ClientBuilder, Duration) -> ClientBuilder = ClientBuilder::call_limit;
    let _: fn(ClientBuilder) -> Result<Client, Error> = ClientBuilder::connect;
    let _: fn(ClientBuilder, u32) -> ClientBuilder = ClientBuilder::wait_for_replicas;
    let _: fn(ClientBuilder, u32) -> ClientBuilder = ClientBuilder::max_connections;

    fn task(it: ClientBuilder, task: impl Into<AnyTask>) -> ClientBuilder {
        ClientBuilder::task(it, task)
    }
    fn on_dispatch(
        it: ClientBuilder,
        hook: impl Fn(&str, &mut Headers) + Send + Sync + 'static,
    ) -> ClientBuilder {
        ClientBuilder::on_dispatch(it, hook)
    }
}

fn client(it: Client) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug)) {}
    traits(&it);

    let _: fn(&Client, &str) -> Result<Cancellation, Error> = Client::cancel;
    let _: fn(&Client, &DelayedTask) -> Result<bool, Error> = Client::cancel_delayed;
    let _: fn(&Client, &str) -> Result<bool, Error> = Client::cancel_entry;
    let _: fn(&Client) -> Result<Stats, Error> = Client::stats;
    let _: fn(&Client, u32) -> Result<Vec<DelayedTaskInfo>, Error> = Client::delayed;
    let _: fn(&Client, u32) -> Result<Vec<FailingTask>, Error> = Client::failing;
    let _: fn(&Client, Option<&str>) -> Result<u64, Error> = Client::retry_now;
    let _: fn(&Client, &DeadLetterFilter, u32) -> Result<Vec<DeadLetter>, Error> = Client::dead_letters;
    let _: fn(&Client, &DeadLetterFilter) -> Result<BTreeMap<String, u64>, Error> =
        Client::count_dead_letters;
    let _: fn(&Client, &DeadLetterFilter) -> Result<Requeued, Error> = Client::requeue;
    let _: fn(&Client, &DeadLetterFilter) -> Result<u64, Error> = Client::delete_dead_letters;
    let _: fn(&Client) -> Result<Vec<ScheduleInfo>, Error> = Client::schedules;
    let _: fn(&Client, &str) -> Result<String, Error> = Client::run_schedule;
    let _: fn(&Client, &str) -> Result<(), Error> = Client::pause_schedule;
    let _: fn(&Client, &str) -> Result<(), Error> = Client::resume_schedule;
    let _: for<'a> fn(&'a Client, &str) -> Dispatch<'a, AnyTask> = Client::prepare;
    let _: fn(&Client, &str) -> Result<bool, Error> = Client::retry_task;
    let _: fn(&Client, &mut DeadLetterSummary, Duration) -> Result<(), Error> =
        Client::summarize_dead_letters;
    let _: fn(&Client, &str) -> Result<Client, Error> = Client::for_queue;
    let _: fn(&Client) -> &str = Client::queue_name;
    let _: fn(&Client, HistorySpan) -> Result<QueueHistory, Error> = Client::history;
    let _: fn(&Client) -> Inspector = Client::inspector;
    let _: fn(&Client) -> Result<Option<LegacyQueue>, Error> = Client::legacy_queue;
    let _: fn(&Client) -> Result<Migrated, Error> = Client::migrate;
    let _: fn(&Client, &str) -> Result<bool, Error> = Client::cancel_batch;
    let _: fn(&Client, &str) -> Result<Option<BatchInfo>, Error> = Client::batch_info;
    let _: fn(&Client, u32) -> Result<Vec<BatchInfo>, Error> = Client::unfinished_batches;
    let _: fn(&Client, &str, Duration) -> Result<Option<BatchInfo>, Error> = Client::wait_for_batch;
    let _: fn(&Client, &str) -> Result<Option<Completion<String>>, Error> = Client::result_json;
    let _: fn(&Client, &str) -> Result<Dispatched, Error> = Client::send_text;
    let _: fn(&Client, &str) -> Result<bool, Error> = Client::remove_schedule;
    let _: fn(&Client, &str) -> Result<Option<ScheduleInfo>, Error> = Client::schedule;
    let _: fn(&Client, &str, usize) -> Result<Vec<ScheduleInfo>, Error> = Client::schedules_after;

    fn builder<S>(store: S, group: impl Into<String>) -> ClientBuilder
    where
        S: TryInto<election::RedisStore>,
        S::Error: Into<election::Error>,
    {
        Client::builder::<S>(store, group)
    }
    fn dispatch(it: &Client, task: &str, payload: &(impl Serialize + ?Sized)) -> Result<String, Error> {
        Client::dispatch(it, task, payload)
    }
    fn dispatch_many(
        it: &Client,
        task: &str,
        payloads: impl IntoIterator<Item = impl Serialize>,
    ) -> Vec<Result<String, Error>> {
        Client::dispatch_many(it, task, payloads)
    }
    fn dispatch_after(
        it: &Client,
        task: &str,
        payload: &(impl Serialize + ?Sized),
        delay: Duration,
    ) -> Result<DelayedTask, Error> {
        Client::dispatch_after(it, task, payload, delay)
    }
    fn dispatch_at(
        it: &Client,
        task: &str,
        payload: &(impl Serialize + ?Sized),
        time: SystemTime,
    ) -> Result<DelayedTask, Error> {
        Client::dispatch_at(it, task, payload, time)
    }
    fn batch<P, B>(it: &Client, final_task: impl Into<Task<P>>, payload: &B) -> Result<Batch, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Client::batch::<P, B>(it, final_task, payload)
    }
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
    fn set_schedule(
        it: &Client,
        task: impl Into<AnyTask>,
        payload: &(impl Serialize + ?Sized),
        schedule: Schedule,
    ) -> Result<(), Error> {
        Client::set_schedule(it, task, payload, schedule)
    }
}

fn cancellation(it: Cancellation) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq)) {}
    traits(&it);

    let (Cancellation::Removed | Cancellation::Requested | Cancellation::NotFound) = it;
}

fn legacy_queue(it: LegacyQueue) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq + Display)) {}
    traits(&it);

    let _: u64 = it.tasks;
    let _: u64 = it.dead_letters;
    let _: Option<String> = it.used_by;
    let _: Option<String> = it.command;
}

fn migrated(it: Migrated) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Default + Eq + Display)) {}
    traits(&it);

    let _: u64 = it.tasks;
    let _: u64 = it.dead_letters;
}
