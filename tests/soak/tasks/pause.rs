//! How soon a pause takes effect.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use harness::{CAP, Gate, Proxy, Server, eventually, rounds};
use taskrunner::runner::{Client, Context, Task, TaskResult, TaskRunner, TaskState};

/// Pauses two busy instances. Returns how long after each pause the last task started, in ascending order.
fn pauses(server: &Server, count: usize, watched_for: Duration) -> Vec<Duration> {
    let last_start = Arc::new(Mutex::new(Instant::now()));
    let runners = [(); 2].map(|()| {
        let last_start = Arc::clone(&last_start);
        let builder = TaskRunner::builder(server.url(), "shop").workers(2).task(
            "note",
            move |context: &Context, _: u32| {
                *last_start.lock().expect("no panic") = Instant::now();
                context.sleep(Duration::from_millis(2))
            },
        );
        builder.start().expect("it starts")
    });
    let (client, inspector) = (runners[0].client(), runners[0].client().inspector());
    assert!(client.dispatch_many("note", 0..50_000).iter().all(Result::is_ok));
    let mut lateness = Vec::from_iter((0..count).map(|_| {
        inspector.resume("queue").expect("it is resumed");
        for runner in &runners {
            let before = runner.activity().done;
            eventually(CAP, || {
                (runner.activity().done > before + 50).then_some(()).ok_or("it runs no tasks")
            });
        }
        inspector.pause("queue").expect("it is paused");
        let paused = Instant::now();
        thread::sleep(watched_for);
        last_start.lock().expect("no panic").saturating_duration_since(paused)
    }));
    assert!(client.stats().expect("statistics").length > 0, "the queue has not run dry");
    lateness.sort();
    eprintln!(
        "{count} pauses: the last task started {:.1?} later (worst {:.1?})",
        lateness[count / 2],
        lateness[count - 1]
    );
    lateness
}

#[test]
fn no_task_starts_later_than_100_ms_after_a_pause() {
    let lateness = pauses(&Server::start(), rounds(30, 5), Duration::from_millis(300));
    // One round may meet a stalled machine.
    assert!(lateness[lateness.len() - 2] < Duration::from_millis(100), "{lateness:?}");
}

#[test]
fn no_task_starts_later_than_5_s_after_a_pause_whose_notification_is_lost() {
    let server = Server::start();
    server.command(&["ACL", "SETUSER", "default", "-publish"]);
    let lateness = pauses(&server, rounds(3, 1), Duration::from_secs(6));
    assert!(lateness.iter().all(|late| *late < Duration::from_secs(5)), "{lateness:?}");
}

#[test]
fn a_purge_right_after_a_pause_covers_what_a_distant_instance_has_prefetched() -> TaskResult {
    let (server, gate, task) = (Server::start(), Gate::new(), Task::<u32>::new("note"));
    let (client, proxy, held) =
        (Client::builder(server.url(), "g").connect()?, Proxy::to(&server), gate.clone());
    proxy.delay(Duration::from_millis(10));
    assert!(task.dispatch_many(&client, 1..=2000).iter().all(Result::is_ok));
    let work = move |_: &Context, number: u32| if number == 1000 { held.pass() } else { Ok(()) };
    let _runner = TaskRunner::builder(proxy.url(), "g").workers(1).task(&task, work).start()?;
    gate.hold(|| {
        let inspector = client.inspector();
        let purged = inspector.pause("queue").and(inspector.purge("queue", TaskState::QUEUED, drop));
        assert_eq!(purged.expect("it is purged"), 1000);
    });
    Ok(())
}
