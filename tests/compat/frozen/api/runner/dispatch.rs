//! Dispatches with options, their receipts, and batches.

use std::borrow::Borrow;
use std::fmt::Debug;
use std::time::{Duration, SystemTime};

use serde::Serialize;
use taskrunner::runner::{AnyTask, Batch, BatchInfo, DelayedTask, Dispatch, Dispatched, Error, Task};

use crate::frozen::api::AutoTraits;

fn dispatch<'a, T>(it: Dispatch<'a, T>) {
    fn traits(_: &(impl Send + Sync + Unpin + Debug)) {}
    traits(&it);

    let _: fn(Dispatch<'a, T>, SystemTime) -> Dispatch<'a, T> = Dispatch::expires_at;

    fn queue<'a, T>(it: Dispatch<'a, T>, name: impl Into<String>) -> Dispatch<'a, T> {
        Dispatch::<'a, T>::queue(it, name)
    }
    fn delay<'a, T>(it: Dispatch<'a, T>, delay: Duration) -> Dispatch<'a, T> {
        Dispatch::<'a, T>::delay(it, delay)
    }
    fn at<'a, T>(it: Dispatch<'a, T>, time: SystemTime) -> Dispatch<'a, T> {
        Dispatch::<'a, T>::at(it, time)
    }
    fn header<'a, T>(
        it: Dispatch<'a, T>,
        name: impl Into<String>,
        value: impl Into<String>,
    ) -> Dispatch<'a, T> {
        Dispatch::<'a, T>::header(it, name, value)
    }
    fn headers<'a, T>(
        it: Dispatch<'a, T>,
        headers: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Dispatch<'a, T> {
        Dispatch::<'a, T>::headers(it, headers)
    }
    fn send<P, B>(it: &Dispatch<'_, Task<P>>, payload: &B) -> Result<Dispatched, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Dispatch::<'_, Task<P>>::send::<B>(it, payload)
    }
    fn send_many<P>(
        it: &Dispatch<'_, Task<P>>,
        payloads: impl IntoIterator<Item = impl Borrow<P>>,
    ) -> Vec<Result<Dispatched, Error>>
    where
        P: Serialize,
    {
        Dispatch::<'_, Task<P>>::send_many(it, payloads)
    }
    fn send_by_name<B: Serialize + ?Sized>(
        it: &Dispatch<'_, AnyTask>,
        payload: &B,
    ) -> Result<Dispatched, Error> {
        Dispatch::<'_, AnyTask>::send::<B>(it, payload)
    }
    fn send_many_by_name<B: Serialize>(
        it: &Dispatch<'_, AnyTask>,
        payloads: impl IntoIterator<Item = B>,
    ) -> Vec<Result<Dispatched, Error>> {
        Dispatch::<'_, AnyTask>::send_many::<B>(it, payloads)
    }
    fn batch<P, B>(it: &Dispatch<'_, Task<P>>, payload: &B) -> Result<Batch, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Dispatch::<'_, Task<P>>::batch::<B>(it, payload)
    }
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

fn dispatched(it: Dispatched) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: fn(&Dispatched) -> &str = Dispatched::id;
    let _: fn(&Dispatched) -> &str = Dispatched::queue;
    let _: fn(&Dispatched) -> Option<&DelayedTask> = Dispatched::delayed;
}

fn delayed_task(it: DelayedTask) {
    fn traits(_: &(impl AutoTraits + Clone + Eq + Debug)) {}
    traits(&it);

    let _: fn(&DelayedTask) -> &str = DelayedTask::id;
    let _: fn(&DelayedTask) -> SystemTime = DelayedTask::due;
    let _: fn(&DelayedTask) -> &str = DelayedTask::entry;
    let _: fn(&DelayedTask) -> &str = DelayedTask::queue;
}

fn batch(it: Batch) {
    fn traits(_: &(impl Send + Sync + Unpin + Debug)) {}
    traits(&it);

    let _: fn(&Batch) -> &str = Batch::id;
    let _: fn(&mut Batch) -> Result<(), Error> = Batch::seal;

    fn add<P, B>(it: &mut Batch, task: impl Into<Task<P>>, payload: &B) -> Result<String, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        Batch::add::<P, B>(it, task, payload)
    }
    fn add_many<P: Serialize>(
        it: &mut Batch,
        task: impl Into<Task<P>>,
        payloads: impl IntoIterator<Item = impl Borrow<P>>,
    ) -> Result<Vec<String>, Error> {
        Batch::add_many::<P>(it, task, payloads)
    }
    fn add_after<P: Borrow<B>, B: Serialize + ?Sized>(
        it: &mut Batch,
        task: impl Into<Task<P>>,
        payload: &B,
        delay: Duration,
    ) -> Result<String, Error> {
        Batch::add_after::<P, B>(it, task, payload, delay)
    }
}

fn batch_info(it: BatchInfo) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Default + Eq)) {}
    traits(&it);

    let _: String = it.id;
    let _: String = it.queue;
    let _: Option<u64> = it.total;
    let _: u64 = it.succeeded;
    let _: u64 = it.dead;
    let _: u64 = it.cancelled;
    let _: bool = it.is_cancelled;
    let _: bool = it.is_abandoned;
    let _: bool = it.is_finished;
    let _: Option<String> = it.final_task_id;
}
