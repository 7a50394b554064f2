//! Tasks that enter the queue without their lock wait for it in a line.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use harness::command_line::taskrunner;
use harness::{CAP, Gate, Server, command_proxy, eventually, run, wait_until};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use taskrunner::runner::{Client, Context, ErrorKind, Task, TaskQuery, TaskResult, TaskState};

use super::super::{client_at, noting, on_server_and_cluster, payloads, runner_at};

const HOUR: Duration = Duration::from_secs(3600);
const LOCK: &str = "taskrunner:unique:job";

fn job() -> Task<u32> {
    Task::new("job").unique(HOUR)
}

/// Dispatches without the task's definition, and returns the ids.
fn dispatch_by_name(client: &Client, numbers: impl IntoIterator<Item = u32>) -> Vec<String> {
    Vec::from_iter(
        numbers
            .into_iter()
            .map(|number| Task::<u32>::new("job").dispatch(client, &number).expect("it is accepted")),
    )
}

fn take(runs: &Receiver<(u32, u32)>, count: usize) -> Vec<u32> {
    Vec::from_iter((0..count).map(|_| runs.recv_timeout(CAP).expect("a run").0))
}

fn wait_until_held_back(client: &Client, count: usize) {
    eventually(CAP, || match payloads(client, TaskState::Limited) {
        held if held.len() == count => Ok(()),
        held => Err(held),
    });
}

fn assert_nothing_is_left(server: &Server) {
    for pattern in ["*limit*", "*unique*", "*retries:g"] {
        eventually(CAP, || match server.command(&["KEYS", pattern]) {
            keys if keys.list().is_empty() => Ok(()),
            keys => Err(keys),
        });
    }
}

#[test]
fn they_run_in_order_once_the_lock_is_free_and_leave_nothing_behind() {
    on_server_and_cluster(|server, url| {
        let (client, (work, runs)) = (client_at(url), noting());
        server.command(&["SET", LOCK, "held by Go"]);
        let _runner = runner_at(url).workers(4).task(job(), work).start()?;
        dispatch_by_name(&client, [0]);
        wait_until(|| client.stats().is_ok_and(|stats| !stats.limits.is_empty()));
        dispatch_by_name(&client, 1..30);
        wait_until_held_back(&client, 29);

        let held = &client.inspector().list("queue", &TaskQuery::new(TaskState::Limited))?.tasks[0];
        let limit = held.limit.as_ref().expect("a limit");
        assert_eq!((&*limit.task, limit.kind(), limit.limited), ("job", "unique", 29));

        server.command(&["DEL", LOCK]);
        assert_eq!(take(&runs, 30), Vec::from_iter(0..30));
        assert_nothing_is_left(server);
        Ok(())
    });
}

#[test]
fn only_the_first_asks_for_the_lock_again() -> TaskResult {
    let server = Server::start();
    let (asked, values) = unbounded();
    let proxy = command_proxy::start(&server, move |command| {
        // A script that takes a lock has both its keys, and then the value.
        if command.get(2..4).is_some_and(|words| words == [&b"2"[..], LOCK.as_bytes()]) {
            asked.send(command[5].clone()).ok();
        }
    });
    let client = client_at(&server.url());
    server.command(&["SET", LOCK, "held by Go"]);
    let _runner = runner_at(&proxy.url()).task(job(), noting().0).start()?;
    dispatch_by_name(&client, 0..20);
    wait_until_held_back(&client, 19);

    values.try_iter().count();
    let askers = HashSet::<_>::from_iter((0..5).map(|_| values.recv_timeout(CAP).expect("it asks again")));
    assert_eq!(askers.len(), 1);
    Ok(())
}

#[test]
fn cancelling_the_first_lets_the_next_one_ask() -> TaskResult {
    let server = Server::start();
    let (client, (work, runs)) = (client_at(&server.url()), noting());
    server.command(&["SET", LOCK, "held by Go"]);
    let _runner = runner_at(&server.url()).workers(1).task(job(), work).start()?;
    let ids = dispatch_by_name(&client, 0..4);
    wait_until_held_back(&client, 3);

    client.cancel(&ids[0])?;
    client.cancel(&ids[2])?;
    wait_until_held_back(&client, 1);
    server.command(&["DEL", LOCK]);
    assert_eq!(take(&runs, 2), [1, 3]);
    assert_nothing_is_left(&server);
    Ok(())
}

#[test]
fn a_line_does_not_keep_an_operator_from_admitting_stranded_tasks() -> TaskResult {
    let server = Server::start();
    let client = client_at(&server.url());
    server.command(&["SET", LOCK, "held by Go"]);
    let _runner = runner_at(&server.url()).task(job(), noting().0).start()?;
    dispatch_by_name(&client, 0..3);
    wait_until_held_back(&client, 2);

    let output = run(&mut taskrunner(&["queue", "admit", "--all", "--group", "g", "--redis", &server.url()]));
    assert!(output.status.success(), "{output:?}");
    wait_until_held_back(&client, 2);
    Ok(())
}

#[test]
fn a_deploy_that_removes_the_uniqueness_releases_the_line() -> TaskResult {
    let server = Server::start();
    let (client, gate) = (client_at(&server.url()), Gate::new());
    server.command(&["SET", LOCK, "held by Go"]);
    let old = runner_at(&server.url()).task(job(), noting().0).start()?;
    dispatch_by_name(&client, 0..3);
    wait_until_held_back(&client, 2);
    old.stop(CAP)?;

    let held = gate.clone();
    let _new = runner_at(&server.url()).task("job", move |_: &Context, _: u32| held.pass()).start()?;
    gate.hold(|| gate.hold(|| gate.hold(|| ())));
    Ok(())
}

/// The older task has the key's turn, and the newer one the lock.
#[test]
fn a_deploy_that_makes_an_ordered_task_unique_causes_no_deadlock() {
    on_server_and_cluster(|server, url| {
        let ordered = Task::<u32>::new("job").concurrency_by(1, |_| "key".to_owned());
        let unique = ordered.clone().unique_by(HOUR, |_| "key".to_owned());
        let (client, (work, runs)) = (client_at(url), noting());
        for number in 0..3 {
            ordered.dispatch(&client, &number)?;
        }
        unique.dispatch(&client, &3)?;

        let _runner = runner_at(url).task(unique, work).start()?;
        assert_eq!(take(&runs, 4), [3, 0, 1, 2]);
        assert_nothing_is_left(server);
        Ok(())
    });
}

/// The reply to its first attempt at the lock is lost, and a line forms before it tries again.
#[test]
fn a_task_that_has_taken_its_lock_before_does_not_wait_for_it() -> TaskResult {
    let server = Server::start();
    let (gate, (asked, values)) = (Gate::new(), unbounded());
    let at_first_ask = gate.clone();
    let is_first = Mutex::new(true);
    let proxy = command_proxy::start(&server, move |command| {
        // It asks for the line before the lock.
        if command[0] == b"HGET"
            && command[2].starts_with(b"job")
            && std::mem::take(&mut *is_first.lock().expect("no panic"))
        {
            at_first_ask.pass().ok();
        }
        if command.get(2..4).is_some_and(|words| words == [&b"2"[..], LOCK.as_bytes()]) {
            asked.send(String::from_utf8_lossy(&command[5]).into_owned()).ok();
        }
    });
    let (client, (work, runs)) = (client_at(&server.url()), noting());
    let _runner = runner_at(&proxy.url()).workers(2).task(job(), work).start()?;
    let id = dispatch_by_name(&client, [0]).remove(0);
    gate.hold(|| {
        server.command(&["SET", LOCK, "held by Go"]);
        dispatch_by_name(&client, [1]);
        wait_until(|| client.stats().is_ok_and(|stats| !stats.limits.is_empty()));
        // A lock's value is made from its task's id, and ends with a scope.
        let scope = values.recv_timeout(CAP).expect("the second asks").split_off(32);
        let digest = <sha1::Sha1 as sha1::Digest>::digest(&id);
        let value = base32::encode(base32::Alphabet::Rfc4648 { padding: false }, &digest) + &scope;
        server.command(&["SET", LOCK, &value]);
    });
    assert_eq!(take(&runs, 2), [0, 1]);
    Ok(())
}

/// Each bit of the seed adds one limit. Producers know the whole definition, only its limits, or only its name.
#[test]
fn with_any_limits_and_producers_every_task_runs_and_none_overlaps_another_of_its_key() -> TaskResult {
    const TASKS: u32 = 24;
    const SECOND: Duration = Duration::from_secs(1);
    let server = Server::start();
    let client = client_at(&server.url());
    let lock_key = |number: &u32| (number % 3).to_string();
    let limit_key = |number: &u32| (number % 2).to_string();

    for seed in 0..16 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut limited = Task::<u32>::new("job").retries(1).backoff(|_| Duration::from_millis(1));
        for bit in (0..4).filter(|bit| seed >> bit & 1 == 1) {
            limited = match bit {
                0 => limited.concurrency_by(random.random_range(1..=2), limit_key),
                1 => limited.rate_limit_by(1000, SECOND, limit_key),
                2 => limited.concurrency(random.random_range(1..=2)),
                _ => limited.rate_limit(1000, SECOND),
            };
        }
        let unique = limited.clone().unique_by(HOUR, lock_key);

        let (running, (ended, ends)) = (Arc::new(Mutex::new(HashSet::new())), unbounded());
        let work = move |context: &Context, number: u32| -> TaskResult {
            let was_free = running.lock().expect("no panic").insert(lock_key(&number));
            context.sleep(Duration::from_millis(1))?;
            running.lock().expect("no panic").remove(&lock_key(&number));
            if was_free && number.is_multiple_of(5) && context.attempt() == 1 {
                return Err("no luck".into());
            }
            Ok(ended.send(was_free)?)
        };
        let runner = runner_at(&server.url()).workers(4).task(unique.clone(), work).start()?;

        let producers = [unique, limited, Task::new("job")];
        for number in 0..TASKS {
            match producers[random.random_range(0..3)].dispatch(&client, &number) {
                Err(error) if error.kind() == ErrorKind::Duplicate => {
                    producers[1].dispatch(&client, &number)?
                }
                result => result?,
            };
        }
        for _ in 0..TASKS {
            assert_eq!(ends.recv_timeout(CAP), Ok(true), "seed {seed}");
        }
        runner.stop(CAP)?;
    }
    Ok(())
}
