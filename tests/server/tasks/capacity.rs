//! How many workers the instances run, as their leaders decide or do not.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use harness::{CAP, eventually};
use taskrunner::runner::{Builder, TaskRunner};

use super::QueueFixture;

fn with_workers(fixture: &QueueFixture, workers: u32) -> Builder {
    let election = |elector: taskrunner::election::Builder| elector.wait(Duration::from_millis(200));
    let builder = fixture.builder().workers(workers).max_workers(20).election(election);
    builder.decide_every(Duration::from_millis(20))
}

#[track_caller]
fn have_workers(runners: &[&TaskRunner], workers: &[u32]) {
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
