//! Every new item of the library. The check is that this file compiles.

use std::cell::Cell;
use std::io;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use taskrunner::election::{Builder, Error, Leadership, ShardsBuilder, WorkResult};

use super::HOUR;

type Job = fn(Leadership) -> WorkResult;

fn every(elector: fn() -> Builder, boxed: Box<dyn FnMut(Leadership) -> WorkResult + Send>) {
    let _: fn(Builder, Duration, Job) -> Builder = Builder::every;
    // A job may change its state, which need not be `Sync`.
    let mut runs = Cell::new(0);
    let _: [Builder; 6] = [
        elector().every(HOUR, boxed),
        elector().every(HOUR, |_| Ok(())),
        elector().every(HOUR, |_| Err("refused".into())),
        elector().every(HOUR, |leadership| Ok(leadership.check()?)),
        elector().every(HOUR, |_| Ok(anyhow::Ok(())?)),
        elector().every(HOUR, move |_| Ok(*runs.get_mut() += 1)),
    ];
}

fn spawn(leadership: &Leadership, boxed: Box<dyn FnOnce(Leadership) -> WorkResult + Send>) {
    let _: fn(&Leadership, Job) = Leadership::spawn;
    leadership.spawn(boxed);
    leadership.spawn(|_| Ok(()));
    leadership.spawn(|_| Err("refused".into()));
    leadership.spawn(|leadership| {
        loop {
            leadership.sleep(HOUR)?
        }
    });
}

fn spawn_from_a_callback(elector: Builder, shards: ShardsBuilder, job: Job) {
    let _: Builder = elector.on_promote(move |leadership| leadership.spawn(job));
    let _: ShardsBuilder = shards.on_promote(move |_, leadership| leadership.spawn(job));
}

fn io_errors(leadership: Leadership) -> io::Result<()> {
    let _: fn(Error) -> io::Error = io::Error::from;
    Ok(leadership.check()?)
}

fn start<T: Send + 'static>(result: T) -> io::Result<JoinHandle<T>> {
    thread::Builder::new().spawn(|| result)
}

fn a_stop_that_joins_a_thread(elector: fn() -> Builder, shards: fn() -> ShardsBuilder) {
    let _: [Builder; 5] = [
        elector().service(|_| start(()), JoinHandle::join),
        elector().service(|_| start(()), |thread| thread.join()),
        elector().service(|_| start(io::Result::Ok(())), |thread| thread.join()),
        elector().service(|_| start(anyhow::Ok(())), |thread| thread.join()),
        elector().service(|_| start(WorkResult::Ok(())), |thread| thread.join()),
    ];
    let _: [ShardsBuilder; 5] = [
        shards().service(|_, _| start(()), JoinHandle::join),
        shards().service(|_, _| start(()), |thread| thread.join()),
        shards().service(|_, _| start(io::Result::Ok(())), |thread| thread.join()),
        shards().service(|_, _| start(anyhow::Ok(())), |thread| thread.join()),
        shards().service(|_, _| start(WorkResult::Ok(())), |thread| thread.join()),
    ];
}
