//! A task that kills its process, among long and short ones, on several instances.
//!
//! It is chance which tasks meet, so this checks the outcome and not each step: the poison alone becomes a dead letter, and
//! all other tasks make progress while the long ones run.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::time::Duration;

use crossbeam_channel::bounded;
use harness::fleet::{child_arguments, child_command};
use harness::{CAP, Process, Server, eventually, wait_until};
use rand::RngExt;
use rand::seq::SliceRandom;
use rustix::process::{Signal, getpid, kill_process};
use serde::{Deserialize, Serialize};
use taskrunner::election::inspect;
use taskrunner::runner::{Context, DeadLetterFilter, Task, TaskResult, TaskRunner};

use super::app::{HOUR, queue};
use super::clock::Clock;
use super::for_each_seed;
use super::process::host;
use crate::tasks::clients::connect;

const TEST: &str =
    "tasks::model::poison::a_task_that_kills_its_process_neither_stalls_nor_takes_its_neighbours";
/// This many make the gap between two suspects 120 ms.
const WORKERS: u32 = 500;
const MAX_CRASHES: usize = 15;

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
enum Work {
    Short,
    /// It runs until its instance's input ends.
    Long,
    /// It kills its process after at least this many ms.
    Poison(u64),
}

/// Without retries, a task has the fewest attempts to spare.
fn task() -> Task<Work> {
    Task::new("work").retries(0).timeout(HOUR)
}

/// Waits until this host holds no short task, so that the crash hits only long ones. A short task that is killed before it is
/// acknowledged earns the poison further attempts, and the number of crashes would then depend on the machine's speed.
fn wait_for_short_tasks(url: &str, host: &str) -> TaskResult {
    let holds_one = "for _, pending in ipairs(redis.call('XPENDING', KEYS[1], 'shop', '-', '+', 99)) do
            local id, consumer = unpack(pending)
            local entry = cjson.encode(redis.call('XRANGE', KEYS[1], id, id))
            if consumer:find(ARGV[1], 1, true) and entry:find('Short') then return 1 end
        end
        return 0";
    let mut connection = redis::Client::open(url)?.get_connection_with_timeout(CAP)?;
    connection.set_read_timeout(Some(CAP))?;
    let mut command = redis::cmd("EVAL");
    command.arg((holds_one, 1, "shop:queue", host));
    wait_until(|| !command.query::<bool>(&mut connection).expect("it answers"));
    Ok(())
}

fn serve(url: String, host: String) -> TaskResult {
    let builder = TaskRunner::builder(url.clone(), "shop").queue(queue("queue")).host(&host).call_limit(CAP);
    let (input_open, input_closed) = bounded::<()>(0);
    let run = move |context: &Context, work: Work| -> TaskResult {
        writeln!(io::stdout(), "started {}", context.id())?;
        match work {
            Work::Short => {}
            Work::Long => _ = input_closed.recv(),
            Work::Poison(ms) => {
                context.sleep(Duration::from_millis(ms))?;
                wait_for_short_tasks(&url, &host)?;
                kill_process(getpid(), Signal::KILL)?;
            }
        }
        writeln!(io::stdout(), "finished {}", context.id())?;
        Ok(())
    };
    let runner = builder.workers(WORKERS).task(task(), run).start()?;
    io::read_to_string(io::stdin())?;
    drop(input_open);
    Ok(runner.stop(CAP)?)
}

#[test]
#[ignore = "slow"]
fn a_task_that_kills_its_process_neither_stalls_nor_takes_its_neighbours() {
    if let Some((url, host)) = child_arguments() {
        return serve(url, host).expect("it serves");
    }
    for_each_seed(|random, log| {
        // On a single instance, a poison that outlasts the gap always has company.
        for (instances, delay) in [(1, 200), (random.random_range(2..=3), random.random_range(0..200))] {
            let mut all =
                [vec![Work::Long; instances + 1], vec![Work::Short; 6], vec![Work::Poison(delay)]].concat();
            all.shuffle(random);
            log.push(format!("{instances} instances: {all:?}"));
            outlive_poison(&all, instances);
        }
    });
}

fn outlive_poison(all: &[Work], instances: usize) {
    let server = Server::start();
    let (client, clock) =
        (connect(&server.url(), "shop"), Clock { server: &server, group: "shop", queue: "queue" });
    let ids = Vec::from_iter(all.iter().map(|work| task().dispatch(&client, work).expect("an id")));
    let ids_of = |is_it: fn(Work) -> bool| {
        BTreeSet::from_iter(ids.iter().zip(all).filter(|(_, work)| is_it(**work)).map(|(id, _)| id.clone()))
    };
    let (long, healthy) =
        (ids_of(|work| work == Work::Long), ids_of(|work| !matches!(work, Work::Poison(_))));

    // All of them have been through three crashes together.
    server.command(&["XGROUP", "CREATE", "shop:queue", "shop", "0"]);
    server.command(&["XREADGROUP", "GROUP", "shop", &host(0), "STREAMS", "shop:queue", ">"]);
    for id in &ids {
        server.command(&["XCLAIM", "shop:queue", "shop", &host(0), "0", id, "RETRYCOUNT", "3"]);
    }
    let lease = inspect(&server.url(), "shop").expect("a lease").key;
    clock.outlive(&host(0), &lease);

    let mut hosts = (1..=instances + MAX_CRASHES).map(host);
    let mut start = || {
        let host = hosts.next().expect("the crashes end");
        (Process::capture(&mut child_command(TEST, (server.url(), &host))), host)
    };
    let (mut live, mut output) = (Vec::from_iter((0..instances).map(|_| start())), String::new());
    let dead = || {
        let letters = client.dead_letters(&DeadLetterFilter::all(), 99).expect("a list");
        BTreeSet::from_iter(letters.into_iter().filter_map(|letter| letter.task_id))
    };
    // Waits for the next crash, or until only the long tasks are left and all of them run.
    while let Some(crashed) = eventually(3 * CAP, || {
        assert!(dead().is_disjoint(&healthy), "a healthy task is a dead letter");
        let crashed = live.iter_mut().position(|(process, _)| process.try_wait().is_some());
        let running = long.iter().filter(|id| live.iter().any(|(process, _)| process.stdout().contains(*id)));
        match (running.count(), server.command(&["XLEN", "shop:queue"]).int() as usize) {
            counts if crashed.is_some() || counts == (long.len(), long.len()) => Ok(crashed),
            (running, left) => {
                Err(format!("no progress: {running} long tasks run, and {left} tasks are left"))
            }
        }
    }) {
        let (process, host) = live.swap_remove(crashed);
        output += &process.stdout();
        clock.outlive(&host, &lease);
        live.push(start());
    }
    for (mut process, _) in live {
        process.finish();
        output += &process.stdout();
    }
    assert!(healthy.iter().all(|id| output.contains(&format!("finished {id}"))), "a task is lost: {output}");
    assert_eq!(dead(), ids_of(|work| matches!(work, Work::Poison(_))));
    let poison = client.dead_letters(&DeadLetterFilter::all(), 1).expect("a list").remove(0);
    assert!(poison.error.as_ref().is_some_and(|it| it.contains("ended without a result")), "{poison:?}");
}
