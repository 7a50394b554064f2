//! Delayed tasks: each goes to the stream once and not early, whatever becomes of the leader, and soon after it is due.

use std::collections::HashMap;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use harness::{CAP, Server, Stalls, eventually, median, rounds, unique_group};
use taskrunner::runner::DelayedTask;

use super::{STREAM, Work, Workers, client};

/// One in this many is cancelled.
const CANCELLED: u64 = 10;
/// How long each leader leads, or a little longer.
const TERM: Duration = Duration::from_millis(1_500);

#[test]
fn each_of_20_000_delayed_tasks_arrives_once_and_not_early_while_leadership_changes_hands_30_times() {
    let (tasks, changes) = rounds((20_000, 30), (4_000, 6));
    let (server, group) = (Server::start(), unique_group("delayed"));
    let client = client(&server, &group).task("note").connect().expect("a good description");
    let mut workers = Workers::start(&server, &group, Work::Keep, 3);
    workers.leader_but(None);

    let from = SystemTime::now() + Duration::from_secs(rounds(3, 1));
    // The last one is due when the last leader leads.
    let due = |task: u64| from + (TERM * changes).mul_f64(task as f64 / tasks as f64);
    let dispatched = thread::scope(|scope| {
        // In four parts, each of every fourth task: all are there before they are due, or nearly.
        let parts: Vec<_> = (0..4)
            .map(|part| {
                let client = &client;
                scope.spawn(move || -> Vec<(u64, DelayedTask)> {
                    (0..tasks)
                        .filter(|task| task % 4 == part)
                        .map(|task| {
                            (task, client.dispatch_at("note", &task, due(task)).expect("it is dispatched"))
                        })
                        .collect()
                })
            })
            .collect();
        parts.into_iter().flat_map(|part| part.join().expect("all are dispatched")).collect::<HashMap<_, _>>()
    });

    let (cancelled, took) = thread::scope(|scope| {
        // Some long before they are due, and most in the very moment.
        let cancelling = scope.spawn(|| {
            let mut cancelled = HashMap::new();
            for task in (0..tasks).step_by(usize::try_from(CANCELLED).expect("a small number")) {
                let ms = Duration::from_millis;
                let at = match task / CANCELLED % 5 {
                    0 => due(task) - ms(1000),
                    1 => due(task),
                    moment => due(task) + ms(moment - 1),
                };
                thread::sleep(at.duration_since(SystemTime::now()).unwrap_or_default());
                cancelled.insert(task, client.cancel_delayed(&dispatched[&task]).expect("it is answered"));
            }
            cancelled
        });
        let changing = Instant::now();
        for change in 0..changes {
            let leader = workers.leader_but(None);
            match change % 3 {
                0 => {
                    workers.replace(leader);
                    workers.leader_but(Some(leader));
                }
                1 => {
                    workers.fleet.stop(leader);
                    workers.add();
                    workers.leader_but(Some(leader));
                }
                _ => {
                    workers.fleet.process(leader).freeze();
                    workers.leader_but(Some(leader));
                    workers.fleet.process(leader).thaw();
                }
            }
            // The new leader has some time to lead.
            let next = changing + TERM * (change + 1);
            thread::sleep(next.saturating_duration_since(Instant::now()));
        }
        (cancelling.join().expect("all are answered"), changing.elapsed())
    });
    let key = format!("taskrunner:{group}:delayed_tasks");
    eventually(2 * CAP, || match server.command(&["ZCARD", &key]).int() {
        0 => Ok(()),
        left => Err(left),
    });

    let arrived = arrivals(&server);
    let is_cancelled = |task: &u64| cancelled.get(task) == Some(&true);
    for task in 0..tasks {
        let times = arrived.get(&task).map_or(0, Vec::len);
        assert_eq!(
            times,
            usize::from(!is_cancelled(&task)),
            "task {task} arrived {times} times: {:?}",
            cancelled.get(&task)
        );
    }
    let late = lateness(&arrived, due);
    let taken_back = cancelled.values().filter(|taken| **taken).count();
    assert!(taken_back > 0 && taken_back < cancelled.len(), "{taken_back} are cancelled: no race was close");
    eprintln!(
        "{tasks} delayed tasks, {changes} changes of the leader in {took:.1?}, {taken_back} of {} cancelled in time: \
         lateness median {} ms, p99 {} ms, worst {} ms",
        cancelled.len(),
        late[late.len() / 2],
        late[late.len() * 99 / 100],
        late[late.len() - 1]
    );
}

#[test]
fn undisturbed_99_of_100_delayed_tasks_are_less_than_100_ms_late() {
    let tasks = rounds(20_000, 4_000);
    let (server, group) = (Server::start(), unique_group("lateness"));
    let client = client(&server, &group).task("note").connect().expect("a good description");
    let mut workers = Workers::start(&server, &group, Work::KeepLeader, 3);
    workers.leader_but(None);
    let stalls = Stalls::watch();
    let after = |task: u64| Duration::from_micros(500 * task);
    // Dispatching would disturb the leader, so it must end before the first task is due. A slow machine starts over.
    let from = [1, 3, 9].into_iter().find_map(|factor| {
        server.command(&["DEL", &format!("taskrunner:{group}:delayed_tasks")]);
        server.command(&["XTRIM", STREAM, "MAXLEN", "0"]);
        let from = SystemTime::now() + Duration::from_secs(rounds(5, 2) * factor);
        let is_in_time = move || SystemTime::now() < from;
        thread::scope(|scope| {
            // Side by side, for most of it is waiting for answers.
            for part in 0..4 {
                let (client, tasks) = (&client, (part..tasks).step_by(4));
                scope.spawn(move || {
                    for task in tasks.take_while(|_| is_in_time()) {
                        client.dispatch_at("note", &task, from + after(task)).expect("it is dispatched");
                    }
                });
            }
        });
        is_in_time().then_some(from)
    });
    let from = from.expect("the machine dispatches all tasks before the first is due");
    let due = |task: u64| from + after(task);
    let arrived = eventually(2 * CAP, || {
        let arrived = server.command(&["XLEN", STREAM]).int();
        (arrived == i64::try_from(tasks).expect("a small number")).then(|| arrivals(&server)).ok_or(arrived)
    });
    let late = lateness(&arrived, due);
    let (half, p99, worst) = (late[late.len() / 2], late[late.len() * 99 / 100], late[late.len() - 1]);
    let mut own: Vec<u64> = arrived
        .iter()
        .map(|(task, times)| {
            let due_us = unix(due(*task)).as_micros().try_into().expect("a time of today");
            let came_us = times[0] * 1000;
            came_us.saturating_sub(due_us).saturating_sub(stalls.within(due_us, came_us)) / 1000
        })
        .collect();
    own.sort_unstable();
    let own = own[own.len() * 99 / 100];
    eprintln!(
        "{tasks} delayed tasks, 2000 /s: lateness median {half} ms, p99 {p99} ms, {own} ms but for what the machine \
         stood still, worst {worst} ms"
    );
    assert!(own < 100, "{own} ms of {p99} ms");
    workers.fleet.stop_all();
}

#[test]
fn a_delay_of_200_ms_in_an_idle_group_is_met_within_50_ms() {
    const TIMES: u64 = 20;
    let (server, group) = (Server::start(), unique_group("soon"));
    let client = client(&server, &group).task("note").connect().expect("a good description");
    let mut workers = Workers::start(&server, &group, Work::Keep, 3);
    workers.leader_but(None);
    let mut due = Vec::new();
    for task in 0..TIMES {
        let delayed =
            client.dispatch_after("note", &task, Duration::from_millis(200)).expect("it is dispatched");
        due.push(delayed.due());
        eventually(2 * CAP, || match server.command(&["XLEN", STREAM]).int() {
            arrived if arrived == i64::try_from(task + 1).expect("a small number") => Ok(()),
            arrived => Err(arrived),
        });
    }
    let late = lateness(&arrivals(&server), |task| due[usize::try_from(task).expect("a small number")]);
    let (half, worst) = (median(&late), late[late.len() - 1]);
    eprintln!("a delay of 200 ms, {TIMES} times: lateness median {half} ms, worst {worst} ms");
    // One of them may meet whatever else a busy machine does: the median is what the engine does.
    assert!(half <= 50, "{late:?}");
    workers.fleet.stop_all();
}

/// When each task came to the stream, in Unix ms of the server, as often as it did.
fn arrivals(server: &Server) -> HashMap<u64, Vec<u64>> {
    let mut arrived = HashMap::<u64, Vec<u64>>::new();
    for entry in server.command(&["XRANGE", STREAM, "-", "+"]).list() {
        let [id, fields] = entry.list() else { panic!("{entry:?}") };
        let ms = id.text().split_once('-').expect("an id").0.parse().expect("ms");
        let message: serde_json::Value = serde_json::from_str(fields.list()[1].text()).expect("a message");
        arrived.entry(message["payload"].as_u64().expect("a number")).or_default().push(ms);
    }
    arrived
}

fn unix(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).expect("a time of today")
}

/// How late those were that arrived, in ms, from the least on. None may be early.
#[track_caller]
fn lateness(arrived: &HashMap<u64, Vec<u64>>, due: impl Fn(u64) -> SystemTime) -> Vec<u64> {
    let of = |(task, times): (&u64, &Vec<u64>)| {
        let due = unix(due(*task)).as_millis();
        let due = u64::try_from(due).expect("ms");
        // The server names entries by whole ms.
        assert!(times[0] >= due, "task {task} is due at {due}, and came at {times:?}");
        times[0] - due
    };
    let mut late: Vec<u64> = arrived.iter().map(of).collect();
    late.sort_unstable();
    late
}
