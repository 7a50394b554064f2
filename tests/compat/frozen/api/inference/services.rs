//! What a service's `start` and `stop` may return.

use std::error::Error as StdError;
use std::io;
use std::rc::Rc;
use std::thread::{self, JoinHandle};

use taskrunner::election::{Builder, Leadership, ShardsBuilder, WorkResult};

/// It is not `Send`.
struct Consumer(Rc<str>);

impl Consumer {
    fn start(_: Leadership) -> io::Result<Self> {
        Ok(Self("orders".into()))
    }

    fn start_on(topic: &str, _: Leadership) -> io::Result<Self> {
        Ok(Self(topic.into()))
    }

    fn close(self) {}

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn the_errors_of_a_start(elector: fn() -> Builder, shards: fn() -> ShardsBuilder) {
    let _: [Builder; 7] = [
        elector().service(Consumer::start, drop),
        elector().service(|leadership| leadership.check(), drop),
        elector().service(|_| Err::<(), &str>("refused"), drop),
        elector().service(|_| Err::<(), String>("refused".into()), drop),
        elector().service(|_| anyhow::Ok(()), drop),
        elector().service(|it| -> Result<_, Box<dyn StdError>> { Ok(Consumer::start(it)?) }, drop),
        elector().service(|_| Ok::<_, Box<dyn StdError + Send + Sync>>(()), drop),
    ];
    let _: [ShardsBuilder; 7] = [
        shards().service(Consumer::start_on, drop),
        shards().service(|_, leadership| leadership.check(), drop),
        shards().service(|_, _| Err::<(), &str>("refused"), drop),
        shards().service(|topic, _| Err::<(), String>(topic.to_owned()), drop),
        shards().service(|_, _| anyhow::Ok(()), drop),
        shards().service(|topic, _| -> Result<u32, Box<dyn StdError>> { Ok(topic.parse()?) }, drop),
        shards().service(|_, _| Ok::<_, Box<dyn StdError + Send + Sync>>(()), drop),
    ];
}

fn the_results_of_a_stop(elector: fn() -> Builder, shards: fn() -> ShardsBuilder) {
    let _: [Builder; 7] = [
        elector().service(Consumer::start, Consumer::close),
        elector().service(Consumer::start, |mut consumer| consumer.flush()),
        elector().service(Consumer::start, |consumer| Err(consumer.0.to_string())),
        elector().service(Consumer::start, |_| anyhow::Ok(())),
        elector().service(Consumer::start, |_| Ok::<_, Box<dyn StdError>>(())),
        elector().service(Consumer::start, |_| Ok::<_, Box<dyn StdError + Send + Sync>>(())),
        elector().service(Consumer::start, |_| panic!("it cannot stop")),
    ];
    let _: [ShardsBuilder; 7] = [
        shards().service(Consumer::start_on, Consumer::close),
        shards().service(Consumer::start_on, |mut consumer| consumer.flush()),
        shards().service(Consumer::start_on, |consumer| Err(consumer.0.to_string())),
        shards().service(Consumer::start_on, |_| anyhow::Ok(())),
        shards().service(Consumer::start_on, |_| Ok::<_, Box<dyn StdError>>(())),
        shards().service(Consumer::start_on, |_| Ok::<_, Box<dyn StdError + Send + Sync>>(())),
        shards().service(Consumer::start_on, |_| panic!("it cannot stop")),
    ];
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
