//! A pool that is asked to grow beyond the threads that the system allows.

use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use harness::fleet::{child_arguments, child_command, this_test, wait_for_stop};
use harness::own_process::{in_own_process_with_large_stacks, leave_room_for_threads};
use harness::{CAP, Process, Server, wait_until};
use rustix::process::{Resource, getrlimit, setrlimit};
use taskrunner::runner::{Builder, Context, ErrorKind, Task, TaskRunner};

use super::capacity::have_workers;
use super::runner_at;

/// How many more threads the system allows after an instance has started.
const ROOM: u64 = 40;

/// Its task `hang` lasts until the stop.
fn small_pool(url: &str) -> Builder {
    runner_at(url)
        .interrupt_after(Duration::ZERO)
        .workers(2)
        .max_workers(100)
        .decide_every(Duration::from_millis(20))
        .task("hang", |context: &Context, (): ()| context.sleep(10 * CAP))
}

/// Starts a runner, and then limits the threads of this process. The channel has the refusals that it reports.
fn start_limited(builder: Builder) -> (TaskRunner, Receiver<String>) {
    let (refused, refusals) = unbounded();
    let builder = builder.on_error(move |error| {
        if error.kind() == ErrorKind::System {
            refused.send(error.to_string()).ok();
        }
    });
    let runner = builder.start().expect("it starts");
    leave_room_for_threads(ROOM);
    (runner, refusals)
}

fn dispatch(runner: &TaskRunner, count: usize) {
    assert!(runner.client().dispatch_many("hang", vec![(); count]).iter().all(Result::is_ok));
}

#[test]
fn a_follow_up_reaches_another_queue_although_no_thread_can_start() {
    in_own_process_with_large_stacks(|| {
        let server = Server::start();
        let (ran, runs) = unbounded();
        let first = |context: &Context, (): ()| context.then(Task::<()>::new("second").queue("other"), &());
        let builder = runner_at(&server.url()).add_queue("other").task("first", first);
        let runner =
            builder.task("second", move |_: &Context, (): ()| ran.send(())).start().expect("it starts");
        runner.elector().wait_for_leadership(CAP).expect("it leads");

        leave_room_for_threads(0);
        runner.client().dispatch("first", &()).expect("it is dispatched");
        runs.recv_timeout(CAP).expect("the follow-up runs");
    });
}

fn worker_per_task(builder: Builder) -> Builder {
    builder.capacity(|load| load.length as u32)
}

/// The first leader is another process, so its stop frees no thread here.
fn takes_over_after_a_refusal(sizing: fn(Builder) -> Builder) {
    if let Some(url) = child_arguments::<String>() {
        let _leader = sizing(small_pool(&url)).max_workers(2).start().expect("it starts");
        return wait_for_stop();
    }
    let server = Server::start();
    let mut leader = Process::spawn(&mut child_command(&this_test(), server.url()));
    wait_until(|| server.command(&["EXISTS", "taskrunner:g:capacity"]).int() == 1);
    // Looking up a host's name takes a thread.
    let url = format!("redis://localhost:{}?ephemeral=true", server.port());
    let (runner, refusals) = start_limited(sizing(small_pool(&url)));
    dispatch(&runner, 300);
    let refusal = refusals.recv_timeout(CAP).expect("a refusal");

    leader.finish();
    runner.client().prepare("hang").delay(Duration::from_millis(1)).send(&()).expect("it is dispatched");
    server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    // Only a leader moves the delayed task to the queue.
    wait_until(|| runner.stats().is_ok_and(|stats| stats.length == 301));
    runner.stop(CAP).expect("it stops");
    assert!(refusal.contains("limit on threads"), "{refusal}");
}

#[test]
fn an_instance_can_lead_reconnect_and_stop_after_autoscale_has_hit_the_limit() {
    in_own_process_with_large_stacks(|| {
        takes_over_after_a_refusal(|builder| builder.autoscale(2..=100, Duration::from_millis(40)));
    });
}

#[test]
fn an_instance_can_lead_reconnect_and_stop_after_a_policy_has_hit_the_limit() {
    in_own_process_with_large_stacks(|| takes_over_after_a_refusal(worker_per_task));
}

#[test]
fn a_pool_that_grows_by_single_busy_workers_never_takes_the_last_thread() {
    in_own_process_with_large_stacks(|| {
        let server = Server::start();
        let (runner, refusals) = start_limited(worker_per_task(small_pool(&server.url())));
        let mut tasks = 0;
        while refusals.is_empty() {
            dispatch(&runner, 1);
            tasks += 1;
            wait_until(|| runner.activity().busy == tasks || !refusals.is_empty());
        }
        assert!(tasks > 5, "a pool that is well within the limit reports nothing");
        wait_until(|| thread::Builder::new().spawn(|| ()).is_ok());
    });
}

#[test]
#[ignore = "slow"]
fn the_limit_is_named_once_and_the_pool_grows_when_it_is_lifted() {
    in_own_process_with_large_stacks(|| {
        let server = Server::start();
        let limit = getrlimit(Resource::As);
        let (runner, refusals) = start_limited(worker_per_task(small_pool(&server.url())));
        dispatch(&runner, 100);
        let refusal = refusals.recv_timeout(CAP).expect("a refusal");
        assert!(refusal.contains("limit on threads"), "{refusal}");
        // The second attempt gets further, and is refused too.
        let first = runner.activity().workers;
        setrlimit(Resource::As, limit).expect("the limit can be raised again");
        leave_room_for_threads(ROOM);
        wait_until(|| runner.activity().workers > first);

        setrlimit(Resource::As, limit).expect("the limit can be raised again");
        have_workers(&[&runner], &[100]);
        assert_eq!(refusals.try_iter().filter(|later| later.contains("limit on threads")).count(), 0);
    });
}

#[test]
fn a_shrunken_pool_regains_its_configured_workers_without_room_for_spare_threads() {
    in_own_process_with_large_stacks(|| {
        let server = Server::start();
        let builder = small_pool(&server.url()).capacity(|load| 1 + load.length as u32);
        let (runner, _refusals) = start_limited(builder);
        have_workers(&[&runner], &[1]);
        // Too few for the six spare threads, even with the one that a worker has left.
        leave_room_for_threads(2);
        dispatch(&runner, 1);
        have_workers(&[&runner], &[2]);
    });
}

#[test]
fn a_refusal_takes_none_of_the_configured_workers() {
    in_own_process_with_large_stacks(|| {
        let server = Server::start();
        let builder = small_pool(&server.url()).workers(10).capacity(|load| 10 + load.length as u32);
        let (runner, refusals) = start_limited(builder);
        wait_until(|| server.command(&["EXISTS", "taskrunner:g:capacity"]).int() == 1);
        leave_room_for_threads(0);
        dispatch(&runner, 20);
        let refusal = refusals.recv_timeout(CAP).expect("a refusal");
        assert!(refusal.contains("runs 10 workers"), "{refusal}");
    });
}
