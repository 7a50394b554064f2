//! How long urgent tasks wait in strict priority.

use std::thread;
use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::{CAP, Server};
use taskrunner::runner::{Context, Queue, Task, TaskRunner};

const FAST_TASKS: usize = 1000;
const SLOW: Duration = Duration::from_millis(50);

/// Ten slow tasks would start before the rest is handed back.
#[test]
fn urgent_tasks_overtake_prefetched_ones_that_turn_out_to_be_slow() {
    // A cap makes the instance watch each queue by itself, as on a cluster.
    for urgent in [Queue::named("urgent"), Queue::named("urgent").max_workers(2)] {
        let mut counts = [(); 5].map(|()| starts_before_three_urgent_ones(urgent.clone()).len());
        counts.sort();
        eprintln!("tasks that started first: {counts:?}");
        assert!(counts[2] <= 6, "{counts:?}");
    }
}

#[test]
fn only_the_highest_queue_with_tasks_overtakes() {
    let runs = [(); 5].map(|()| starts_before_three_urgent_ones(Queue::named("urgent")));
    // After a stall, an ordinary fetch can take one task from each queue that was empty.
    assert!(runs.iter().filter(|starts| starts.contains(&"middle")).count() <= 2, "{runs:?}");
}

fn starts_before_three_urgent_ones(queue: Queue) -> Vec<&'static str> {
    let (server, (sender, starts)) = (Server::start(), unbounded());
    let (bulk, urgent, of_bulk) =
        (Task::<usize>::new("bulk"), Task::<()>::new("urgent").queue("urgent"), sender.clone());
    let (middle, of_middle) = (Task::<()>::new("middle").queue("middle"), sender.clone());
    let runner = TaskRunner::builder(server.url(), "shop")
        .add_queue(Queue::named("middle").weight(2))
        .add_queue(queue.weight(3))
        .strict_priority()
        .workers(1)
        .task(&urgent, move |_: &Context, ()| sender.send("urgent"))
        .task(&middle, move |_: &Context, ()| of_middle.send("middle"))
        .task(&bulk, move |_: &Context, number| match number {
            ..FAST_TASKS => Ok(()),
            _ => of_bulk.send("slow").map(|()| thread::sleep(SLOW)),
        })
        .start()
        .expect("it starts");
    assert!(bulk.dispatch_many(runner.client(), 0..2 * FAST_TASKS).iter().all(Result::is_ok));
    let next = || starts.recv_timeout(CAP).expect("a task starts");
    // By the second one, the fetcher has stopped.
    assert_eq!([next(), next()], ["slow"; 2]);
    assert!(urgent.dispatch_many(runner.client(), [(); 3]).iter().all(Result::is_ok));
    middle.dispatch(runner.client(), &()).expect("it is dispatched");
    (0..3).flat_map(|_| std::iter::repeat_with(next).take_while(|task| *task != "urgent")).collect()
}
