//! However much one group's tasks burden the server, another group on it keeps its leader.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, bounded};
use harness::stalls::us;
use harness::{CAP, Campaign, Reply, Server, Stalls, eventually, rounds, unique_group};
use serde::de::IgnoredAny;
use taskrunner::runner::{Context, Queue, TaskRunner};

const TTL: Duration = Duration::from_secs(1);

/// What burdens the server.
struct Load {
    name: &'static str,
    /// Adds it. KEYS: stream, delayed tasks. ARGV: group, how much.
    fill: &'static str,
    amount: u32,
    instances: u32,
    /// For how long it lasts; none if it is over when all tasks are done.
    lasts: Option<Duration>,
}

fn loads() -> [Load; 4] {
    let while_it_is_measured = Some(Duration::from_secs(rounds(30, 5)));
    [
        Load {
            name: "delayed tasks of 1 MB that are due at once",
            fill: "local body = string.rep('x', 1000000)
                for i = 1, ARGV[2] do
                  redis.call('ZADD', KEYS[2], 1, '{\"id\":\"00000000-0000-0000-0000-' .. string.format('%012d', i)
                    .. '\",\"task\":\"note\",\"time\":1,\"payload\":\"' .. body .. '\"}')
                end",
            amount: rounds(500, 100),
            instances: 1,
            lasts: None,
        },
        Load {
            name: "a long queue that keeps its entries, and has lost one",
            fill: "local message = '{\"task_name\":\"note\",\"payload\":\"' .. string.rep('x', 50000) .. '\"}'
                local first
                for i = 1, ARGV[2] do
                  local id = redis.call('XADD', KEYS[1], '*', 'payload', message)
                  if i == 100 then first = id end
                end
                redis.call('XDEL', KEYS[1], first)",
            amount: rounds(10_000, 2_000),
            instances: 1,
            lasts: while_it_is_measured,
        },
        Load {
            name: "tasks of 60 MB",
            fill: "local message = '{\"task_name\":\"note\",\"payload\":\"' .. string.rep('x', 60000000) .. '\"}'
                for i = 1, ARGV[2] do redis.call('XADD', KEYS[1], '*', 'payload', message) end",
            amount: rounds(24, 4),
            instances: 1,
            lasts: None,
        },
        Load {
            name: "many instances and pending entries",
            fill: "redis.call('XGROUP', 'CREATE', KEYS[1], ARGV[1], '0-0', 'MKSTREAM')
                for i = 1, ARGV[2] do
                  redis.call('XADD', KEYS[1], '*', 'payload', '{\"task_name\":\"note\",\"payload\":1}')
                  if i % 1000 == 0 then
                    redis.call('XREADGROUP', 'GROUP', ARGV[1], 'gone', 'COUNT', 1000, 'STREAMS', KEYS[1], '>')
                  end
                end",
            amount: rounds(1_000_000, 100_000),
            instances: rounds(40, 10),
            lasts: while_it_is_measured,
        },
    ]
}

#[test]
fn the_load_of_one_group_takes_no_leader_away_from_another() {
    let stalls = Stalls::watch();
    let alone = {
        let server = Server::start();
        losses(&server, &stalls, || thread::sleep(Duration::from_secs(rounds(60, 5))))
    };
    for load in loads() {
        let (server, group) = (Server::start(), unique_group("burden"));
        let delayed = format!("taskrunner:{group}:delayed_tasks");
        let amount = load.amount.to_string();
        let filled = server.admin_within(CAP).command(&[
            "EVAL",
            load.fill,
            "2",
            "tests:queue",
            &delayed,
            &group,
            &amount,
        ]);
        assert!(!matches!(filled, Reply::Error(_)), "{filled:?}");
        let from = Instant::now();
        let lost = losses(&server, &stalls, || {
            let (go, held) = bounded::<()>(0);
            let go = load.lasts.map(|_| go);
            let runners: Vec<_> = (0..load.instances)
                .map(|_| {
                    let held = held.clone();
                    TaskRunner::builder(server.url(), group.as_str())
                        .queue(Queue::new("tests", "queue").delete_on_ack(load.lasts.is_none()))
                        .task("note", move |_: &Context, _: IgnoredAny| {
                            held.recv().ok();
                            Ok::<(), io::Error>(())
                        })
                        .start()
                        .expect("it starts")
                })
                .collect();
            wait_out(&load, &server, &delayed, go);
            runners.iter().for_each(|runner| runner.stop(CAP).expect("it stops"));
        });
        eprintln!("{}: {:.1?}, and the other group lost {lost} leaders", load.name, from.elapsed());
        assert!(lost <= alone, "{}: {lost} leaders were lost, and {alone} without it", load.name);
    }
}

/// Waits until the load is over, and then lets the tasks end that are `held`.
#[track_caller]
fn wait_out(load: &Load, server: &Server, delayed: &str, held: Option<Sender<()>>) {
    match load.lasts {
        Some(time) => thread::sleep(time),
        None => eventually(2 * CAP, || {
            let left = [["ZCARD", delayed], ["XLEN", "tests:queue"]].map(|ask| server.command(&ask).int());
            // To ask all the time would be a load, too.
            thread::sleep(Duration::from_millis(100));
            if left == [0, 0] { Ok(()) } else { Err(left) }
        }),
    }
    drop(held);
}

/// How often another group on the server loses its leader during a load, other than because the machine stood still.
fn losses(server: &Server, stalls: &Stalls, load: impl FnOnce()) -> usize {
    let candidate = Campaign::start(&unique_group("neighbour"), &server.url(), &["--ttl", "1s"]);
    candidate.wait_event(0, "promoted", CAP);
    load();
    let demotions = candidate.events().into_iter().filter(|line| line.is("demoted"));
    // From when a renewal is due it is 450 ms to the deadline.
    let is_of_load = |at_us: u64| stalls.within(at_us - us(TTL), at_us) < us(TTL / 4);
    demotions.filter(|line| is_of_load(line.at_us())).count()
}
