//! Batches, results, checkpoints and outboxes.

use std::error::Error;
use std::time::Duration;

use harness::eventually;
use taskrunner::runner::{BatchInfo, Completion, Context, ErrorKind, Task};

use super::instance::{Instance, Listing, Reporter, find};
use super::tasks::{hook, invoice, label, pack, quote, ship, zip};
use super::{CAP, Fixture, sorted};

pub(super) fn batches_finish_and_results_and_checkpoints_are_read(fixture: Fixture) {
    let members = [
        "resize sealed traced running",
        "resize sealed traced failing",
        "resize sealed traced follow-up failing",
        "hook sealed traced waiting",
        "hook sealed traced limited",
    ];
    let imports = ["import books failing", "import films running"];
    let quotes = ["quote cart waiting", "quote cart failing", "quote cart delayed"];
    let others = ["resize unsealed waiting", "zip finished final waiting"];
    let unfinished = [&members[..], &imports, &quotes, &others].concat();
    let mut open = vec!["sealed traced", "unsealed"];
    let cancelled = if fixture.format == 3 {
        open.extend(["cancelled", "abandoned"]);
        &["resize cancelled waiting", "resize abandoned waiting"][..]
    } else {
        // The leader has ended those members without waiting for their turn.
        &["zip cancelled final waiting"]
    };
    let dead = ["resize sealed traced dead", "quote cart dead"];

    let redis = fixture.load();
    let client = redis.client("photos");
    let listing = Listing::expect(&client, &[&unfinished[..], cancelled, &dead].concat());
    assert_eq!(
        sorted(client.unfinished_batches(10).expect("a list").into_iter().map(|batch| batch.id)),
        sorted(open.iter().map(|name| redis.id(name)))
    );
    for label in imports {
        assert_eq!(listing.0[label].progress.map(|progress| (progress.done, progress.total)), Some((3, 10)));
    }
    let stored = |name| quote().wait(&client, &redis.id(name), Duration::ZERO).expect("an answer");
    assert_eq!(stored("cart done"), Some(Completion::Succeeded("result of cart done".into())));
    assert!(matches!(stored("cart dead"), Some(Completion::Failed(error)) if error.ends_with("is down")));
    assert_eq!(stored("unwanted waiting"), Some(Completion::Cancelled));

    let tasks = [Task::new("resize"), Task::new("import"), hook()];
    let instance = Instance::start(&redis, "photos", tasks, |builder, reporter| {
        builder
            .task_with_result(zip(), returning(reporter.clone()))
            .task_with_result(quote(), returning(reporter))
    });
    let finals = ["zip sealed traced final waiting", "zip cancelled final waiting"];
    let runs = instance.expect_runs(&[&unfinished[..], &finals].concat());
    listing.check_runs(&runs);
    assert!(members.iter().all(|member| find(&runs, member).0 < find(&runs, finals[0]).0), "{runs:?}");
    for label in imports {
        let cursor = label.replacen("import ", "cursor of\n", 1);
        assert_eq!(find(&runs, label).1.checkpoint, Some(cursor));
    }
    for run in runs.iter().filter(|run| run.label.starts_with("quote") || run.label.starts_with("zip")) {
        let (_, payload) = run.label.split_once(' ').expect("a label");
        let result = quote().wait(&client, &run.id, CAP).expect("an answer");
        assert_eq!(result, Some(Completion::Succeeded(format!("result of {payload}"))));
    }
    for (name, expected) in [
        ("sealed traced", "7 + 1 + 1 of 9"),
        ("finished", "1 + 0 + 0 of 1"),
        ("cancelled", "0 + 0 + 1 of 1, cancelled"),
        ("abandoned", "0 + 0 + 1 of 1, cancelled, abandoned"),
        ("uncounted", "0 + 0 + 0 of 0, cancelled, abandoned"),
    ] {
        let batch = client.wait_for_batch(&redis.id(name), CAP).expect("an answer").expect("it finishes");
        assert_eq!(counts(&batch), expected, "{name}");
        let last = (!batch.is_abandoned).then(|| find(&runs, &format!("zip {name} final waiting")).1);
        assert_eq!(batch.final_task_id.as_ref(), last.map(|run| &run.id), "{name}");
        assert!(last.is_none_or(|run| run.finished_batch.as_ref().is_some_and(|it| counts(it) == expected)));
    }
    instance.stop();

    Listing::expect(&client, &dead);
    let unfinished = client.unfinished_batches(10).expect("a list");
    assert_eq!(Vec::from_iter(unfinished.iter().map(counts)), ["2 + 0 + 0, unsealed"]);
}

pub(super) fn an_outbox_is_forwarded_once(fixture: Fixture) {
    let redis = fixture.load();
    let client = redis.client("orders");
    let main = ["close busy running", "close unmarked final waiting"];
    // The first of these is still in the outbox, too.
    let delivered = ["ship forwarded waiting", "ship marked waiting"];
    Listing::expect(&client, &[main, delivered].concat());

    let source = Instance::start(&redis, "orders", [Task::new("close")], |builder, _| builder);
    // The leader ends the cancelled member, although no instance serves its queue.
    let runs = source.expect_runs(&[&main[..], &["close marked final waiting"]].concat());
    let marked = find(&runs, "close marked final waiting").1.finished_batch.as_ref().map(counts);
    assert_eq!(marked.as_deref(), Some("0 + 0 + 1 of 1, cancelled"));
    redis.expect_no_keys("*:outbox:orders");
    let dispatch_label = || label().dispatch(&client, "unique").map_err(|error| error.kind());
    assert_eq!(dispatch_label(), Err(ErrorKind::Duplicate));
    let shipping = client.for_queue("shipping").and_then(|it| it.stats()).expect("statistics");
    assert_eq!((shipping.waiting, shipping.limited), (5, 1));

    let tasks = [ship(), pack(), label(), Task::new("close")];
    source.stop();
    let both = Instance::start(&redis, "orders", tasks, |builder, _| builder.add_queue("shipping"));
    let runs = both.expect_runs(&[
        "ship forwarded waiting",
        "ship remote follow-up",
        "ship remote final waiting",
        "pack box 1 traced",
        "pack box 2 traced",
        "label unique traced",
        "ship last traced",
    ]);
    let position = |label| find(&runs, label).0;
    assert!(position("pack box 1 traced") < position("pack box 2 traced"));
    assert!(position("ship remote follow-up") < position("ship remote final waiting"));
    let batch = |label| find(&runs, label).1.finished_batch.as_ref().map(counts);
    assert_eq!(batch("ship remote final waiting").as_deref(), Some("2 + 0 + 0 of 2"));

    redis.expect_no_keys("*:cancelled:orders");
    both.stop();

    Listing::expect(&client, &[]);
    dispatch_label().expect("a finished task has released its lock");
}

pub(super) fn delayed_steps_and_cancellations_are_finished(fixture: Fixture) {
    let members = [
        "remind member traced delayed",
        "remind follow-up traced delayed",
        "invoice follow-up traced delayed",
        "ship follow-up traced delayed",
    ];
    let finals =
        ["remind trip traced final waiting", "ship swept final waiting", "remind unswept final waiting"];
    let redis = fixture.load();
    let client = redis.client("trips");
    let listing = Listing::expect(&client, &[&members[..], &["remind unswept delayed"]].concat());

    let tasks = [Task::new("remind"), invoice(), ship()];
    let instance = Instance::start(&redis, "trips", tasks, |builder, _| builder.add_queue("shipping"));
    let runs = instance.expect_runs(&[&members[..], &finals].concat());
    for label in members {
        let (position, run) = find(&runs, label);
        assert_eq!((&run.id, run.queue == "shipping"), (&listing.0[label].id, label.starts_with("ship")));
        assert!(position < find(&runs, finals[0]).0, "{runs:?}");
    }
    assert_eq!(
        finals.map(|label| counts(find(&runs, label).1.finished_batch.as_ref().expect("a final task"))),
        ["5 + 0 + 0 of 5", "0 + 0 + 1 of 1, cancelled", "0 + 0 + 1 of 1, cancelled"]
    );
    let unwanted = ship().returning::<()>(CAP).wait(&client, &redis.id("unwanted follow-up"), CAP);
    assert_eq!(unwanted.expect("an answer"), Some(Completion::Cancelled));
    // The release has ended a task with this key, and only listed its lock.
    eventually(CAP, || invoice().dispatch(&client, "ended"));
    instance.expect_runs(&["invoice ended"]);
    instance.stop();
    Listing::expect(&client, &[]);
}

pub(super) fn a_count_that_a_batch_has_received_is_not_added_again(fixture: Fixture) {
    let redis = fixture.load();
    // This instance forwards the count, and does not serve the queue of the batch's other member.
    let source = Instance::start(&redis, "returns", [Task::new("order")], |builder, _| builder);
    redis.expect_no_keys("*:outbox:returns");
    source.stop();
    Listing::expect(&redis.client("returns"), &["ship recounted waiting"]);

    let target = Instance::start(&redis, "returns", [ship()], |builder, _| builder.add_queue("shipping"));
    let runs = target.expect_runs(&["ship recounted waiting", "ship recounted final waiting"]);
    assert_eq!(runs[1].finished_batch.as_ref().map(counts).as_deref(), Some("2 + 0 + 0 of 2"));
    target.stop();
}

fn returning(
    reporter: Reporter,
) -> impl Fn(&Context, String) -> Result<String, Box<dyn Error + Send + Sync>> {
    move |context, payload| reporter.report(context, &payload).map(|()| format!("result of {payload}"))
}

/// How many tasks have succeeded, died and been cancelled, and the state of the batch.
fn counts(batch: &BatchInfo) -> String {
    let total = batch.total.map_or(", unsealed".to_owned(), |total| format!(" of {total}"));
    let flags = [(batch.is_cancelled, ", cancelled"), (batch.is_abandoned, ", abandoned")];
    let flags = String::from_iter(flags.into_iter().filter_map(|(is_set, name)| is_set.then_some(name)));
    format!("{} + {} + {}{total}{flags}", batch.succeeded, batch.dead, batch.cancelled)
}

pub(super) fn records_get_an_expiry_once_the_last_unfinished_batch_has_ended(fixture: Fixture) {
    let redis = fixture.load();
    let records = redis.server.command(&["KEYS", "*returns:shipping*:records:returns"]);
    let ttl = || redis.server.command(&["TTL", records.list()[0].text()]).int();
    assert_eq!(ttl(), -1);

    let instance = Instance::start(&redis, "returns", [ship()], |builder, _| builder.add_queue("shipping"));
    instance.expect_runs(&["ship recounted waiting", "ship recounted final waiting"]);
    instance.stop();
    assert!(ttl() > 0);
}
