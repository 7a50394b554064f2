//! Coalescing and debounced tasks. A label has the task, its key, its version and its state.

use std::collections::BTreeMap;

use harness::wait_until;
use taskrunner::runner::{Cancellation, DeadLetterFilter, Task};

use super::fixture::Loaded;
use super::instance::{Instance, Listing, Run, find};
use super::tasks::{digest, index, long_key, preview, render, sync};
use super::{CAP, Fixture, sorted};

/// The only or the waiting task of each key, which a dispatch replaces.
const REPLACEABLE: [&str; 13] = [
    "sync queued 1 waiting",
    "sync replaced 2 traced waiting",
    "sync corrected 2 waiting",
    "sync recovered 2 waiting",
    "sync returned 1 waiting",
    "sync member 2 waiting",
    "sync busy 3 traced limited",
    "sync held 2 limited",
    "render second 2 limited",
    "preview admitted 1 waiting",
    "preview shown 2 limited",
    "index quiet 1 limited",
    "index extended 2 traced limited",
];
const OTHERS: [&str; 19] = [
    "sync alone 1 running",
    "sync busy 1 running",
    "sync held 1 running",
    "sync failed 1 failing",
    "sync postponed 1 failing",
    "sync open 2 waiting",
    "sync later 1 delayed",
    "sync overtaken 1 delayed",
    "sync overtaken 2 waiting",
    "sync tied 1 delayed",
    "sync tied 2 delayed",
    "sync tied 3 delayed",
    "sync undeclared 1 waiting",
    "sync undeclared 2 waiting",
    "render first 1 running",
    "render requeued 1 waiting",
    "preview shown 1 running",
    "preview broken 1 failing",
    "preview scheduled 1 delayed",
];
const DEAD: [&str; 6] = [
    "sync outage 1 dead",
    "sync outage 2 dead",
    "sync outage 3 dead",
    "sync outage 4 dead",
    "sync recovered 1 dead",
    "preview lost 1 dead",
];
const STILL_QUIET: &str = "digest daily 1 limited";
const FINAL: &str = "close coalesced final waiting";
/// Format 4 has no dispatch time for delayed tasks, so any version of these keys may run last.
const UNORDERED: [&str; 2] = ["overtaken", "tied"];

pub(super) fn the_newest_version_of_each_key_runs_last(fixture: Fixture) {
    let redis = fixture.load();
    let client = redis.client("search");
    let long = ["1 running", "2 limited"].map(|rest| format!("sync {} {rest}", long_key()));
    let mut unfinished = [&REPLACEABLE[..], &OTHERS, &[&long[0], &long[1]]].concat();
    // From format 5 on, a member of an open batch waits behind this task instead of replacing it.
    unfinished.extend((fixture.format >= 5).then_some("sync open 1 waiting"));
    let listing = Listing::expect(&client, &[&unfinished[..], &DEAD, &[STILL_QUIET]].concat());

    let runs = finish(&redis, Some(&listing.0[STILL_QUIET].id));
    listing.check_runs(&runs);
    check_versions(fixture, &runs, &unfinished);
    let batch = find(&runs, FINAL).1.finished_batch.as_ref().expect("a final task");
    assert_eq!((batch.succeeded, batch.cancelled), (1, 1));

    // A newer version of `recovered` has run, so its dead letter need not. From format 6 on, the requeue skips it.
    let (superseded, expected): (Vec<_>, Vec<_>) =
        DEAD.into_iter().partition(|label| key_of(label) == "recovered");
    let skipped = if fixture.format >= 6 { superseded } else { Vec::new() };
    let requeued = client.requeue(&DeadLetterFilter::all()).expect("a requeue");
    assert_eq!(requeued.tasks, (DEAD.len() - skipped.len()) as u64);
    check_versions(fixture, &finish(&redis, None), &expected);
    Listing::expect(&client, &skipped);
}

pub(super) fn a_dispatch_replaces_the_stored_task_of_its_key(fixture: Fixture) {
    let redis = fixture.load();
    let client = redis.client("search");
    let dispatch = |label: &str| {
        let (name, task) =
            tasks().into_iter().find(|(name, _)| label.starts_with(name)).expect("a known task");
        let payload = format!("{} 9", key_of(label));
        (format!("{name} {payload}"), task.dispatch(&client, &payload).expect("a dispatch"))
    };
    let started = ["sync alone 1 running", "sync failed 1 failing"];
    let new = Vec::from_iter(REPLACEABLE.into_iter().chain(started).map(|label| dispatch(label).0));

    // The stored maximum of `index` has passed, so its replacements do not wait for another hour.
    let runs = finish(&redis, Some(&dispatch(STILL_QUIET).1));
    check_versions(fixture, &runs, &Vec::from_iter(new.iter().map(String::as_str)));
    let replaced = Vec::from_iter(runs.iter().filter(|run| REPLACEABLE.contains(&&*run.label)));
    assert!(replaced.is_empty(), "{replaced:?}");
    let batch = client.wait_for_batch(&redis.id("coalesced"), CAP).expect("an answer").expect("it finishes");
    assert_eq!((batch.succeeded, batch.cancelled), (0, 2));
}

pub(super) fn a_requeue_skips_the_dead_letter_that_a_success_has_superseded(fixture: Fixture) {
    let redis = fixture.load();
    let client = redis.client("prices");

    // This success supersedes a second letter, but only if that letter's stored key and order are read.
    let instance = Instance::start(&redis, "prices", [sync()], |builder, _| builder);
    sync().dispatch(&client, "later 2").expect("a dispatch");
    instance.expect_runs(&["sync later 2"]);
    instance.stop();
    let requeued = client.requeue(&DeadLetterFilter::all()).expect("a requeue");
    assert_eq!((requeued.tasks, requeued.superseded.len()), (1, 2));

    let instance = Instance::start(&redis, "prices", [sync()], |builder, _| builder);
    instance.expect_runs(&["sync current 1 dead"]);
    instance.stop();
    Listing::expect(&client, &["sync outdated 1 dead", "sync later 1 dead"]);
}

pub(super) fn a_key_keeps_its_postponement_and_runs_after_its_last_run(fixture: Fixture) {
    let redis = fixture.load();
    let client = redis.client("profiles");
    let instance = Instance::start(&redis, "profiles", [sync(), Task::new("close")], |builder, _| builder);
    for payload in ["postponed 3 limited", "ran 2"] {
        sync().dispatch(&client, payload).expect("a dispatch");
    }
    instance.expect_runs(&["close earlier unhandled", "sync ran 2"]);
    instance.stop();
    Listing::expect(&client, &["sync postponed 3 limited"]);
}

fn tasks() -> [(&'static str, Task<String>); 6] {
    [
        ("sync", sync()),
        ("render", render()),
        ("index", index()),
        ("digest", digest()),
        ("preview", preview()),
        ("close", Task::new("close")),
    ]
}

/// Runs all tasks. The one that is `still_quiet` must outlast the others that are held back, and is then cancelled.
fn finish(redis: &Loaded, still_quiet: Option<&str>) -> Vec<Run> {
    // A delayed task runs if a later one has ended before the leader moves it. So nothing starts until all are moved.
    let client = redis.client("search");
    client.inspector().pause("queue").expect("a pause");
    let instance = Instance::start(redis, "search", tasks().map(|(_, task)| task), |builder, _| builder);
    wait_until(|| client.stats().is_ok_and(|stats| stats.delayed == 0));
    client.inspector().resume("queue").expect("a resume");

    if let Some(id) = still_quiet {
        wait_until(|| client.stats().is_ok_and(|stats| stats.length == 0 && stats.limited <= 1));
        assert_eq!(client.cancel(id).expect("an answer"), Cancellation::Removed);
    }
    instance.drain(redis)
}

/// Checks that each key of these labels has run, with rising versions that end with its newest.
#[track_caller]
fn check_versions(fixture: Fixture, runs: &[Run], labels: &[&str]) {
    let newest = BTreeMap::from_iter(sorted(labels).into_iter().map(|label| (key_of(label), *label)));
    for (key, newest) in newest {
        let versions =
            Vec::from_iter(runs.iter().map(|run| &*run.label).filter(|label| key_of(label) == key));
        assert!(!versions.is_empty(), "no version of {key} has run");
        assert!(
            fixture.format == 4 && UNORDERED.contains(&key)
                || versions.is_sorted() && versions.ends_with(&[newest]),
            "{versions:?}"
        );
    }
}

fn key_of(label: &str) -> &str {
    label.split(' ').nth(1).expect("a label has a key")
}
