//! The runner's election, and three more groups: a service, a job of `every`, and one that always fails and backs off.

use std::time::{Duration, UNIX_EPOCH};
use std::{process, thread};

use taskrunner::election::{Builder, Elector, Error, Leadership, WorkResult};

use super::log::{log, now};

/// The group of the service. Each of its terms adds a `+` to the checkpoint.
pub(crate) const GATEWAY: &str = "gateway";
/// The group whose job of `every` succeeds.
pub(crate) const DIGEST: &str = "digest";
/// Long enough that a handover usually falls into a period whose run is done.
pub(crate) const DIGEST_PERIOD: Duration = Duration::from_secs(2);
/// So long that all failures fall into one period.
const BILLING_PERIOD: Duration = Duration::from_secs(3650 * 24 * 60 * 60);
/// Long enough for a stop to finish in time on a busy machine.
const TTL: Duration = Duration::from_secs(10);

pub(super) fn configure_for_runner(elector: Builder) -> Builder {
    elector
        .ttl(Duration::from_secs(2))
        .wait(Duration::from_secs(1))
        .priority((1 + process::id() % 3).into())
        .on_promote(|leadership| {
            thread::spawn(move || sample(&leadership));
        })
}

pub(super) fn start(url: &str) -> Result<[Elector; 3], Error> {
    let gateway = Elector::builder(url, GATEWAY)
        .ttl(TTL)
        .service(|leadership| start_service(&leadership), log_service)
        .start()?;
    let digest = Elector::builder(url, DIGEST)
        .ttl(TTL)
        .every(DIGEST_PERIOD, |leadership| {
            leadership.spawn(log_run);
            Ok(())
        })
        .start()?;
    let billing = Elector::builder(url, "billing")
        .ttl(TTL)
        .wait(Duration::from_secs(1))
        .every(BILLING_PERIOD, fail)
        .retry_backoff(|failures| {
            log(format!("pauses {failures} {}", now().as_micros()));
            Duration::from_secs(1)
        })
        .start()?;
    Ok([gateway, digest, billing])
}

/// Logs moments at which this instance certainly led: the term began before each, and was still valid after it.
fn sample(leadership: &Leadership) {
    loop {
        let at = now();
        if !leadership.is_valid() {
            return;
        }
        log(format!("leads {} {}", leadership.token(), at.as_micros()));
        thread::sleep(Duration::from_millis(2));
    }
}

fn start_service(leadership: &Leadership) -> Result<u64, Error> {
    let mut checkpoint = leadership.checkpoint()?.unwrap_or_default();
    checkpoint.push(b'+');
    leadership.save_checkpoint(checkpoint)?;

    log_service(leadership.token());
    Ok(leadership.token())
}

/// Logs a moment at which this term's service runs.
fn log_service(token: u64) {
    log(format!("serves {token} {}", now().as_micros()));
}

/// Logs a moment of a run at which this instance certainly led.
fn log_run(leadership: Leadership) -> WorkResult {
    let at = now();
    leadership.check()?;
    log(format!("runs {} {}", leadership.token(), at.as_micros()));
    Ok(())
}

fn fail(leadership: Leadership) -> WorkResult {
    let periods = u32::try_from(UNIX_EPOCH.elapsed()?.as_secs() / BILLING_PERIOD.as_secs())?;
    if leadership.due() != Some(UNIX_EPOCH + BILLING_PERIOD * periods) {
        log(format!("wrong due time: {:?}", leadership.due()));
    }
    Err("planned failure".into())
}
