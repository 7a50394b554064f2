//! What handlers, middleware and callbacks get and return.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::fmt::Debug;
use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde::de::DeserializeOwned;
use taskrunner::crossbeam_channel::Receiver;
use taskrunner::runner::{
    AnyTask, BatchInfo, Client, Context, Error, FailedTask, Next, Retry, Task, TaskResult,
};

fn context(it: Context) {
    fn traits(_: &(impl Send + Sync + Unpin + Debug)) {}
    traits(&it);

    let _: fn(&Context) -> &str = Context::id;
    let _: fn(&Context) -> &str = Context::task;
    let _: fn(&Context) -> u32 = Context::attempt;
    let _: fn(&Context) -> Option<SystemTime> = Context::due;
    let _: fn(&Context) -> bool = Context::is_leader;
    let _: fn(&Context) -> Option<std::time::Instant> = Context::deadline;
    let _: fn(&Context) -> bool = Context::is_cancelled;
    let _: fn(&Context) -> &Receiver<()> = Context::cancelled;
    let _: fn(&Context, Duration) -> Result<(), Error> = Context::sleep;
    let _: fn(Context, u32) -> Context = Context::with_attempt;
    let _: fn(Context, SystemTime) -> Context = Context::with_due;
    let _: fn(Context) -> Context = Context::with_cancellation;
    let _: fn(&Context) -> &str = Context::queue;
    let _: for<'a> fn(&'a Context, &str) -> Option<&'a str> = Context::header;
    let _: fn(&Context) -> &BTreeMap<String, String> = Context::headers;
    let _: fn(&Context) -> &Client = Context::client;
    let _: fn(Context, &Client) -> Context = Context::with_client;
    let _: fn(Context, &str) -> Context = Context::with_queue;
    let _: fn(&Context, u64, u64) -> Result<(), Error> = Context::report_progress;
    let _: fn(&Context) -> Option<&str> = Context::batch_id;
    let _: fn(&Context) -> Option<BatchInfo> = Context::finished_batch;
    let _: fn(&Context) -> bool = Context::is_last_attempt;

    fn for_test(task: impl Into<AnyTask>) -> Context {
        Context::for_test(task)
    }
    fn with_header(it: Context, name: impl Into<String>, value: impl Into<String>) -> Context {
        Context::with_header(it, name, value)
    }
    fn save_checkpoint(it: &Context, cursor: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        Context::save_checkpoint(it, cursor)
    }
    fn checkpoint<T: DeserializeOwned>(it: &Context) -> Result<Option<T>, Error> {
        Context::checkpoint::<T>(it)
    }
    fn then<P, B>(it: &Context, task: impl Into<Task<P>>, payload: &B) -> Result<(), Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Context::then::<P, B>(it, task, payload)
    }
    fn then_after<P: Borrow<B>, B: Serialize + ?Sized>(
        it: &Context,
        task: impl Into<Task<P>>,
        payload: &B,
        delay: Duration,
    ) -> Result<(), Error> {
        Context::then_after::<P, B>(it, task, payload, delay)
    }
    fn interruptible<T, E>(
        it: &Context,
        call: impl FnOnce() -> Result<T, E>,
        interrupt: impl FnMut() + Send,
    ) -> Result<Result<T, E>, Error> {
        Context::interruptible::<T, E>(it, call, interrupt)
    }
}

fn task_result(it: TaskResult) -> Result<(), Box<dyn StdError + Send + Sync>> {
    it
}

fn retry(it: Retry) {
    fn traits(_: &(impl Send + Sync + Unpin + StdError)) {}
    traits(&it);

    let _: fn(Duration) -> Retry = Retry::postpone;
    let _: fn(&Retry) -> &(dyn StdError + Send + Sync + 'static) = Retry::get_ref;

    fn after(delay: Duration, error: impl Into<Box<dyn StdError + Send + Sync>>) -> Retry {
        Retry::after(delay, error)
    }
    fn never(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Retry {
        Retry::never(error)
    }
}

fn next<'a>(it: Next<'a>) {
    fn traits(_: &(impl Unpin + Debug)) {}
    traits(&it);

    fn payload<'a>(it: &Next<'a>) -> &'a str {
        Next::<'a>::payload(it)
    }
    fn run<'a>(it: Next<'a>) -> TaskResult {
        Next::<'a>::run(it)
    }
}

fn failed_task<'a>(it: FailedTask<'a>) {
    fn traits(_: &(impl Send + Sync + Unpin + Debug)) {}
    traits(&it);

    fn id<'a>(it: &FailedTask<'a>) -> &'a str {
        FailedTask::<'a>::id(it)
    }
    fn name<'a>(it: &FailedTask<'a>) -> Option<&'a str> {
        FailedTask::<'a>::name(it)
    }
    fn payload<'a>(it: &FailedTask<'a>) -> Option<&'a str> {
        FailedTask::<'a>::payload(it)
    }
    fn message<'a>(it: &FailedTask<'a>) -> Option<&'a [u8]> {
        FailedTask::<'a>::message(it)
    }
    fn attempts<'a>(it: &FailedTask<'a>) -> u32 {
        FailedTask::<'a>::attempts(it)
    }
    fn error<'a>(it: &FailedTask<'a>) -> &'a Error {
        FailedTask::<'a>::error(it)
    }
    fn queue<'a>(it: &FailedTask<'a>) -> &'a str {
        FailedTask::<'a>::queue(it)
    }
    fn headers<'a, 'b>(it: &'b FailedTask<'a>) -> &'b BTreeMap<String, String> {
        FailedTask::<'a>::headers(it)
    }
}
