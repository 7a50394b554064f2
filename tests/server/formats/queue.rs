//! Tasks in every state, with their locks, dead letters and schedules.

use std::time::Duration;

use harness::eventually;
use taskrunner::runner::{Client, DeadLetterFilter, ErrorKind, Queue, Schedule, Task};

use super::fixture::Loaded;
use super::instance::Instance;
use super::{CAP, Fixture, HOUR, sorted};

pub(super) fn the_default_queue_finishes_every_task_once(fixture: Fixture) {
    finish_every_task(fixture, "shop", Queue::default());
}

pub(super) fn a_named_queue_finishes_every_task_once(fixture: Fixture) {
    finish_every_task(fixture, "billing", Queue::new("jobs", "urgent"));
}

pub(super) fn retries_and_schedules_are_listed(fixture: Fixture) {
    let redis = fixture.load();
    let client = redis.client("shop");

    let failing = client.failing(10).expect("a list");
    let tasks = sorted(failing.iter().map(|it| (it.task.as_deref(), it.attempts)));
    assert_eq!(tasks, [(Some("invoice"), 1), (Some("mail"), 1)]);
    assert!(failing.iter().all(|it| it.error.contains(ERROR)), "{failing:?}");

    let schedules = client.schedules().expect("a list");
    assert_eq!(
        sorted(schedules.iter().map(|it| (it.name.as_str(), it.timing.as_str(), it.paused))),
        [
            ("hourly", "every 1h", false),
            ("mail", "0 3 * * * Europe/Berlin", true),
            ("paused", "every 1h", true)
        ],
    );
}

/// Why the fixtures' tasks failed.
const ERROR: &str = "the mail server is down";

fn finish_every_task(fixture: Fixture, group: &'static str, queue: Queue) {
    let mut unfinished = vec![
        "mail waiting",
        "mail running",
        "mail failed",
        "mail delayed",
        "invoice waiting",
        "invoice running",
        "invoice failed",
        "invoice delayed",
        "report unknown",
    ];
    let mut dead = vec!["fax dead", "refund dead"];
    if fixture.format == 1 {
        // This release could neither cancel nor requeue.
        unfinished.push("mail unwanted");
        dead.push("letter dead");
    } else {
        unfinished.extend(["letter dead", "mail hourly"]);
    }

    let redis = fixture.load();
    let client = Client::builder(redis.store(), group)
        .queue(queue.clone())
        .call_limit(CAP)
        .connect()
        .expect("valid options");
    let dispatch_invoice = |state| unique("invoice").dispatch(&client, &format!("{group} {state}"));
    let locked = ["waiting", "running", "failed"];
    for state in locked {
        assert_eq!(
            dispatch_invoice(state).map_err(|error| error.kind()),
            Err(ErrorKind::Duplicate),
            "{state}"
        );
    }

    let instance = start(&redis, group, queue.clone());
    for run in instance.expect_runs(&unfinished).iter().filter(|run| run.label.ends_with(" failed")) {
        assert_eq!(run.attempt, 2, "{run:?}");
    }

    let all = DeadLetterFilter::all();
    let letters = eventually(CAP, || match client.dead_letters(&all, 10).expect("a list") {
        letters if letters.len() == dead.len() => Ok(letters),
        letters => Err(letters),
    });
    for letter in &letters {
        assert_eq!(letter.attempts, Some(1), "{letter:?}");
        assert!(letter.error.as_ref().is_some_and(|error| error.contains(ERROR)), "{letter:?}");
    }

    // A new leader applies the retention in its first round of chores, so before it moves a second delayed task.
    instance.stop();
    let instance = start(&redis, group, queue);
    for _ in 0..2 {
        let delay = Duration::from_millis(100);
        instance.runner.dispatch_after("mail", &format!("{group} new"), delay).expect("a dispatch");
        instance.expect_runs(&["mail new"]);
    }
    assert_eq!(client.requeue(&all).expect("a requeue").tasks, dead.len() as u64);
    let ids = instance.expect_runs(&dead).into_iter().map(|run| Some(run.id));
    assert_eq!(sorted(ids), sorted(letters.into_iter().map(|letter| letter.task_id)));

    eventually(CAP, || {
        let stats = client.stats().expect("statistics");
        (stats.length + stats.pending + stats.failing + stats.dead_letters == 0)
            .then_some(())
            .ok_or(Box::new(stats))
    });
    instance.stop();
    let delayed = client.delayed(10).expect("a list").into_iter().filter_map(|task| task.payload);
    assert_eq!(sorted(delayed), [format!("\"{group} next year\"")]);
    for state in locked {
        dispatch_invoice(state).expect("a finished task has released its lock");
    }
}

fn start(redis: &Loaded, group: &'static str, queue: Queue) -> Instance {
    let plain = ["mail", "fax", "letter", "report"].map(Task::new);
    let tasks = plain.into_iter().chain(["invoice", "refund"].map(unique));
    Instance::start(redis, group, tasks, |mut builder, _| {
        for name in ["hourly", "paused"] {
            builder = builder.periodic("mail", &format!("{group} {name}"), Schedule::every(HOUR).name(name));
        }
        builder.queue(queue)
    })
}

fn unique(name: &str) -> Task<String> {
    Task::new(name).unique_by(HOUR, String::clone)
}
