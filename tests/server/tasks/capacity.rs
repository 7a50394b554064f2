//! How many workers the instances run, as their leaders decide or do not.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use harness::electors::key_of;
use harness::warnings::warnings;
use harness::{CAP, eventually, in_own_process, wait_until};
use taskrunner::runner::{Builder, Load, Stats, TaskRunner};

use super::QueueFixture;

fn with_workers(fixture: &QueueFixture, workers: u32) -> Builder {
    let election = |elector: taskrunner::election::Builder| elector.wait(Duration::from_millis(200));
    let builder = fixture.builder().workers(workers).max_workers(20).election(election);
    builder.decide_every(Duration::from_millis(20))
}

#[track_caller]
pub(super) fn have_workers(runners: &[&TaskRunner], workers: &[u32]) {
    eventually(CAP, || {
        let found: Vec<_> = runners.iter().map(|runner| runner.activity().workers).collect();
        if found == workers { Ok(()) } else { Err(found) }
    });
}

#[track_caller]
fn leads(runner: &TaskRunner) {
    eventually(CAP, || runner.is_leader().then_some(()).ok_or("it does not lead"));
}

#[test]
fn after_a_leader_with_a_policy_one_without_gives_each_instance_its_own_number_back() {
    let fixture = QueueFixture::new("policy");
    let first = with_workers(&fixture, 2).capacity(|_| 7).start().expect("it starts");
    leads(&first);
    let second = with_workers(&fixture, 3).start().expect("it starts");
    let third = with_workers(&fixture, 4).start().expect("it starts");
    have_workers(&[&first, &second, &third], &[7, 7, 7]);
    first.stop(CAP).expect("it stops");
    have_workers(&[&second, &third], &[3, 4]);
    // One that comes later has never heard of what was decided.
    let fourth = with_workers(&fixture, 5).start().expect("it starts");
    second.stop(CAP).expect("it stops");
    third.stop(CAP).expect("it stops");
    leads(&fourth);
    have_workers(&[&fourth], &[5]);
    let fifth = with_workers(&fixture, 6).capacity(|_| 9).start().expect("it starts");
    fourth.stop(CAP).expect("it stops");
    have_workers(&[&fifth], &[9]);
    fifth.stop(CAP).expect("it stops");
}

#[test]
fn a_decision_that_no_leader_has_made_is_replaced_by_the_leaders_next_one() {
    let fixture = QueueFixture::new("no-leader");
    let decided = Arc::new(AtomicU32::new(7));
    let policy = Arc::clone(&decided);
    let builder = with_workers(&fixture, 2).capacity(move |_| policy.load(Ordering::Relaxed));
    let runner = builder.start().expect("it starts");
    have_workers(&[&runner], &[7]);
    let key = format!("taskrunner:{}:capacity", fixture.group);
    let huge = u64::MAX.to_string();
    fixture.server.command(&["HSET", &key, "token", &huge, "sequence", &huge, "workers", "3"]);
    // It is looked at now and then.
    have_workers(&[&runner], &[3]);
    decided.store(9, Ordering::Relaxed);
    have_workers(&[&runner], &[9]);
}

#[test]
fn a_stray_message_on_the_capacity_channel_changes_no_number_of_workers() {
    let fixture = QueueFixture::new("stray");
    let decided = Arc::new(AtomicU32::new(7));
    let policy = Arc::clone(&decided);
    let builder = with_workers(&fixture, 2).capacity(move |_| policy.load(Ordering::Relaxed));
    let runner = builder.start().expect("it starts");
    have_workers(&[&runner], &[7]);
    let channel = format!("taskrunner:{}:capacity:wake", fixture.group);
    for message in ["18446744073709551615 1 3", "no decision"] {
        eventually(CAP, || match fixture.server.command(&["PUBLISH", &channel, message]).int() {
            1 => Ok(()),
            listeners => Err(listeners),
        });
    }
    decided.store(9, Ordering::Relaxed);
    have_workers(&[&runner], &[9]);
}

#[test]
fn a_new_leader_knows_the_average_at_its_first_decision() {
    let fixture = QueueFixture::new("average");
    let metrics = format!("taskrunner:{}:metrics", fixture.group);
    fixture.server.command(&["HSET", &metrics, "job_sum", "6000", "job_count", "2"]);
    let first = fixture.builder().measure_every(Duration::from_millis(20)).start().expect("it starts");
    let is_measured = |stats: Stats| stats.timings.is_empty() && !stats.average.is_zero();
    wait_until(|| first.stats().is_ok_and(is_measured));
    first.stop(CAP).expect("it stops");

    let (_second, loads) = noting_loads(&fixture);
    assert_eq!(loads.recv_timeout(CAP).expect("a load").average, Duration::from_secs(3));
}

#[test]
fn the_leader_counts_itself_when_redis_has_lost_its_record() {
    let fixture = QueueFixture::new("lost-record");
    let (_runner, loads) = noting_loads(&fixture);
    for _ in 0..10 {
        fixture.server.command(&["DEL", &format!("taskrunner:{}:instances", fixture.group)]);
        let load = loads.recv_timeout(CAP).expect("a load");
        assert_eq!((load.instances, load.workers), (1, 2));
    }
}

#[test]
fn a_leader_that_keeps_its_term_through_a_flush_publishes_its_decision_again() {
    let fixture = QueueFixture::new("flushed");
    let leader = with_workers(&fixture, 10).capacity(|_| 1).start().expect("it starts");
    have_workers(&[&leader], &[1]);
    fixture.server.command(&["FLUSHALL"]);
    wait_until(|| fixture.server.command(&["EXISTS", &key_of(&fixture.group)]).int() == 1);
    have_workers(&[&with_workers(&fixture, 10).start().expect("it starts")], &[1]);
}

/// A runner with two workers, and what its policy is called with.
fn noting_loads(fixture: &QueueFixture) -> (TaskRunner, Receiver<Load>) {
    let (sender, loads) = unbounded();
    let policy = move |load: &Load| {
        sender.send(load.clone()).ok();
        2
    };
    (with_workers(fixture, 2).capacity(policy).start().expect("it starts"), loads)
}

/// A follower with ten workers of its own, whose leader has decided on one and then stopped.
fn left_with_one_worker(fixture: &QueueFixture) -> TaskRunner {
    let leader = with_workers(fixture, 10).capacity(|_| 1).start().expect("it starts");
    let builder =
        fixture.builder().election(|elector| elector.candidate(false).wait(Duration::from_millis(50)));
    let follower = builder.start().expect("it starts");
    have_workers(&[&follower], &[1]);
    leader.stop(CAP).expect("it stops");
    follower
}

#[test]
fn a_decision_lapses_while_go_leads() {
    let fixture = QueueFixture::new("go-leads");
    let follower = left_with_one_worker(&fixture);
    let lease = key_of(&fixture.group);
    fixture.server.command(&["SET", &lease, "GO", "PX", "600000"]);
    have_workers(&[&follower], &[10]);

    fixture.server.command(&["DEL", &lease]);
    let _leader = with_workers(&fixture, 10).capacity(|_| 1).start().expect("it starts");
    have_workers(&[&follower], &[1]);
}

#[test]
fn a_decision_above_the_default_max_workers_is_logged_once() {
    in_own_process(|| {
        let logged = warnings();
        let fixture = QueueFixture::new("excess");
        let decided = Arc::new(AtomicU32::new(1));
        let policy = Arc::clone(&decided);
        let builder = with_workers(&fixture, 2).capacity(move |_| policy.load(Ordering::Relaxed));
        let bounded = builder.start().expect("it starts");
        let unset =
            fixture.builder().election(|elector| elector.candidate(false)).start().expect("it starts");

        for (decision, workers) in [(1, [1, 1]), (37, [20, 10])].repeat(2) {
            decided.store(decision, Ordering::Relaxed);
            have_workers(&[&bounded, &unset], &workers);
        }
        drop((bounded, unset));
        let warnings = logged.with("set max_workers");
        assert!(
            matches!(&warnings[..], [only] if only.contains("37 workers, but this instance runs 10")),
            "{warnings:?}"
        );
    });
}
