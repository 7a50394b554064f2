//! Stored schedules. Each has its name as its payload.

use std::iter;
use std::time::SystemTime;

use crossbeam_channel::{Receiver, unbounded};
use harness::electors::{key_of, term_of};
use harness::wait_until;
use taskrunner::runner::{Context, ErrorKind, Missed, Schedule, Task, TaskRunner};

use super::fixture::Loaded;
use super::tasks::{DAY, invoice, ship};
use super::{CAP, Fixture, sorted};

pub(super) fn stored_schedules_are_listed_and_can_be_changed(fixture: Fixture) {
    let redis = fixture.load_two_days_later();
    let client = redis.client("customers");
    let listed = client.schedules().expect("a list");
    assert_eq!(
        Vec::from_iter(listed.iter().map(|it| (&*it.name, &*it.task, it.missed))),
        [
            ("all", "report", Missed::All),
            ("once", "report", Missed::Once),
            ("paused", "report", Missed::Once),
            ("skip", "report", Missed::Skip),
            ("unique", "invoice", Missed::Once),
            ("zone:東京", "report", Missed::Once),
        ]
    );
    for schedule in &listed {
        assert!(schedule.stored && schedule.payload == format!("{:?}", schedule.name), "{schedule:?}");
        assert_eq!(schedule.paused, schedule.name == "paused");
        assert_eq!(schedule.last.is_some(), schedule.name == "once");
    }

    // The same definition keeps what the schedule has missed.
    client.set_schedule("report", "once", Schedule::every(DAY).name("once")).expect("a valid schedule");
    assert_eq!(client.schedules().expect("a list"), listed);

    client.run_schedule("unique").expect("a free lock");
    assert_eq!(invoice().dispatch(&client, "unique").map_err(|it| it.kind()), Err(ErrorKind::Duplicate));

    for name in listed.iter().map(|it| &*it.name).chain(["shipped"]) {
        assert!(client.remove_schedule(name).expect("a reply"), "{name}");
    }
    redis.expect_no_keys("*:stored-*:customers");
}

pub(super) fn stored_schedules_follow_their_policy_for_missed_times(fixture: Fixture) {
    let redis = fixture.load_two_days_later();
    let yesterday = next_due(&redis, "customers", "all");
    let today = yesterday + DAY;
    let expected = [
        ("all", yesterday),
        ("all", today),
        ("once", yesterday),
        ("shipped", yesterday),
        ("unique", yesterday),
        ("zone:東京", yesterday),
    ];

    let (runner, runs) = start(&redis, "customers", [Task::new("report"), invoice(), ship()]);
    for name in expected.iter().map(|(name, _)| *name).chain(["skip"]) {
        wait_until(|| next_due(&redis, "customers", name) > today);
    }
    for stream in ["customers:queue", "customers:shipping"] {
        wait_until(|| redis.server.command(&["XLEN", stream]).int() == 0);
    }
    runner.stop(CAP).expect("a clean stop");

    // A new day may begin during the test.
    let runs = sorted(runs.try_iter().filter(|(_, due)| *due <= today));
    assert_eq!(runs, expected.map(|(name, due)| (name.to_owned(), due)));
}

pub(super) fn what_was_due_on_a_full_server_counts_as_missed(fixture: Fixture) {
    for is_recorded in [true, false] {
        // The record counts for a minute.
        let redis = fixture.load_just_after("full until");
        if !is_recorded {
            assert_eq!(redis.server.command(&["HDEL", &term_of(&key_of("full")), "full"]).int(), 1);
        }
        let left = next_due(&redis, "full", "tick")..redis.time("full until");

        let (_runner, runs) = start(&redis, "full", [Task::new("tick")]);
        let dues = iter::repeat_with(|| runs.recv_timeout(CAP).expect("a run").1);
        let count = dues.take_while(|due| *due < left.end).filter(|due| left.contains(due)).count();
        // The policy is `Once`. Without the record, the new leader dispatches all that its predecessor has left.
        assert!(if is_recorded { count == 1 } else { count > 1 }, "{count} runs, recorded: {is_recorded}");
    }
}

fn next_due(redis: &Loaded, group: &str, name: &str) -> SystemTime {
    redis.client(group).schedule(name).expect("a reply").and_then(|it| it.next).expect("an active schedule")
}

/// Starts a runner that reports the payload and due time of each run, in the order of their queue.
fn start(
    redis: &Loaded,
    group: &str,
    tasks: impl IntoIterator<Item = Task<String>>,
) -> (TaskRunner, Receiver<(String, SystemTime)>) {
    let (sender, runs) = unbounded();
    let report =
        move |context: &Context, name: String| sender.send((name, context.due().expect("a due time")));
    let mut builder = TaskRunner::builder(redis.store(), group)
        .add_queue("shipping")
        .call_limit(CAP)
        .election(|elector| elector.ttl(CAP))
        .workers(1)
        .capacity(|_| 1);
    for task in tasks {
        builder = builder.task(task, report.clone());
    }
    (builder.start().expect("valid options"), runs)
}
