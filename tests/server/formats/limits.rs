//! Tasks that rate and concurrency limits hold back.

use harness::eventually;
use taskrunner::runner::Cancellation;

use super::instance::{Instance, Listing};
use super::tasks::{CRAWLS, crawl, export, geocode, hook, key, long_key, sms};
use super::{CAP, Fixture, HOUR};

pub(super) fn held_back_tasks_run_once_in_the_order_of_their_key(fixture: Fixture) {
    let lines = [
        ("acme".to_owned(), &["1 running", "2 limited", "3 traced limited", "4 limited"][..]),
        ("globex".to_owned(), &["1 failing", "2 limited", "3 limited"]),
        ("hooli".to_owned(), &["1 running", "2 limited", "3 traced limited"]),
        ("initech".to_owned(), &["2 running", "3 limited", "4 limited"]),
        ("umbrella".to_owned(), &["1 waiting", "2 limited", "4 limited"]),
        (long_key(), &["1 waiting", "2 limited", "3 traced limited"]),
    ];
    let others = [
        "export 1 running",
        "export 2 running",
        "export 3 limited",
        "export 4 limited",
        "sms ada 2 limited",
        "sms grace 1 waiting",
    ];
    let geocodes = ["geocode 4 limited", "geocode 5 limited", "geocode 6 limited"];

    let redis = fixture.load();
    let client = redis.client("hooks");
    let limits = client.stats().expect("statistics").limits;
    let limits = limits.iter().map(|it| format!("{} {it}: {} + {}", it.task, it.admitted, it.limited));
    assert_eq!(
        Vec::from_iter(limits),
        [
            "export 2 at a time: 2 + 2",
            "geocode 1 per 1h: 0 + 3",
            "hook 1 at a time per key: 6 + 13",
            "sms 1 at a time per key: 2 + 0",
            "sms 1 per 1h per key: 1 + 1",
            "sms 5 at a time: 1 + 0",
            "sms 6000 per 1h: 1 + 0",
        ]
    );

    // A new task goes to the end of each stored line.
    let mut lines = lines.map(|(key, line)| {
        hook().dispatch(&client, &format!("{key} 9 limited")).expect("a dispatch");
        Vec::from_iter(line.iter().chain(&["9 limited"]).map(|rest| format!("hook {key} {rest}")))
    });
    let hooks = Vec::from_iter(lines.iter().flatten().map(String::as_str));
    let listing = Listing::expect(&client, &[&hooks, &others[..], &geocodes].concat());
    for line in &lines {
        for label in &line[1..] {
            assert_eq!(listing.0[label].waits_for.as_ref(), Some(&listing.0[&line[0]].id), "{label}");
        }
    }

    // An admitted task is gone without releasing its permit, as after a run on a Go worker.
    let gone = lines[4].remove(0);
    let entries = redis.server.command(&["XRANGE", "hooks:queue", "-", "+"]);
    let entry = entries.list().iter().find(|entry| format!("{entry:?}").contains(&gone["hook ".len()..]));
    let id = entry.expect("the task is in the stream").list()[0].text();
    assert_eq!(redis.server.command(&["XDEL", "hooks:queue", id]).int(), 1);
    let hooks = Vec::from_iter(lines.iter().flatten().map(String::as_str));

    // The burst was used up, and has regained one start for each hour since.
    let (allowed, held_back) =
        geocodes.split_at(geocodes.len().min(fixture.age.div_duration_f64(HOUR) as usize));
    let instance =
        Instance::start(&redis, "hooks", [hook(), export(), geocode(), sms()], |builder, _| builder);
    let runs = instance.expect_runs(&[&hooks, &others[..], allowed].concat());
    listing.check_runs(&runs);
    for line in &lines {
        let key_of = |label: &str| label.strip_prefix("hook ").map(|payload| key(&payload));
        let labels = runs.iter().map(|run| &run.label).filter(|label| key_of(label) == key_of(&line[0]));
        assert_eq!(Vec::from_iter(labels), Vec::from_iter(line));
    }
    instance.stop();
    for task in Listing::expect(&client, held_back).0.values() {
        assert_eq!(client.cancel(&task.id).expect("an answer"), Cancellation::Removed);
    }
    eventually(CAP, || match client.stats().expect("statistics").limits {
        limits if limits.iter().all(|limit| limit.admitted + limit.limited == 0) => Ok(()),
        limits => Err(limits),
    });
    redis.expect_no_keys("*:limit-tasks:hooks");
}

pub(super) fn tasks_that_wait_for_two_keyed_limits_run_once(fixture: Fixture) {
    let redis = fixture.load();
    let labels = CRAWLS.map(|payload| format!("crawl {payload}"));
    let labels = labels.each_ref().map(String::as_str);
    let listing = Listing::expect(&redis.client("crawler"), &labels);
    assert_eq!(
        labels.map(|label| listing.0[label].limit_key.as_deref()),
        [None, None, Some("acme"), Some("acme"), Some("acme"), Some("news")]
    );
    let instance = Instance::start(&redis, "crawler", [crawl()], |builder, _| builder);
    listing.check_runs(&instance.expect_runs(&labels));
    redis.expect_no_keys("*:limit-tasks:crawler");
    instance.stop();
}
