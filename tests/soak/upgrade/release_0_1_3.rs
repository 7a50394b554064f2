//! The instance with a service, plus a job of `every` that spawns its work.

use std::env;
use std::error::Error as StdError;
use std::time::Duration;

use taskrunner::election::{Elector, Leadership, WorkResult};

use super::release_0_1_2;
use super::release_4f39bc6::{log, now};

/// The group that runs the job of `every`.
pub(crate) const DIGEST: &str = "digest";
/// Long enough that a handover usually falls into a period whose run is done.
pub(crate) const PERIOD: Duration = Duration::from_secs(2);

pub(crate) fn main() -> Result<(), Box<dyn StdError>> {
    // The long ttl lets a stop finish in time on a busy machine.
    let digest = Elector::builder(env::var("REDIS_URL")?, DIGEST)
        .ttl(Duration::from_secs(10))
        .every(PERIOD, |leadership| {
            leadership.spawn(log_run);
            Ok(())
        })
        .start()?;
    release_0_1_2::main()?;
    Ok(digest.stop()?)
}

/// Logs a moment of a run at which this instance certainly led.
fn log_run(leadership: Leadership) -> WorkResult {
    let at = now();
    leadership.check()?;
    log(format!("runs {} {}", leadership.token(), at.as_micros()));
    Ok(())
}
