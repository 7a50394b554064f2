//! The instance with a job of `every`, plus one that always fails and backs off.

use std::env;
use std::error::Error as StdError;
use std::time::{Duration, UNIX_EPOCH};

use taskrunner::election::{Elector, Leadership, WorkResult};

use super::release_0_1_3;
use super::release_4f39bc6::{log, now};

/// So long that all failures fall into one period.
const PERIOD: Duration = Duration::from_secs(3650 * 24 * 60 * 60);

pub(crate) fn main() -> Result<(), Box<dyn StdError>> {
    // The long ttl lets a stop finish in time on a busy machine.
    let billing = Elector::builder(env::var("REDIS_URL")?, "billing")
        .ttl(Duration::from_secs(10))
        .wait(Duration::from_secs(1))
        .every(PERIOD, fail)
        .retry_backoff(|failures| {
            log(format!("pauses {failures} {}", now().as_micros()));
            Duration::from_secs(1)
        })
        .start()?;
    release_0_1_3::main()?;
    Ok(billing.stop()?)
}

fn fail(leadership: Leadership) -> WorkResult {
    let period_start =
        UNIX_EPOCH + PERIOD * u32::try_from(UNIX_EPOCH.elapsed()?.as_secs() / PERIOD.as_secs())?;
    if leadership.due() != Some(period_start) {
        log(format!("wrong due time: {:?}", leadership.due()));
    }
    Err("planned failure".into())
}
