//! A task that names its queue, and a queue whose long pause has ended.

use std::time::Duration;

use harness::command_line::queue;
use harness::run;

use super::Fixture;

pub(super) fn a_dispatch_goes_to_the_queue_that_the_task_has_named(fixture: Fixture) {
    let redis = fixture.load();
    let output = run(&mut queue(&redis.url, &["dispatch", "--group", "routed", "ship", "\"parcel\""]));
    assert!(output.status.success(), "{output:?}");

    let shipping = redis.client("routed").for_queue("shipping").and_then(|queue| queue.stats());
    assert_eq!(shipping.expect("statistics").waiting, 1);
}

pub(super) fn a_pause_that_has_ended_is_no_part_of_the_predicted_wait(fixture: Fixture) {
    const PAUSE: Duration = Duration::from_secs(30);
    let redis = fixture.load_just_after("resumed at");
    let stats = redis.client("resumed").stats().expect("statistics");
    assert_eq!(stats.waiting, 1);
    assert!(stats.longest_wait >= Some(stats.predicted_wait + PAUSE), "{stats:?}");
}
