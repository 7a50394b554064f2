//! Failed tasks: each is tried again, soon after it is due, whatever becomes of the processes.

use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::unbounded;
use harness::candidates::now_us;
use harness::{CAP, Reply, Server, Stalls, eventually, median, rounds, unique_group};
use taskrunner::runner::{Context, Queue, Task, TaskRunner};

use super::{LONG_TTL, STREAM, Work, Workers, client, process};

/// After the first four attempts.
const DELAYS: [Duration; 4] =
    [Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(4), Duration::from_secs(8)];

#[test]
fn undisturbed_99_of_100_attempts_after_1_2_4_and_8_s_are_at_most_50_ms_late_and_none_is_early() {
    let tasks = rounds(4_000, 500);
    let (server, group) = (Server::start(), unique_group("retries"));
    let (run, runs) = unbounded();
    let start = || {
        let run = run.clone();
        let work = move |context: &Context, task: usize| {
            run.send((task, now_us())).ok();
            if context.attempt() > 4 { Ok(()) } else { Err(std::io::Error::other("no luck")) }
        };
        let task = Task::new("note").backoff(|attempt| DELAYS[attempt as usize - 1]);
        // So that a busy machine does not take for dead what lives.
        let queue = Queue::new("tests", "queue").reclaim_delay(CAP);
        let election = process::election("0", LONG_TTL);
        TaskRunner::builder(server.url(), group.as_str())
            .queue(queue)
            .election(election)
            .task(task, work)
            .start()
    };
    let runners = [(); 3].map(|()| start().expect("it starts"));
    eventually(2 * CAP, || runners.iter().any(TaskRunner::is_leader).then_some(()).ok_or("nobody leads"));
    let stalls = Stalls::watch();
    for task in 0..tasks {
        runners[task % 3].dispatch("note", &task).expect("it is dispatched");
        thread::sleep(Duration::from_millis(1));
    }
    let mut begun = vec![Vec::new(); tasks];
    for _ in 0..5 * tasks {
        let (task, at_us) = runs.recv_timeout(CAP).expect("each is tried five times");
        begun[task].push(at_us);
    }
    let (mut late, mut own) = (Vec::new(), Vec::new());
    for times in &begun {
        assert_eq!(times.len(), 5);
        for (pair, delay) in times.windows(2).zip(DELAYS) {
            let due_us = pair[0] + u64::try_from(delay.as_micros()).expect("a short time");
            assert!(pair[1] >= due_us, "{delay:?} after {} it is {}", pair[0], pair[1]);
            late.push(pair[1] - due_us);
            own.push((pair[1] - due_us).saturating_sub(stalls.within(due_us, pair[1])));
        }
    }
    late.sort_unstable();
    own.sort_unstable();
    let ms = |late: &[u64], part: usize| late[(late.len() - 1) * part / 100] as f64 / 1000.;
    eprintln!(
        "{} attempts after 1, 2, 4 and 8 s: lateness median {:.1} ms, p99 {:.1} ms, {:.1} ms but for what the machine \
         stood still, worst {:.1} ms",
        late.len(),
        ms(&late, 50),
        ms(&late, 99),
        ms(&own, 99),
        ms(&late, 100),
    );
    assert!(ms(&own, 99) <= 50., "{:.1} ms", ms(&own, 99));
    for runner in &runners {
        runner.stop(CAP).expect("it stops");
    }
}

#[test]
fn a_retry_after_200_ms_in_an_idle_group_is_met_within_50_ms() {
    const TIMES: u32 = 20;
    const DELAY: Duration = Duration::from_millis(200);
    let (server, (run, runs)) = (Server::start(), unbounded());
    let work = move |_: &Context, (): ()| {
        run.send(Instant::now()).ok();
        Err(std::io::Error::other("no luck"))
    };
    let task = Task::new("fails").retries(TIMES).backoff(|_| DELAY);
    let runner = TaskRunner::builder(server.url(), unique_group("idle-retries")).task(task, work).start();
    let runner = runner.expect("it starts");
    eventually(2 * CAP, || runner.is_leader().then_some(()).ok_or("it does not lead"));
    runner.dispatch("fails", &()).expect("it is dispatched");
    let begun: Vec<_> = (0..=TIMES).map(|_| runs.recv_timeout(CAP).expect("it is tried")).collect();
    let mut late: Vec<_> = begun.windows(2).map(|pair| pair[1] - pair[0] - DELAY).collect();
    late.sort_unstable();
    let (half, worst) = (median(&late), late[late.len() - 1]);
    eprintln!("a retry after 200 ms, {TIMES} times: lateness median {half:.1?}, worst {worst:.1?}");
    assert!(half <= Duration::from_millis(50), "{late:?}");
    runner.stop(CAP).expect("it stops");
}

#[test]
fn of_20_000_tasks_that_fail_twice_none_is_lost_while_a_process_is_killed_every_2_s() {
    const TASKS_PER_KILL: u32 = 1_000;
    const BETWEEN_KILLS: Duration = Duration::from_secs(2);

    // Every second one is of the leader.
    let kills = rounds(20, 3);
    let tasks = kills * TASKS_PER_KILL;
    let (server, group) = (Server::start(), unique_group("failing"));
    let client = client(&server, &group).task("note").connect().expect("a good description");
    let mut workers = Workers::start(&server, &group, Work::Fail, 3);
    workers.leader_but(None);
    let from = Instant::now();
    thread::scope(|scope| {
        let dispatching = scope.spawn(|| {
            for task in 0..tasks {
                let due = from + BETWEEN_KILLS / TASKS_PER_KILL * task;
                thread::sleep(due.saturating_duration_since(Instant::now()));
                client.dispatch("note", &u64::from(task)).expect("it is dispatched");
            }
        });
        for kill in 1..=kills {
            thread::sleep((from + BETWEEN_KILLS * kill).saturating_duration_since(Instant::now()));
            workers.replace(if kill % 2 == 0 { workers.leader_but(None) } else { workers.follower() });
        }
        dispatching.join().expect("all are dispatched");
    });
    let failing = format!("{STREAM}:retries:{group}");
    eventually(2 * CAP, || {
        let left =
            [&["ZCARD", &failing], &["XLEN", STREAM], &["ZCARD", &failing]].map(|look| server.command(look));
        if left.iter().all(|left| *left == Reply::Int(0)) { Ok(()) } else { Err(left) }
    });
    let took = from.elapsed();
    assert_eq!(server.command(&["EXISTS", "tests:queue:dead"]).int(), 0, "none is given up");
    workers.fleet.stop_all();

    let mut done = vec![0_u32; tasks as usize];
    for note in server.command(&["LRANGE", process::DONE, "0", "-1"]).list() {
        let task = note.text().split(' ').next().and_then(|task| task.parse::<usize>().ok());
        done[task.expect("a number")] += 1;
    }
    let lost: Vec<usize> = (0..done.len()).filter(|task| done[*task] == 0).collect();
    assert!(lost.is_empty(), "{} are lost: {:?}", lost.len(), &lost[..lost.len().min(20)]);
    let runs = server.command(&["LLEN", process::BEGUN]).int();
    let twice = done.iter().filter(|times| **times > 1).count();
    eprintln!(
        "{tasks} tasks that fail twice in {took:.1?}, {kills} kills: none lost, {twice} done twice, {runs} runs"
    );
}
