//! Idempotency keys, the texts of a relay, and expiring tasks.

use std::time::{Duration, SystemTime};

use serde_json::value::RawValue;
use taskrunner::runner::{Completion, DeadLetterFilter, ErrorKind, Task};

use super::instance::{Instance, Listing};
use super::tasks::{PARCELS, hook, idempotent, invoice, quote, sync};
use super::{Fixture, HOUR, sorted};

pub(super) fn a_repeated_dispatch_adds_nothing_within_its_window(fixture: Fixture) {
    let redis = fixture.load();
    let (client, charge) = (redis.client("payments"), Task::<String>::new("charge"));
    let stored = idempotent().map(|(task, name, payload)| {
        let label = format!("{name} {payload}");
        let dispatch = task.prepare(&client).idempotency_key(payload, HOUR);
        let sent = if payload.ends_with("delayed") { dispatch.delay(HOUR) } else { dispatch }.send(payload);
        assert_eq!(sent.expect("a dispatch").id(), redis.id(&label), "{label}");
        label
    });
    let payloads = ["bulk 1 waiting", "bulk 2 waiting", "bulk 3 waiting"];
    let sent = charge.prepare(&client).idempotency_key("bulk", HOUR).send_many(payloads.map(str::to_owned));
    for (payload, sent) in payloads[..2].iter().zip(sent) {
        assert_eq!(sent.expect("a dispatch").id(), redis.id(payload));
    }
    // The window of this key has ended.
    charge.prepare(&client).idempotency_key("short", HOUR).send("short waiting").expect("a dispatch");
    // The text of the coalescing row replaces this task.
    sync().dispatch(&client, "row outdated").expect("a dispatch");
    for row in ["sent row", "coalescing row", "unique row"].repeat(2) {
        client.send_text(&redis.id(row)).expect("a readable text");
    }
    assert_eq!(invoice().dispatch(&client, "row").map_err(|error| error.kind()), Err(ErrorKind::Duplicate));

    let mut labels = vec![
        "charge bulk 1 waiting",
        "charge bulk 2 waiting",
        "charge bulk 3 waiting",
        "charge short waiting",
        "charge sent waiting",
        "sync row traced waiting",
        "invoice row traced waiting",
    ];
    labels.extend(stored.iter().map(String::as_str).filter(|label| !label.ends_with("done")));
    let listing = Listing::expect(&client, &labels);
    for (label, task) in listing.0.iter().filter(|(label, _)| stored.contains(label)) {
        assert_eq!(task.idempotency_key.as_deref(), label.split_once(' ').map(|(_, payload)| payload));
    }
    let instance =
        Instance::start(&redis, "payments", [charge, hook(), invoice(), sync()], |builder, _| builder);
    labels.retain(|label| !label.ends_with("dead"));
    listing.check_runs(&instance.expect_runs(&labels));
    instance.stop();
}

pub(super) fn a_repeated_bulk_dispatch_adds_nothing_in_either_order_of_its_fields(fixture: Fixture) {
    let redis = fixture.load();
    let client = redis.client("shipments");
    let ship = Task::<Box<RawValue>>::new("ship");
    for parcel in PARCELS {
        let payload = RawValue::from_string(parcel.to_owned()).expect("JSON");
        let mut sent = ship.prepare(&client).idempotency_key("parcels", HOUR).send_many([payload]);
        assert_eq!(sent.remove(0).expect("a dispatch").id(), redis.id("parcel"), "{parcel}");
    }
    assert_eq!(redis.server.command(&["XLEN", "shipments:queue"]).int(), 1);
}

pub(super) fn an_unstarted_task_expires_at_its_stored_time(fixture: Fixture) {
    let unstarted = [
        "offer * waiting",
        "offer * delayed",
        "offer * traced delayed",
        "invoice * waiting",
        "sync * waiting",
        "quote * waiting",
        "hook line * limited",
        "hook line * unstarted limited",
    ];
    let mut started = vec!["offer * failing", "offer * dead"];
    // The data does not say whether these have started, so the stale ones become dead letters.
    let mut fetched = vec!["offer * fetched running"];
    let records_starts = fixture.format >= 5;
    if records_starts { &mut started } else { &mut fetched }.push("offer * running");
    let labels = |word, patterns: &[&str]| Vec::from_iter(patterns.iter().map(|it| it.replace('*', word)));
    let all = [&unstarted[..], &started, &fetched].concat();
    let unexpired = [labels("fresh", &all), vec!["hook line running".to_owned()]].concat();

    let redis = fixture.load();
    let client = redis.client("offers");
    let stale = labels("stale", &all);
    let listing =
        Listing::expect(&client, &Vec::from_iter(unexpired.iter().chain(&stale).map(String::as_str)));
    for label in &[labels("stale", &unstarted), labels("fresh", &unstarted)].concat() {
        let task = &listing.0[label];
        assert_eq!(task.expires_at.map(|at| at < SystemTime::now()), Some(stale.contains(label)), "{label}");
    }
    assert_eq!(client.requeue(&DeadLetterFilter::all()).expect("a requeue").tasks, 2);

    let tasks = [Task::new("offer"), Task::new("quote"), invoice(), sync(), hook()];
    let runs = Instance::start(&redis, "offers", tasks, |builder, _| builder).drain(&redis);
    let runs = runs.into_iter().map(|run| run.label);
    assert_eq!(sorted(runs), sorted([unexpired, labels("stale", &started)].concat()));
    assert_eq!(client.delete_dead_letters(&DeadLetterFilter::all()).expect("a count"), fetched.len() as u64);
    Listing::expect(&client, &[]);
    let result = quote().wait(&client, &listing.0["quote stale waiting"].id, Duration::ZERO);
    assert_eq!(result.expect("an answer"), Some(Completion::Cancelled));
    invoice().dispatch(&client, "stale").expect("an expired task has released its lock");
}
