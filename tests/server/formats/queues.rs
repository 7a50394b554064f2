//! Several queues with their headers, locks and pauses, and what a group records beside its tasks.

use std::time::{Duration, SystemTime};

use crossbeam_channel::unbounded;
use taskrunner::runner::{
    Context, DeadLetterFilter, ErrorKind, FailedTask, HistorySpan, Queue, Retry, Task, TaskResult,
};

use super::instance::{Instance, Listing, find};
use super::tasks::invoice;
use super::{CAP, Fixture, HOUR, sorted};

pub(super) fn each_queue_keeps_its_tasks_locks_and_pause(fixture: Fixture) {
    let served = [
        "mail main traced running",
        "mail main traced delayed",
        "mail urgent traced waiting",
        "mail urgent traced failing",
        "mail urgent delayed",
        "invoice 7 main waiting",
        "invoice 7 urgent waiting",
        "invoice 8 urgent delayed",
    ];
    let paused = ["mail bulk waiting", "mail requeued waiting"];
    let (dead, next_year) = (["mail urgent traced dead"], ["mail next year delayed"]);

    let redis = fixture.load();
    let client = redis.client("store");
    let listing = Listing::expect(&client, &[&served[..], &paused, &dead, &next_year].concat());
    let queues = client.inspector().queues().expect("a list");
    assert_eq!(
        Vec::from_iter(queues.iter().map(|queue| (queue.name.as_str(), queue.stats.paused_since.is_some()))),
        [("bulk", true), ("queue", false), ("urgent", false)]
    );
    let dispatch_invoices = || {
        ["queue", "urgent"]
            .map(|queue| invoice().queue(queue).dispatch(&client, "7").err().map(|it| it.kind()))
    };
    assert_eq!(dispatch_invoices(), [Some(ErrorKind::Duplicate); 2]);

    // Without its pause, `bulk` would go first.
    let instance = Instance::start(&redis, "store", [Task::new("mail"), invoice()], |builder, _| {
        builder
            .add_queue(Queue::named("urgent").weight(6))
            .add_queue(Queue::named("bulk").weight(9))
            .strict_priority()
    });
    listing.check_runs(&instance.expect_runs(&served));
    assert!(client.inspector().resume("bulk").expect("an answer"));
    listing.check_runs(&instance.expect_runs(&paused));
    let requeued = client.for_queue("urgent").and_then(|urgent| urgent.requeue(&DeadLetterFilter::all()));
    assert_eq!(requeued.expect("a requeue").tasks, 1);
    assert_eq!(instance.expect_runs(&dead)[0].id, listing.0[dead[0]].id);
    instance.stop();

    Listing::expect(&client, &next_year);
    assert_eq!(dispatch_invoices(), [None; 2], "a finished task has released its lock");
}

pub(super) fn counts_schedules_and_timings_are_taken_over(fixture: Fixture) {
    let unfinished = [
        "report report running",
        "report crashed failing",
        "unreadable payload waiting",
        "slow returned waiting",
        "slow periodic waiting",
    ];
    let redis = fixture.load();
    let client = redis.client("reports");
    let listing = Listing::expect(&client, &[&unfinished[..], &["report given-up failing"]].concat());
    let slow = client.for_queue("slow").expect("a valid name");
    let schedules = [&client, &slow].map(|client| client.schedules().expect("a list")).concat();
    assert_eq!(
        sorted(schedules.iter().map(|it| (
            it.name.as_str(),
            it.paused,
            it.last.is_some(),
            it.next.is_some()
        ))),
        [
            ("frequent", true, true, false),
            ("other", false, false, false),
            ("retired", false, false, false),
            ("revived", false, false, true),
        ]
    );

    let ((failure, failures), (measurement, measurements)) = (unbounded(), unbounded());
    let instance =
        Instance::start(&redis, "reports", ["slow", "unreadable"].map(Task::new), |builder, reporter| {
            let report = move |context: &Context, payload: String| -> TaskResult {
                reporter.report(context, &payload)?;
                // One of its first two attempts was a crash, so it has a retry left.
                if context.attempt() == 3 {
                    Err(Retry::after(Duration::ZERO, "planned").into())
                } else {
                    Ok(())
                }
            };
            builder
                .add_queue("slow")
                .task(Task::new("report").retries(2), report)
                .on_failed_task(move |task: &FailedTask<'_>| {
                    failure.send((task.id().to_owned(), task.error().to_string()))
                })
                .measure_every(Duration::from_millis(50))
                .on_measured(move |measured| _ = measurement.send(measured.timings.clone()))
        });
    let mut runs = instance.expect_runs(&[&unfinished[..], &["report crashed failing"]].concat());
    runs.retain(|run| run.attempt < 4);
    listing.check_runs(&runs);
    assert!(find(&runs, "slow periodic waiting").1.due.is_some());
    // Only the callback is repeated for a task that was given up.
    let (id, error) = failures.recv_timeout(CAP).expect("the callback is called");
    assert_eq!(id, listing.0["report given-up failing"].id);
    assert!(error.ends_with("the mail server is down"), "{error}");
    let timings = measurements.recv_timeout(CAP).expect("a measurement");
    assert_eq!(timings.get("timed").map(|timing| timing.count), Some(1), "{timings:?}");
    instance.stop();
    Listing::expect(&client, &[]);
}

pub(super) fn the_history_of_a_queue_is_listed(fixture: Fixture) {
    let written_at = SystemTime::now() - HOUR / 2;
    let redis = fixture.load_as_written_at(written_at);
    for span in [HistorySpan::Hour, HistorySpan::Day] {
        let mut history = redis.client("photos").history(span).expect("a history");
        history.points.retain(|point| point.succeeded.is_some());
        let runs =
            history.points.iter().map(|point| (point.succeeded.unwrap_or(0), point.failed.unwrap_or(0)));
        assert_eq!(runs.fold((0, 0), |sum, runs| (sum.0 + runs.0, sum.1 + runs.1)), (5, 6), "{history:?}");
        assert!(history.points.iter().any(|point| point.depth.is_some()), "{history:?}");
        // The group was written in the five minutes before the dump. The release and the loader each round down to a step.
        let recording = written_at - Duration::from_secs(5 * 60) - 2 * history.step..=written_at;
        assert!(history.points.iter().all(|point| recording.contains(&point.start)), "{history:?}");
    }
}

pub(super) fn the_runs_of_each_task_are_listed(fixture: Fixture) {
    // The report of a run in progress counts for 15 s on either side of its time.
    let written_at = SystemTime::now() + Duration::from_secs(14);
    let redis = fixture.load_as_written_at(written_at);
    let running = redis.client("payments").inspector().task("queue", &redis.id("charge card running"));
    let running = running.expect("a lookup").expect("the task exists");
    assert!(running.started.is_some_and(|at| (written_at - HOUR..written_at).contains(&at)), "{running:?}");

    let redis = fixture.load_as_written_at(SystemTime::now() - HOUR / 2);
    let tasks = redis.client("payments").history(HistorySpan::Hour).expect("a history").tasks;
    let counts = tasks.iter().map(|it| (&*it.task, it.succeeded, it.failed, it.last_success.is_some()));
    assert_eq!(Vec::from_iter(counts), [("charge", 2, 2, true)]);
}

pub(super) fn a_migration_is_finished(fixture: Fixture) {
    let redis = fixture.load();
    let client = redis.client("legacy");
    let instance = Instance::start(&redis, "legacy", [Task::new("mail")], |builder, _| builder);
    instance.expect_runs(&["mail migrated waiting", "mail second waiting", "mail third waiting"]);
    assert_eq!(client.requeue(&DeadLetterFilter::all()).expect("a requeue").tasks, 1);
    instance.expect_runs(&["mail migrated dead"]);
    instance.stop();
    assert_eq!(client.legacy_queue().expect("an answer"), None);
}
