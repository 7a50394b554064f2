//! The leader sizes the worker pool, and an operator reads its decision.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::json;
use taskrunner::runner::{Builder, Context, ErrorKind, TaskRunner};

use crate::harness::{LIMIT, Redis, wait_until};

const _: fn(Builder, RangeInclusive<u32>, Duration) -> Builder = Builder::autoscale;

const TARGET: Duration = Duration::from_secs(10);
const STATS: &str = "queue stats --group example";

#[test]
fn the_pool_grows_and_shrinks_within_its_range() {
    let redis = Redis::start();
    let (finish, finished) = crossbeam_channel::unbounded::<()>();
    let runner = TaskRunner::builder(redis.url(), "example")
        .call_limit(LIMIT)
        .autoscale(2..=5, TARGET)
        .decide_every(Duration::from_millis(20))
        .task("resize", move |_: &Context, _: u32| finished.recv_timeout(2 * LIMIT))
        .start()
        .unwrap();
    let scales_to = |workers| {
        wait_until(|| runner.activity().workers == workers);
        redis.shows(STATS, json!({"decided_workers": workers}));
    };
    scales_to(2);

    for photo in 0..20 {
        runner.client().dispatch("resize", &photo).unwrap();
    }
    scales_to(5);

    for _ in 0..20 {
        finish.send(()).unwrap();
    }
    scales_to(2);

    runner.stop(LIMIT).unwrap();
    redis.shows(STATS, json!({"decided_workers": null}));
}

#[test]
fn invalid_options_are_refused_at_the_start() {
    let redis = Redis::start();
    let builder = || TaskRunner::builder(redis.url(), "example");
    for invalid in [
        builder().autoscale(RangeInclusive::new(5, 2), TARGET),
        builder().autoscale(2..=5, Duration::ZERO),
        builder().autoscale(2..=5, TARGET).capacity(|_| 3),
        builder().autoscale(2..=5, TARGET).max_workers(1),
    ] {
        assert_eq!(invalid.start().unwrap_err().kind(), ErrorKind::Permanent);
    }
}
