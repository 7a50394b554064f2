//! Processes that are killed: no task is lost, and none is done twice but for a kill.

use std::collections::HashMap;
use std::thread;
use std::time::{Duration, Instant};

use harness::{CAP, Reply, Server, eventually, rounds, unique_group};

use super::{STREAM, Work, Workers, client, process};

/// As many as are done from one kill to the next.
const TASKS_PER_KILL: u32 = 5_000;
const BETWEEN_KILLS: Duration = Duration::from_secs(2);

/// A run of a task that has begun.
#[derive(Debug, Clone, Copy)]
struct Run {
    process: u32,
    attempt: u32,
    /// Its place among all that was noted.
    place: usize,
}

#[test]
fn of_100_000_tasks_none_is_lost_while_processes_are_killed_and_only_kills_repeat_any() {
    // Every second one is of the leader.
    let kills = rounds(20, 3);
    let tasks = u64::from(kills * TASKS_PER_KILL);
    let (server, group) = (Server::start(), unique_group("kills"));
    let client = client(&server, &group).task("note").connect().expect("a good description");
    let mut workers = Workers::start(&server, &group, Work::Note, 3);
    workers.leader_but(None);

    let from = Instant::now();
    let pace = BETWEEN_KILLS / (TASKS_PER_KILL / 100);
    thread::scope(|scope| {
        let dispatching = scope.spawn(|| {
            for (hundreds, task) in (0..tasks).enumerate().map(|(index, task)| (index / 100, task)) {
                let due = from + pace * u32::try_from(hundreds).expect("a small number");
                thread::sleep(due.saturating_duration_since(Instant::now()));
                client.dispatch("note", &task).expect("it is dispatched");
            }
        });
        for kill in 1..=kills {
            thread::sleep((from + BETWEEN_KILLS * kill).saturating_duration_since(Instant::now()));
            // The leader, and somebody else, in turn.
            let killed = if kill % 2 == 0 { workers.leader_but(None) } else { workers.follower() };
            workers.replace(killed);
            // From here on nothing of it is noted any more.
            server.command(&["RPUSH", process::BEGUN, &format!("{KILLED} {killed} 0")]);
        }
        dispatching.join().expect("all are dispatched");
    });
    let left = || {
        let pending = server.command(&["XPENDING", STREAM, &group]);
        (server.command(&["XLEN", STREAM]).int(), pending.list()[0].clone())
    };
    eventually(2 * CAP, || match left() {
        (0, Reply::Int(0)) => Ok(()),
        left => Err(left),
    });
    let took = from.elapsed();
    assert_eq!(server.command(&["EXISTS", "tests:queue:dead"]).int(), 0, "none is given up");
    workers.fleet.stop_all();

    let count = usize::try_from(tasks).expect("a small number");
    let mut done = vec![0_u32; count];
    for [task, ..] in notes(&server, process::DONE) {
        done[task as usize] += 1;
    }
    let lost: Vec<usize> = (0..count).filter(|task| done[*task] == 0).collect();
    assert!(
        lost.is_empty(),
        "{} were dispatched, and not done: {:?}",
        lost.len(),
        &lost[..lost.len().min(20)]
    );

    let (mut runs, mut killed) = (vec![Vec::<Run>::new(); count], HashMap::new());
    for (place, [task, process, attempt]) in notes(&server, process::BEGUN).into_iter().enumerate() {
        match task {
            KILLED => drop(killed.insert(process, place)),
            _ => runs[task as usize].push(Run { process, attempt, place }),
        }
    }
    let (mut repeated, mut taken_over) = (0, 0);
    for (task, runs) in runs.iter().enumerate() {
        repeated += runs.len() - 1;
        taken_over += runs.iter().filter(|run| run.attempt > 1).count();
        for pair in runs.windows(2) {
            let [before, after] = pair else { unreachable!("two each") };
            // It was killed before it could say that the task is done; only then did somebody else begin.
            let is_of_kill = killed.get(&before.process).is_some_and(|at| *at < after.place);
            assert!(
                is_of_kill && after.attempt > before.attempt,
                "task {task} was run by {runs:?}, and killed, at these places, were {killed:?}"
            );
        }
    }
    // The kills came in the middle of something.
    assert!(repeated > 0 && taken_over >= repeated, "{repeated} runs were repeated, {taken_over} taken over");
    let twice = done.iter().filter(|times| **times > 1).count();
    eprintln!(
        "{tasks} tasks in {took:.1?}, {kills} kills, {} of them of the leader: {taken_over} tasks were taken over, \
         {repeated} of them had begun, and {twice} were done twice",
        kills / 2
    );
}

/// What is noted in the place of a task where a process was killed.
const KILLED: u32 = u32::MAX;

fn notes(server: &Server, list: &str) -> Vec<[u32; 3]> {
    let notes = server.command(&["LRANGE", list, "0", "-1"]);
    let numbers = |note: &Reply| {
        let numbers: Vec<u32> =
            note.text().split(' ').map(|number| number.parse().expect("a number")).collect();
        <[u32; 3]>::try_from(numbers).expect("a task, a process and an attempt")
    };
    notes.list().iter().map(numbers).collect()
}
