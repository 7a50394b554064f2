//! Rolling restarts under load.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, bounded};
use harness::{CAP, Server, eventually, rounds};
use taskrunner::runner::{Client, Context, Error, Task, TaskRunner};

#[derive(Default)]
struct Runs {
    interrupted: HashMap<u32, Instant>,
    restarts: Vec<Duration>,
    attempts: HashSet<u32>,
    done: Vec<u32>,
}

#[test]
fn rolling_restarts_use_no_attempt_and_interrupted_tasks_restart_within_100_ms() {
    let (server, runs, rolls) = (Server::start(), Arc::<Mutex<Runs>>::default(), rounds(50, 8));
    let task = Task::<u32>::new("sleeps").retries(0);
    let start = || {
        let runs = Arc::clone(&runs);
        let sleeps = move |context: &Context, number: u32| -> Result<(), Error> {
            let runs = || runs.lock().expect("no panic");
            let interrupted = runs().interrupted.remove(&number);
            runs().restarts.extend(interrupted.map(|at| at.elapsed()));
            runs().attempts.insert(context.attempt());
            context
                .sleep(Duration::from_millis(100))
                .inspect_err(|_| _ = runs().interrupted.insert(number, Instant::now()))?;
            runs().done.push(number);
            Ok(())
        };
        TaskRunner::builder(server.url(), "shop")
            .interrupt_after(Duration::ZERO)
            .task(&task, sleeps)
            .start()
            .expect("it starts")
    };
    let mut runners = [(); 3].map(|()| start());
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect().expect("valid options");
    let dispatched = thread::scope(|scope| {
        let ((rolling, rolled), task, client) = (bounded::<()>(0), &task, &client);
        let load = scope.spawn(move || {
            let numbers = (0..).take_while(|_| {
                rolled.recv_timeout(Duration::from_millis(10)) == Err(RecvTimeoutError::Timeout)
            });
            numbers.inspect(|number| _ = task.dispatch(client, number).expect("it is dispatched")).count()
        });
        for index in (0..3).cycle().take(3 * rolls) {
            thread::sleep(Duration::from_millis(150));
            runners[index].stop(CAP).expect("it stops");
            runners[index] = start();
        }
        drop(rolling);
        load.join().expect("no panic")
    });
    let stats =
        eventually(CAP, || client.stats().ok().filter(|stats| stats.length == 0).ok_or("tasks are left"));
    let mut runs = runs.lock().expect("no panic");
    runs.restarts.sort();
    runs.done.sort_unstable();
    let (count, median) = (runs.restarts.len(), runs.restarts[runs.restarts.len() / 2]);
    eprintln!(
        "{rolls} rolling restarts, {dispatched} tasks: {count} were interrupted, and restarted after {median:.1?} (worst {:.1?})",
        runs.restarts[count - 1],
    );
    assert_eq!((stats.dead_letters, &runs.attempts), (0, &HashSet::from([1])));
    assert_eq!(runs.done, Vec::from_iter(0..dispatched as u32));
    assert!(count >= rolls && median < Duration::from_millis(100));
}
