//! The predicted wait follows tasks that get slower or faster.

use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use harness::{CAP, Server, eventually, wait_until};
use taskrunner::runner::{Context, Measurement, TaskRunner};

use super::runner_at;

const HISTORY: &str = "g:queue:history:g";

/// One runner with two workers. Its tasks sleep for as many ms as their payload says.
struct Group {
    runner: TaskRunner,
    measurements: Receiver<Measurement>,
    long_queues: Receiver<Measurement>,
    server: Server,
}

impl Group {
    fn start(has_second_queue: bool) -> Self {
        let server = Server::start();
        let (measured, measurements) = unbounded();
        let (warned, long_queues) = unbounded();
        let sleep = |context: &Context, ms: u64| context.sleep(Duration::from_millis(ms));
        let mut builder = runner_at(&server.url())
            .workers(2)
            .task("job", sleep)
            .measure_every(Duration::from_millis(200))
            .on_measured(move |found| _ = measured.send(found.clone()))
            .on_long_queue(Duration::from_secs(100), move |found| _ = warned.send(found.clone()));
        if has_second_queue {
            builder = builder.add_queue("other");
        }
        Self { runner: builder.start().expect("it starts"), measurements, long_queues, server }
    }

    fn dispatch(&self, tasks: usize, ms: u64) {
        assert!(self.runner.client().dispatch_many("job", vec![ms; tasks]).iter().all(Result::is_ok));
    }

    /// Waits until this many more runs were measured, and returns the last measurement.
    fn measure(&self, mut runs: u64) -> Measurement {
        eventually(CAP, || {
            for found in self.measurements.try_iter() {
                runs = runs.saturating_sub(found.timings.get("job").map_or(0, |timing| timing.count));
                if runs == 0 {
                    return Ok(found);
                }
            }
            Err(runs)
        })
    }

    fn wait_for_history(&self) {
        wait_until(|| self.server.command(&["HEXISTS", HISTORY, "average"]).int() == 1);
    }

    fn predicted_seconds(&self) -> u64 {
        self.runner.stats().expect("a reply").predicted_wait.as_secs()
    }
}

fn with_one_queue_and_two(test: impl Fn(Group) + Sync) {
    thread::scope(|scope| {
        scope.spawn(|| test(Group::start(false)));
        test(Group::start(true));
    });
}

/// Quick tasks are followed by a backlog that takes 400 s.
fn slow_down(group: &Group) {
    group.dispatch(200, 5);
    group.measure(200);
    group.wait_for_history();
    group.dispatch(200, 4000);
}

#[test]
#[ignore = "slow"]
fn the_first_measurement_of_slower_tasks_reports_a_long_queue() {
    with_one_queue_and_two(|group| {
        slow_down(&group);
        let found = group.measure(1);
        assert!(found.predicted_wait.as_secs() > 300, "{found:?}");
        assert!(group.long_queues.try_iter().any(|long| long == found));
    });
}

#[test]
#[ignore = "slow"]
fn the_stats_follow_slower_tasks() {
    with_one_queue_and_two(|group| {
        slow_down(&group);
        wait_until(|| group.predicted_seconds() > 300);
    });
}

#[test]
#[ignore = "slow"]
fn the_predictions_follow_faster_tasks() {
    with_one_queue_and_two(|group| {
        // A hundred earlier runs took an hour each.
        group.server.command(&["HSET", HISTORY, "average", "3600000000 100"]);
        group.server.command(&["HSET", "taskrunner:g:metrics", "job_sum", "360000000", "job_count", "100"]);
        group.measure(100);

        // These take 100 s.
        group.dispatch(200, 1000);
        let is_right = |seconds| (50..300).contains(&seconds);
        wait_until(|| is_right(group.predicted_seconds()));
        wait_until(|| group.measurements.try_iter().any(|found| is_right(found.predicted_wait.as_secs())));
    });
}

#[test]
fn slow_runs_of_another_queue_are_no_slowdown() {
    let group = Group::start(true);
    group.server.command(&["HSET", HISTORY, "average", "5000 100"]);
    group.server.command(&["HSET", "g:other:history:g", "average", "3000000000 100"]);
    group.dispatch(200, 600_000);
    wait_until(|| group.runner.stats().expect("a reply").running > 0);

    group.server.command(&["HSET", "taskrunner:g:metrics", "job_sum", "3600000", "job_count", "1"]);
    let found = group.measure(1);
    assert!(found.predicted_wait.as_secs() < 100, "{found:?}");
}
