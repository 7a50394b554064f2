//! The predicted wait follows tasks that get slower or faster, but not a few unusual runs.

use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use crossbeam_channel::{Receiver, unbounded};
use harness::{CAP, Server, eventually, wait_until};
use taskrunner::runner::{Context, HistorySpan, Measurement, TaskRunner};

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

    /// Runs these tasks, and waits until the history has them.
    fn run(&self, tasks: usize, ms: u64) {
        let expected = self.recorded_runs() + tasks as u64;
        self.dispatch(tasks, ms);
        wait_until(|| self.recorded_runs() == expected);
    }

    fn recorded_runs(&self) -> u64 {
        let history = self.runner.client().history(HistorySpan::Hour).expect("a reply");
        history.points.iter().filter_map(|point| point.succeeded).sum()
    }

    fn set_average(&self, ms: u64, runs: u64) {
        self.server.command(&["HSET", HISTORY, "average", &format!("{} {runs}", ms * 1000)]);
    }

    /// After a hundred runs of 5 ms, two have taken a second each, and ended at this time in Unix ms.
    fn set_slow_round(&self, history: &str, at: u128) {
        let rounds = format!("24500,{at} 2 2000000,1 100 500000");
        self.server.command(&["HSET", history, "average", "24500 100", "rounds", &rounds]);
    }

    /// Reports two runs of a second each, once the backlog has waited as long. Returns their measurement.
    fn measure_slow_runs(&self) -> Measurement {
        wait_until(|| self.runner.stats().expect("a reply").longest_wait > Some(Duration::from_secs(1)));
        self.server.command(&["HSET", "taskrunner:g:metrics", "job_sum", "2000", "job_count", "2"]);
        self.measure(2)
    }

    /// Adds a backlog that never moves, and checks that the stats and a measurement predict it from `Stats::average`.
    #[track_caller]
    fn assert_predicts_from_average(&self) {
        self.dispatch(2000, 600_000);
        let measured = eventually(CAP, || {
            self.measurements.try_iter().find(|found| found.length >= 2000).ok_or("no backlog")
        });
        let stats = self.runner.stats().expect("a reply");
        let expected = stats.average * 900..stats.average * 1100;
        for predicted in [stats.predicted_wait, measured.predicted_wait] {
            assert!(expected.contains(&predicted), "{predicted:?} is not in {expected:?}");
        }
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

#[test]
#[ignore = "slow"]
fn the_first_measurement_of_two_slower_runs_reports_a_long_queue() {
    with_one_queue_and_two(|group| {
        group.run(200, 5);
        group.measure(200);

        // The 78 that are left then take 156 s.
        group.dispatch(80, 4000);
        let found = group.measure(2);
        assert!(found.predicted_wait.as_secs() > 130, "{found:?}");
        wait_until(|| group.long_queues.try_iter().any(|long| long == found));
    });
}

#[test]
#[ignore = "slow"]
fn the_predictions_follow_slower_tasks() {
    with_one_queue_and_two(|group| {
        // An idle queue with slow tasks must not hide the change.
        group.server.command(&["HSET", "g:other:history:g", "average", "3600000000 100"]);
        group.run(200, 5);
        group.measure(200);

        // These take 400 s. The average alone would stay below 100 s during these measurements.
        group.dispatch(200, 4000);
        let found = (0..14).map(|_| group.measure(1)).find(|found| found.predicted_wait.as_secs() > 300);
        let found = found.expect("a measurement follows the change");
        assert!(group.long_queues.try_iter().any(|long| long == found));
        wait_until(|| group.predicted_seconds() > 300);
    });
}

#[test]
#[ignore = "slow"]
fn the_predictions_follow_faster_tasks() {
    with_one_queue_and_two(|group| {
        // A hundred earlier runs took an hour each.
        group.set_average(3_600_000, 100);
        group.server.command(&["HSET", "taskrunner:g:metrics", "job_sum", "360000000", "job_count", "100"]);
        group.measure(100);

        // These take 100 s.
        group.dispatch(200, 1000);
        group.measure(10);
        let is_right = |seconds| (50..300).contains(&seconds);
        wait_until(|| is_right(group.predicted_seconds()));
        wait_until(|| group.measurements.try_iter().any(|found| is_right(found.predicted_wait.as_secs())));
    });
}

#[test]
fn slow_runs_of_another_queue_are_no_slowdown() {
    let group = Group::start(true);
    group.set_average(5, 100);
    group.server.command(&["HSET", "g:other:history:g", "average", "800000 100"]);
    group.dispatch(800, 600_000);
    wait_until(|| group.runner.stats().expect("a reply").running > 0);

    let found = group.measure_slow_runs();
    assert!(found.predicted_wait.as_secs() < 100, "{found:?}");
}

#[test]
fn a_slowdown_is_reported_while_both_queues_are_running_tasks() {
    let group = Group::start(true);
    let other = group.runner.client().for_queue("other").expect("a valid name");
    other.dispatch("job", &600_000).expect("it is dispatched");
    wait_until(|| group.runner.activity().busy == 1);
    group.dispatch(800, 600_000);
    wait_until(|| group.runner.activity().busy == 2);

    group.set_slow_round(HISTORY, UNIX_EPOCH.elapsed().expect("after 1970").as_millis());
    group.server.command(&["HSET", "g:other:history:g", "average", "5000 100"]);
    let found = group.measure_slow_runs();
    assert!(found.predicted_wait.as_secs() >= 799 / 2, "{found:?}");
}

#[test]
fn old_slow_runs_of_another_queue_hide_no_slowdown() {
    let group = Group::start(true);
    group.set_slow_round("g:other:history:g", 2);
    group.dispatch(800, 600_000);
    wait_until(|| group.runner.activity().busy == 2);

    group.set_slow_round(HISTORY, UNIX_EPOCH.elapsed().expect("after 1970").as_millis());
    let found = group.measure_slow_runs();
    assert!(found.predicted_wait.as_secs() >= 798 / 2, "{found:?}");
}

#[test]
#[ignore = "slow"]
fn a_lone_slow_run_is_no_slowdown() {
    let group = Group::start(true);
    group.set_average(300, 100);
    group.run(2, 100);
    group.run(2, 100);
    group.measure(4);
    group.run(1, 3000);
    group.measure(1);
    group.assert_predicts_from_average();
}

#[test]
#[ignore = "slow"]
fn one_quick_run_is_no_speedup() {
    let group = Group::start(true);
    group.set_average(20_000, 4);
    group.run(1, 3000);
    group.run(1, 5);
    group.assert_predicts_from_average();
}

#[test]
#[ignore = "slow"]
fn slow_runs_side_by_side_are_no_slowdown_once_quick_ones_follow() {
    let group = Group::start(true);
    for _ in 0..2 {
        group.run(100, 10);
        group.run(2, 3000);
    }
    group.measure(204);
    group.run(2, 10);
    group.measure(2);
    group.assert_predicts_from_average();
}

#[test]
#[ignore = "slow"]
fn quick_runs_between_rare_slow_ones_are_no_speedup() {
    let group = Group::start(true);
    // One run in twenty takes 6 s.
    group.set_average(400, 100);
    for _ in 0..3 {
        group.run(2, 100);
    }
    group.assert_predicts_from_average();
}

#[test]
#[ignore = "slow"]
fn runs_that_overlap_are_one_round_even_if_reported_apart() {
    let group = Group::start(true);
    group.set_average(10, 100);
    group.run(1, 1000);
    group.dispatch(1, 4000);
    group.dispatch(1, 8000);
    wait_until(|| group.recorded_runs() == 3);
    group.dispatch(2000, 600_000);
    let stats = group.runner.stats().expect("a reply");
    assert!(stats.predicted_wait < stats.average * 1100, "{stats:?}");
}
