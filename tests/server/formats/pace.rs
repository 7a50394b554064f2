//! The run times of a queue whose tasks have become slower: a hundred instant runs, and then six of a second.

use std::time::{Duration, SystemTime};

use harness::wait_until;
use taskrunner::runner::{Context, HistorySpan, Task, TaskRunner};

use super::{CAP, Fixture};

const SLOW_RUN: Duration = Duration::from_secs(1);

fn render() -> Task<u64> {
    Task::new("render")
}

pub(super) fn a_backlog_is_predicted_from_the_stored_runs(fixture: Fixture) {
    const WORKERS: u32 = 2;
    const BACKLOG: u32 = 4000;
    // The writer's instance counts as alive within 15 s of its last report, before or after. This leaves the test over 20 s.
    let redis = fixture.load_as_written_at(SystemTime::now() + Duration::from_secs(12));
    let client = redis.client("paced");
    assert!(render().dispatch_many(&client, vec![0; BACKLOG as usize]).iter().all(Result::is_ok));

    let stats = client.stats().expect("a reply");
    // One run in 18 was slow.
    assert!((SLOW_RUN / 20..SLOW_RUN / 10).contains(&stats.average), "{stats:?}");
    // The runs leave open whether the backlog has the usual pace or the latest.
    let run_time = stats.predicted_wait * WORKERS / BACKLOG;
    assert!((SLOW_RUN / 20..2 * SLOW_RUN).contains(&run_time), "{stats:?}");
}

pub(super) fn a_new_run_continues_the_stored_average(fixture: Fixture) {
    let redis = fixture.load();
    let client = redis.client("paced");
    let average = || client.stats().expect("a reply").average;
    let stored = average();

    let builder = TaskRunner::builder(redis.store(), "paced").call_limit(CAP).add_queue("other");
    let runner = builder.task(render(), |_: &Context, _: u64| Ok::<_, String>(())).start();
    let runner = runner.expect("valid options");
    render().dispatch(&client, &0).expect("it is dispatched");
    // The stored runs are older than an hour.
    wait_until(|| {
        let history = client.history(HistorySpan::Hour).expect("a history");
        history.points.iter().any(|point| point.succeeded == Some(1))
    });
    runner.stop(CAP).expect("it stops");

    // One instant run among a hundred changes little.
    let continued = average();
    assert_ne!(continued, stored);
    assert!(continued > stored * 9 / 10, "{continued:?} after {stored:?}");
}
