//! The predicted wait beside the real wait of the next task, on 20 workers with tasks of 200 ms.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use crossbeam_channel::unbounded;
use harness::bench::report::{self, Goal, STAGE_LIMIT, number};
use harness::{Server, wait_until};
use taskrunner::runner::{Builder, Context, Queue, Retention, TaskRunner};

const WORKERS: u32 = 20;
const RUN_TIME: Duration = Duration::from_millis(200);

struct Case {
    label: &'static str,
    options: fn(Builder) -> Builder,
    /// The backlogs of the main queue, whose wait is measured, and of the queue `other`.
    tasks: [usize; 2],
    /// Plain consumers of the stream, which stand in for Go's workers.
    go_workers: usize,
}

pub(crate) fn print() -> Result<()> {
    let case = |label, tasks, options| Case { label, options, tasks, go_workers: 0 };
    let cases = [
        case("a plain backlog", [300, 0], |runner| runner),
        case("delete_on_ack(false)", [300, 0], |runner| runner.queue(Queue::default().delete_on_ack(false))),
        case("keep_finished", [300, 0], |runner| {
            runner.queue(Queue::default().keep_finished(Retention::unlimited()))
        }),
        case("max_workers(2)", [30, 0], |runner| runner.queue(Queue::default().max_workers(2))),
        case("beside an equal queue", [150, 150], |runner| runner.add_queue("other")),
        case("beside weight 9", [50, 300], |runner| runner.add_queue(Queue::named("other").weight(9))),
        case("beside a capped queue", [300, 20], |runner| {
            runner.add_queue(Queue::named("other").max_workers(2))
        }),
        case("empty, beside a full pool", [0, 20], |runner| runner.add_queue("other")),
        case("below strict priority", [0, 300], |runner| {
            runner.add_queue(Queue::named("other").weight(2)).strict_priority()
        }),
        Case { go_workers: 60, ..case("with 60 unreported workers", [1200, 0], |runner| runner) },
    ];

    report::header(&["wait in s", "real", "Stats", "Measurement", "worst factor"]);
    for case in cases {
        let waits = measure(&case)?.map(|wait| wait.as_secs_f64());
        // A measurement has the slowest queue's wait, which is the other's if none of its tasks go first.
        let is_slowest = case.tasks[0] > 0 || case.tasks[1] > WORKERS as usize;
        let compared = if is_slowest { &waits[1..] } else { &waits[1..2] };
        let factor =
            compared.iter().map(|wait| f64::max(wait / waits[0], waits[0] / wait)).fold(1.0, f64::max);
        report::row(case.label, waits.map(number).into_iter().chain([Goal::AtMost(2.0).cell(factor)]));
    }
    Ok(())
}

/// Returns the real wait, and the predictions of `Stats` and `Measurement`.
fn measure(case: &Case) -> Result<[Duration; 3]> {
    let server = Server::start();
    let (measured, measurements) = unbounded();
    let (started, starts) = unbounded();
    let runner = (case.options)(TaskRunner::builder(server.url(), "bench"))
        .workers(WORKERS)
        .measure_every(RUN_TIME / 4)
        .on_measured(move |measurement| _ = measured.send(measurement.predicted_wait))
        .task("job", |context: &Context, (): ()| context.sleep(RUN_TIME))
        .task("probe", {
            let started = started.clone();
            move |_: &Context, (): ()| started.send(())
        })
        .start()?;
    runner.dispatch("job", &())?;
    wait_until(|| runner.stats().is_ok_and(|stats| !stats.average.is_zero()));
    for (queue, tasks) in ["queue", "other"].into_iter().zip(case.tasks).filter(|(_, tasks)| *tasks > 0) {
        Result::<Vec<_>, _>::from_iter(
            runner.client().for_queue(queue)?.dispatch_many("job", vec![(); tasks]),
        )?;
    }

    thread::scope(|scope| {
        for _ in 0..case.go_workers {
            scope.spawn(|| work_like_go(&server, || _ = started.send(())));
        }
        thread::sleep(RUN_TIME / 2);
        measurements.try_iter().for_each(drop);
        let measurement = measurements.recv_timeout(STAGE_LIMIT)?;
        let stats = runner.stats()?.predicted_wait;

        let dispatched = Instant::now();
        runner.dispatch("probe", &())?;
        starts.recv_timeout(STAGE_LIMIT)?;
        Ok([dispatched.elapsed(), stats, measurement])
    })
}

/// Runs one task at a time until the queue is empty, without recording itself as an instance.
fn work_like_go(server: &Server, on_probe: impl Fn()) {
    let mut redis = server.admin();
    let read = ["XREADGROUP", "GROUP", "bench", "bench_go_1", "COUNT", "1", "STREAMS", "bench:queue", ">"];
    while let harness::Reply::List(streams) = redis.command(&read) {
        let entry = streams[0].list()[1].list()[0].list();
        if entry[1].list()[1].text().contains("probe") {
            on_probe();
        }
        thread::sleep(RUN_TIME);
        redis.command(&["XACK", "bench:queue", "bench", entry[0].text()]);
        redis.command(&["XDEL", "bench:queue", entry[0].text()]);
    }
}
