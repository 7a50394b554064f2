//! Cancelled tasks: one that was removed never starts, and one that runs soon learns of it.

use std::thread;
use std::time::{Duration, Instant};

use harness::candidates::now_us;
use harness::{CAP, Reply, Server, Stalls, eventually, rounds, unique_group};
use rand::RngExt;
use taskrunner::runner::{Cancellation, Client};

use super::{STREAM, Work, Workers, client, process, queue};

/// Cancels running tasks one after the other. Returns how long each took to learn of it, in ms, without the stalls of the
/// machine; the shortest time first.
fn latencies(server: &Server, group: &str, dispatcher: &Client, canceller: &Client, tasks: u32) -> Vec<f64> {
    let stalls = Stalls::watch();
    let mut latencies: Vec<_> = (0..tasks)
        .map(|task| {
            let id = dispatcher.dispatch("note", &task).expect("it is dispatched");
            server.command(&["BLPOP", process::BEGUN, "60"]);
            let from_us = now_us();
            assert_eq!(canceller.cancel(&id).expect("an answer"), Cancellation::Requested, "{group}");
            let noted = server.command(&["BLPOP", process::DONE, "60"]);
            let learned_us = noted.list()[1].text().parse().expect("a time");
            stalls.time_without(from_us, learned_us).as_secs_f64() * 1e3
        })
        .collect();
    latencies.sort_by(f64::total_cmp);
    latencies
}

#[test]
fn a_task_learns_within_100_ms_that_another_process_has_cancelled_it_and_within_5_s_if_the_message_is_lost() {
    let (server, group) = (Server::start(), unique_group("cancel"));
    let workers = Workers::start(&server, &group, Work::Wait, 3);
    let client = client(&server, &group).task("note").connect().expect("a good description");
    // Its messages are lost: it may not publish any.
    server.command(&["ACL", "SETUSER", "quiet", "on", ">quiet", "~*", "&*", "+@all", "-publish"]);
    let url = server.url().replace("redis://", "redis://quiet:quiet@");
    let quiet = Client::builder(url, group.as_str()).queue(queue()).connect().expect("a good description");
    let heard = latencies(&server, &group, &client, &client, rounds(2000, 300));
    let unheard = latencies(&server, &group, &client, &quiet, rounds(30, 1));
    let part = |times: &[f64], part: usize| times[(times.len() - 1) * part / 100];
    eprintln!(
        "a cancellation from another process is seen after {:.1} ms (median of {}), p99 {:.1} ms, worst {:.1} ms; if the \
         message is lost after {:.0} ms (median of {}), worst {:.0} ms",
        part(&heard, 50),
        heard.len(),
        part(&heard, 99),
        part(&heard, 100),
        part(&unheard, 50),
        unheard.len(),
        part(&unheard, 100),
    );
    assert!(part(&heard, 99) < 100., "{:.1} ms", part(&heard, 99));
    assert!(part(&unheard, 100) < 5000., "{:.0} ms", part(&unheard, 100));
    drop(workers);
}

#[test]
fn of_20_000_tasks_that_are_cancelled_at_random_moments_none_starts_that_was_removed() {
    const THREADS: u32 = 8;
    const BETWEEN_KILLS: Duration = Duration::from_secs(2);
    let tasks = rounds(20_000, 2_000);
    let (server, group) = (Server::start(), unique_group("removed"));
    // Each task fails twice, and so waits for a retry most of its time.
    let mut workers = Workers::start(&server, &group, Work::Fail, 3);
    workers.leader_but(None);
    let client = client(&server, &group).task("note").connect().expect("a good description");
    let (from, mut kills) = (Instant::now(), 0);
    let outcomes = thread::scope(|scope| {
        let cancelling: Vec<_> = (0..THREADS)
            .map(|thread| {
                let (client, server) = (&client, &server);
                scope.spawn(move || {
                    let mut outcomes = [0_u32; 3];
                    for task in (thread..tasks).step_by(THREADS as usize) {
                        let task = u64::from(task);
                        let ms = |most| Duration::from_millis(rand::rng().random_range(0..=most));
                        let id = match task % 4 {
                            0 => client.dispatch_after("note", &task, ms(5)).map(|task| task.id().to_owned()),
                            _ => client.dispatch("note", &task),
                        };
                        // Most at once, and some at a later attempt.
                        thread::sleep(if task % 50 == 1 { ms(1200) } else { ms(4) });
                        let outcome = client.cancel(&id.expect("it is dispatched")).expect("an answer");
                        if outcome == Cancellation::Removed {
                            // All runs are noted in the same list.
                            server.command(&["RPUSH", process::BEGUN, &format!("{task} removed")]);
                        }
                        outcomes[outcome as usize] += 1;
                    }
                    outcomes
                })
            })
            .collect();
        while cancelling.iter().any(|thread| !thread.is_finished()) {
            thread::sleep(Duration::from_millis(10));
            if from.elapsed() > BETWEEN_KILLS * (kills + 1) {
                kills += 1;
                workers.replace(workers.fleet.pids()[kills as usize % 3]);
            }
        }
        cancelling
            .into_iter()
            .map(|thread| thread.join().expect("no panic"))
            .fold([0; 3], |sums, outcomes| {
                [sums[0] + outcomes[0], sums[1] + outcomes[1], sums[2] + outcomes[2]]
            })
    });
    let failing = format!("{STREAM}:retries:{group}");
    eventually(CAP, || {
        let left =
            [&["ZCARD", &failing], &["XLEN", STREAM], &["ZCARD", &failing]].map(|look| server.command(look));
        if left.iter().all(|left| *left == Reply::Int(0)) { Ok(()) } else { Err(left) }
    });
    let mut removed = vec![false; tasks as usize];
    for note in server.command(&["LRANGE", process::BEGUN, "0", "-1"]).list() {
        let (task, rest) = note.text().split_once(' ').expect("a task and more");
        let task: usize = task.parse().expect("a number");
        assert!(!removed[task], "task {task} was removed, and has started: {rest}");
        removed[task] = rest == "removed";
    }
    let [were_removed, requested, ended] = outcomes;
    eprintln!(
        "{tasks} tasks were cancelled in {:.1?}, with {kills} kills: {were_removed} were removed and never started, \
         {requested} were told to end, {ended} had ended",
        from.elapsed(),
    );
    assert!(were_removed > 0 && requested > 0, "no race was close");
}
