//! The predicted wait. Tasks never end here, and their stored average is an hour. `benches/capacity` compares with real waits.

use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use harness::{CAP, Server, eventually, wait_until};
use taskrunner::runner::{Builder, Context, Measurement, Queue, TaskRunner};

use super::runner_at;

/// One runner with 20 workers.
struct Group {
    runner: TaskRunner,
    measurements: Receiver<Measurement>,
    server: Server,
}

impl Group {
    fn start(options: impl FnOnce(Builder) -> Builder) -> Self {
        let server = Server::start();
        server.command(&["HSET", "taskrunner:g:metrics", "job_sum", "3600000", "job_count", "1"]);
        let (sender, measurements) = unbounded();
        let builder = runner_at(&server.url())
            .workers(20)
            .task("job", |context: &Context, (): ()| context.sleep(10 * CAP))
            .measure_every(Duration::from_millis(50))
            .on_measured(move |measurement| _ = sender.send(measurement.clone()));
        let runner = options(builder).start().expect("it starts");
        wait_until(|| runner.stats().is_ok_and(|stats| stats.has_group && stats.workers == 20));
        // There is no average while the first measurement moves the timings to this key.
        wait_until(|| server.command(&["EXISTS", "{taskrunner:g:metrics}:last"]).int() == 1);
        Self { runner, measurements, server }
    }

    /// Dispatches tasks, and waits until this many of the queue's are running.
    fn add(&self, queue: &str, tasks: usize, running: u64) {
        let client = self.runner.client().for_queue(queue).expect("a valid name");
        assert!(client.dispatch_many("job", vec![(); tasks]).iter().all(Result::is_ok));
        wait_until(|| client.stats().expect("a reply").running == running);
    }

    /// Waits until each way to read the main queue's prediction gives this many minutes. No other queue may be slower.
    #[track_caller]
    fn predicts(&self, minutes: u64) {
        eventually(CAP, || {
            let infos = self.runner.client().inspector().queues().expect("a reply");
            let listed = &infos.iter().find(|info| info.name == "queue").expect("the main queue").stats;
            let measured = self.measurements.try_iter().last();
            let length: u64 = infos.iter().map(|info| info.stats.length).sum();

            let metrics = self.runner.metrics();
            let is_gauge =
                |line: &&str| line.starts_with("taskrunner_queue_predicted") && line.contains("\"queue\"");
            let gauge = metrics.lines().find(is_gauge).and_then(|line| line.rsplit(' ').next()?.parse().ok());

            let waits = [
                Some(self.runner.stats().expect("a reply").predicted_wait),
                Some(listed.predicted_wait),
                measured.filter(|found| found.length == length).map(|found| found.predicted_wait),
                gauge.map(Duration::from_secs_f64),
            ];
            let found = waits.map(|wait| wait.map(|wait| wait.as_secs() / 60));
            if found == [Some(minutes); 4] { Ok(()) } else { Err(found) }
        });
    }
}

#[test]
fn running_tasks_cause_no_wait_while_a_worker_is_free() {
    let (sender, long_queues) = unbounded();
    let on_long_queue = move |found: &Measurement| _ = sender.send(found.length);
    let group = Group::start(|builder| builder.on_long_queue(Duration::from_secs(60), on_long_queue));
    group.add("queue", 15, 15);
    group.predicts(0);
    // A measurement may have seen the tasks before they were fetched.
    long_queues.try_iter().for_each(drop);
    group.predicts(0);

    group.add("queue", 25, 20);
    group.predicts(120);
    assert!(long_queues.recv_timeout(CAP).expect("a call") >= 20);
}

#[test]
fn the_time_of_a_pause_is_no_part_of_the_wait_after_it() {
    let group = Group::start(|builder| builder);
    let inspector = group.runner.client().inspector();
    inspector.pause("queue").expect("a reply");
    // These ids are decades old.
    for number in 0..40 {
        group.server.command(&[
            "XADD",
            "g:queue",
            &format!("1-{number}"),
            "payload",
            r#"{"task_name":"job"}"#,
        ]);
    }
    inspector.resume("queue").expect("a reply");
    // There are two tasks for each worker.
    group.predicts(120);
}

#[test]
fn tasks_without_a_handler_cause_no_wait() {
    let group = Group::start(|builder| builder.declare(taskrunner::runner::Task::<()>::new("unknown")));
    assert!(group.runner.client().dispatch_many("unknown", [(); 100]).iter().all(Result::is_ok));
    group.predicts(0);
}

#[test]
fn a_capped_queue_has_only_the_workers_of_its_cap() {
    let group = Group::start(|builder| builder.queue(Queue::default().max_workers(2)));
    group.add("queue", 10, 2);
    group.predicts(300);
}

#[test]
fn a_queue_waits_for_the_turns_of_a_heavier_one() {
    let group = Group::start(|builder| builder.add_queue(Queue::named("urgent").weight(9)));
    group.add("urgent", 120, 20);
    group.add("queue", 40, 0);
    // Its own 40 tasks, and the 100 urgent ones that wait.
    group.predicts(420);
}

#[test]
fn an_empty_queue_waits_only_once_other_queues_fill_the_pool() {
    let group = Group::start(|builder| builder.add_queue(Queue::named("other").weight(3)));
    let minutes = || group.runner.stats().expect("a reply").predicted_wait.as_secs() / 60;
    group.add("other", 19, 19);
    assert_eq!(minutes(), 0);
    group.add("other", 50, 20);
    // On average, a running task is half done.
    assert_eq!(minutes(), 30);
}

#[test]
fn under_strict_priority_a_queue_waits_for_all_urgent_tasks_at_their_own_average() {
    let group = Group::start(|builder| builder.add_queue(Queue::named("urgent").weight(2)).strict_priority());
    group.server.command(&["HSET", "g:urgent:history:g", "average", "1800000000 100"]);
    group.add("urgent", 220, 20);
    group.add("queue", 20, 0);
    // Its own 20 tasks, and 200 of half an hour.
    group.predicts(360);
}

#[test]
fn the_tasks_that_go_instances_run_count_as_workers() {
    let group = Group::start(|builder| builder);
    group.add("queue", 200, 20);
    group.server.command(&["XREADGROUP", "GROUP", "g", "g_go_1", "COUNT", "80", "STREAMS", "g:queue", ">"]);
    group.predicts(120);
}

#[test]
fn the_tasks_of_a_dead_instance_do_not_count_as_workers() {
    let group = Group::start(|builder| builder.queue(Queue::default().reclaim_delay(100 * CAP)));
    let abandon = "for i = 1, 80 do \
                   local id = redis.call('XADD', KEYS[1], '*', 'payload', '{}') \
                   redis.call('XREADGROUP', 'GROUP', 'g', 'g_dead_1', 'STREAMS', KEYS[1], '>') \
                   redis.call('XCLAIM', KEYS[1], 'g', 'g_dead_1', 0, id, 'IDLE', 15000) end";
    group.server.command(&["EVAL", abandon, "1", "g:queue"]);
    group.add("queue", 120, 100);
    group.predicts(600);
}
