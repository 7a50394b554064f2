//! Rates count starts. The soak tests measure them.

use std::time::{Duration, Instant};

use harness::CAP;
use taskrunner::runner::{ErrorKind, Retry};

use super::{HOUR, LimitFixture, key, per_key, plain};
use crate::tasks::{RECLAIM, STREAM, noting};

#[test]
fn a_backlog_drains_no_faster_than_its_rate_and_does_not_pile_up_while_no_worker_runs() {
    let (fleet, task) = (LimitFixture::new(), plain().rate_limit(20, Duration::from_secs(1)));
    for _ in 0..8 {
        fleet.send(&task, "a1");
        std::thread::sleep(Duration::from_millis(50));
    }
    // The default burst of this rate is 2.
    fleet.holds_back(6);
    let from = Instant::now();
    let _runners = [fleet.start(&task), fleet.start(&task)];
    for started in 1..=8_u32 {
        assert_eq!(fleet.next().attempt, 1);
        assert!(from.elapsed() >= Duration::from_millis(50) * started.saturating_sub(2));
    }
    fleet.leaves_nothing();
}

#[test]
fn each_key_has_its_own_rate_and_burst() {
    let (fleet, task) =
        (LimitFixture::new(), plain().rate_limit_by(1, HOUR, |payload| key(payload)).burst(2).concurrency(1));
    let _runner = fleet.start(&task);
    fleet.send(&task, "a1 a2 a3 b1 b2 b3 c1");
    ["a1", "a2", "b1", "b2", "c1"].into_iter().for_each(|payload| drop(fleet.starts([payload])));
    fleet.holds_back(2);
}

#[test]
fn retries_and_restarts_count_as_starts() {
    let (fleet, task) = (LimitFixture::new(), per_key(1).rate_limit(1, HOUR).burst(3));
    let runner = fleet.start(&task);
    fleet.send(&task, "a1");
    fleet.next().fail(Retry::after(Duration::ZERO, "no luck"));
    let _interrupted = fleet.next();
    runner.stop(CAP).expect("stopped");
    let _runner = fleet.start(&task);
    fleet.next().fail(Retry::postpone(Duration::ZERO));
    fleet.holds_back(1);
}

#[test]
fn a_fast_rate_counts_each_start_without_a_script_for_each() {
    let (fleet, task) = (LimitFixture::new(), plain().rate_limit(1000, Duration::from_secs(1)).burst(400));
    fleet.send(&task, &["a1"; 800].join(" "));
    let ((note, noted), from) = (noting::<String>(), Instant::now());
    let _runner = fleet.fixture.builder().task(&task, note).start().expect("it starts");
    for started in 1..=800_u32 {
        noted.recv_timeout(CAP).expect("it runs");
        assert!(from.elapsed() >= Duration::from_millis(1) * started.saturating_sub(400));
    }
    fleet.leaves_nothing();
    // Only the script that a task waits for looks for its cancellation like this.
    assert!(fleet.fixture.server.admin().calls("zscore") < 400);
}

#[test]
fn long_tasks_do_not_keep_the_burst_of_a_fast_rate() {
    let (fleet, task) = (LimitFixture::new(), plain().rate_limit(100, Duration::from_secs(1)).burst(1));
    let _runner = fleet.start(&task);
    fleet.send(&task, "a1 a2 a3");
    drop(fleet.starts(["a1", "a2", "a3"]));
    fleet.leaves_nothing();
}

#[test]
fn a_fast_rate_counts_the_starts_that_a_crash_may_have_hidden() {
    let (fleet, task) = (LimitFixture::new(), plain().rate_limit(100, Duration::from_secs(1)).burst(100));
    fleet.send(&task, &["a1"; 100].join(" "));
    let (server, group, from) = (&fleet.fixture.server, &*fleet.fixture.group, Instant::now());
    server.command(&["XGROUP", "CREATE", STREAM, group, "0-0"]);
    server.command(&["XREADGROUP", "GROUP", group, "gone_host_1", "STREAMS", STREAM, ">"]);
    let (note, noted) = noting::<String>();
    let _runner = fleet.fixture.reclaiming_builder().task(&task, note).start().expect("it starts");
    (0..100).for_each(|_| _ = noted.recv_timeout(CAP).expect("it runs"));
    assert!(from.elapsed() >= RECLAIM + Duration::from_millis(900));
    fleet.leaves_nothing();
}

#[test]
fn a_fast_rate_starts_no_further_task_while_the_server_refuses_to_count_them() {
    let (fleet, task) = (LimitFixture::new(), plain().rate_limit(100, Duration::from_secs(1)));
    fleet.send(&task, "a1 a2 a3 a4 a5");
    let allow = |rule| fleet.fixture.server.command(&["ACL", "SETUSER", "default", rule]);
    // The fifth waits for a worker, and each of the others may or may not start before the first refusal.
    allow("-hget");
    let runner = fleet.start(&task);
    let first = fleet.next();
    fleet.fixture.wait_for_error(ErrorKind::Permanent, "charge started tasks");
    drop(first);
    fleet.fixture.wait_for_error(ErrorKind::Permanent, "check a task against");
    let others = Vec::from_iter(fleet.runs.1.try_iter().map(|run| run.payload));
    assert!(!others.contains(&"a5".to_owned()), "{others:?}");
    allow("+hget");
    runner.stop(CAP).expect("it stops");
}
