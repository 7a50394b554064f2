//! What the tests share: constants, and the instances that they look at.

pub(crate) mod jobs;
pub(crate) mod queues;

use std::time::Duration;

use taskrunner::election::{self, Elector, IntoLeaseStore, Shards, ShardsBuilder};
use taskrunner::runner::{Builder, Client, Context, Queue, TaskResult, TaskRunner};

use crate::harness::{LIMIT, Redis};

/// Longer than any test: a lease, a delay or a backoff of this length never ends.
pub(crate) const HOUR: Duration = Duration::from_secs(3600);
pub(crate) const MOMENT: Duration = Duration::from_millis(20);

/// The lease key of the group `example`.
pub(crate) const KEY: &str = "taskrunner:leader:YNEZYJZJOMFH7AD67ODHNKJNZNXYUP4P";

pub(crate) fn candidate(store: impl IntoLeaseStore) -> election::Builder {
    Elector::builder(store, "example").ttl(HOUR).wait(MOMENT).grace_period(LIMIT)
}

pub(crate) fn member(store: impl IntoLeaseStore, names: &[&str]) -> ShardsBuilder {
    Shards::builder(store, "example", names.iter().copied()).ttl(HOUR).wait(MOMENT).grace_period(LIMIT)
}

/// Starts `web-1`, which leads, and then `web-2`.
pub(crate) fn leader_and_standby(redis: &Redis) -> [Elector; 2] {
    let start = |name| {
        candidate(redis.url()).name(name).metadata(format!("{name}:80")).start().expect("valid options")
    };
    let leader = start("web-1");
    leader.wait_for_leadership(LIMIT).expect("a term");
    [leader, start("web-2")]
}

pub(crate) fn instance(redis: &Redis) -> Builder {
    instance_on(redis, Queue::default().reclaim_delay(HOUR))
}

pub(crate) fn instance_on(redis: &Redis, queue: Queue) -> Builder {
    TaskRunner::builder(redis.url(), "example")
        .queue(queue)
        .call_limit(LIMIT)
        .election(|it| it.ttl(HOUR).wait(MOMENT).grace_period(LIMIT))
}

pub(crate) fn producer(redis: &Redis) -> Client {
    Client::builder(redis.url(), "example").call_limit(LIMIT).connect().expect("a client")
}

pub(crate) fn succeed(_: &Context, _: u32) -> TaskResult {
    Ok(())
}

pub(crate) fn fail(_: &Context, _: u32) -> TaskResult {
    Err("on purpose".into())
}

/// Runs until it is cancelled or its runner stops.
pub(crate) fn hold(context: &Context, _: u32) -> TaskResult {
    context.save_checkpoint("page 1")?;
    context.report_progress(1, 4)?;
    Ok(context.sleep(HOUR)?)
}
