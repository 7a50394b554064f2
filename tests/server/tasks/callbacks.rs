//! A runner's callbacks and those of its election, beside its chores.

use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::electors::{MS, side_by_side};
use harness::{CAP, Gate};
use taskrunner::election::{Leadership, Reason};
use taskrunner::runner::{Context, Task};

use super::QueueFixture;

#[test]
fn a_blocked_on_error_delays_no_measurement() {
    let fixture = QueueFixture::new("blocked-on-error");
    let gate = Gate::new();
    let mut first_call = Some(gate.clone());
    let (measured, measurements) = unbounded();
    let runner = fixture
        .builder()
        .task(Task::new("fails").retries(0), |_: &Context, (): ()| Err("as planned"))
        .on_error(move |_| _ = first_call.take().map(|gate| gate.pass()))
        .measure_every(20 * MS)
        .on_measured(move |_| _ = measured.send(()))
        .start()
        .expect("it starts");

    runner.client().dispatch("fails", &()).expect("it is dispatched");
    gate.hold(|| {
        measurements.try_iter().for_each(drop);
        // Shorter than the gate's own limit.
        measurements.recv_timeout(CAP / 2).expect("on_measured is called");
    });
}

#[test]
fn the_chores_do_not_hide_the_hang_of_a_job_beside_them() {
    let starts: [fn(Leadership); 2] = [
        |leadership| leadership.alive(),
        |leadership| leadership.spawn(|leadership| Ok(_ = leadership.lost().recv())),
    ];
    side_by_side(starts, |start| {
        let fixture = QueueFixture::new("hung-job");
        let builder = fixture.builder().measure_every(10 * MS);
        let builder = builder.election(move |election| election.heartbeat(200 * MS).on_promote(start));
        let runner = builder.start().expect("it starts");
        let demotion = runner.elector().on_demote().recv_timeout(CAP).expect("the term ends");
        assert_eq!(demotion.reason, Reason::Silent);
    });
}

#[test]
#[ignore = "slow"]
fn a_delayed_task_runs_beside_an_on_promote_that_lasts_for_the_term() {
    let fixture = QueueFixture::new("looping-on-promote");
    let (ran, runs) = unbounded();
    let runner = fixture
        .builder()
        .task("later", move |_: &Context, (): ()| ran.send(()))
        .election(|election| election.on_promote(|leadership| while leadership.sleep(CAP).is_ok() {}))
        .start()
        .expect("it starts");

    runner.client().dispatch_after("later", &(), Duration::from_secs(1)).expect("it is dispatched");
    runs.recv_timeout(CAP).expect("the task runs");
    assert_eq!(runner.elector().status().counters.demotions, 0);
    runner.stop(CAP).expect("a clean stop");
}
