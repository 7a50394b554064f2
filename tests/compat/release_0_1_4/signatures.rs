//! Every new item of the library. The check is that this file compiles.

use std::time::{Duration, SystemTime};

use taskrunner::election::{Builder, Leadership};

fn due() {
    let _: fn(&Leadership) -> Option<SystemTime> = Leadership::due;
}

fn retry_backoff(elector: fn() -> Builder, boxed: Box<dyn Fn(u32) -> Duration + Send + Sync>) {
    let _: fn(Builder, fn(u32) -> Duration) -> Builder = Builder::retry_backoff;
    let _: [Builder; 4] = [
        elector().retry_backoff(boxed),
        elector().retry_backoff(|_| Default::default()),
        elector().retry_backoff(|failures| Duration::from_secs(60) * failures),
        elector().retry_backoff(|failures| Duration::from_secs(failures.pow(2).into())),
    ];
}
