//! Fills a server with 100 groups. The queue of the group `big` has the backlog and the dead letters.

use std::convert::Infallible;
use std::time::{Duration, Instant};
use std::{iter, thread};

use harness::Server;
use harness::bench::report::STAGE_LIMIT;
use taskrunner::election::{Elector, RedisStore, RunLog, RunOutcome, Shards, groups};
use taskrunner::runner::{Client, Context, Retry, TaskRunner};

/// Adds 1,000 letters with the fields and index entries that a runner writes, spread over 20 causes.
const ADD_LETTERS: &str = r#"for i = ARGV[1], ARGV[1] + 999 do
    local task, id = 'job' .. i % 5, '1-' .. i
    local letter = redis.call('XADD', KEYS[1], '*', 'payload', '{"task_name":"' .. task .. '","payload":7}', 'id', id,
        'attempts', '1', 'group', 'big', 'error',
        'task "' .. task .. '" (' .. id .. ' in queue "queue", attempt 1) failed: order ' .. i .. ': HTTP 50' .. i % 4)
    redis.call('ZADD', KEYS[2], '0', id .. ' ' .. letter)
end"#;

pub(crate) struct System {
    pub(crate) waiting_id: String,
    /// A sharded group is not listed after a clean stop.
    _shards: Vec<Shards>,
}

impl System {
    /// Creates 50 queue groups, 20 jobs, 20 elections and 10 groups of 32 shards.
    pub(crate) fn fill(server: &Server, waiting: usize, dead: usize) -> Self {
        let store = RedisStore::open(&server.url()).expect("a valid URL");
        for group in (0..48).map(|number| format!("queue-{number}")).chain(["busy".into(), "big".into()]) {
            add_queue(&store, &group);
        }
        for number in 0..20 {
            add_election(&store, &format!("election-{number}"), 0);
            add_election(&store, &format!("job-{number}"), 50);
        }
        for from in (0..dead).step_by(1000) {
            server.command(&[
                "EVAL",
                ADD_LETTERS,
                "2",
                "big:queue:dead",
                "big:queue:dead:index",
                &from.to_string(),
            ]);
        }
        let waiting_id = dispatch(&client(server, "big"), waiting);
        let shards = Vec::from_iter((0..10).map(|number| {
            let names = (0..32).map(|shard| format!("shard-{shard}"));
            Shards::builder(store.clone(), format!("shards-{number}"), names)
                .ttl(STAGE_LIMIT)
                .start()
                .expect("it starts")
        }));
        wait_until(|| groups(&store).expect("a list").len() == 100);
        Self { waiting_id, _shards: shards }
    }
}

pub(crate) fn client(server: &Server, group: &str) -> Client {
    Client::builder(server.url(), group).task("job").call_limit(STAGE_LIMIT).connect().expect("valid options")
}

/// Returns the last task's id.
pub(crate) fn dispatch(client: &Client, count: usize) -> String {
    let sent = Result::<Vec<_>, _>::from_iter(client.prepare("job").send_many(iter::repeat_n(7, count)));
    sent.expect("they are added")[count - 1].id().to_owned()
}

/// Leaves tasks waiting, delayed, failing and dead, so that the overview can skip nothing.
fn add_queue(store: &RedisStore, group: &str) {
    let fail = |_: &Context, is_final: bool| -> Result<(), _> {
        Err(if is_final { Retry::never("invalid") } else { Retry::after(10 * STAGE_LIMIT, "down") })
    };
    let builder = TaskRunner::builder(store.clone(), group).task("fail", fail);
    let runner =
        builder.task("job", |_: &Context, _: u32| Ok::<_, Infallible>(())).start().expect("it starts");
    runner.dispatch("fail", &true).expect("an id");
    for _ in 0..100 {
        runner
            .dispatch("fail", &false)
            .and(runner.dispatch_after("job", &7, 10 * STAGE_LIMIT))
            .expect("an id");
    }
    wait_until(|| runner.is_leader() && runner.stats().expect("stats").length == 0);
    runner.stop(STAGE_LIMIT).expect("it stops");
    dispatch(&Client::builder(store.clone(), group).task("job").connect().expect("valid options"), 100);
}

fn add_election(store: &RedisStore, group: &str, runs: usize) {
    let elector = Elector::builder(store.clone(), group).start().expect("it starts");
    let (leadership, log) = (
        elector.wait_for_leadership(STAGE_LIMIT).expect("it leads"),
        RunLog::open(store, group).expect("a log"),
    );
    for _ in 0..runs {
        log.start(&leadership, None)
            .and_then(|run| log.finish(&run, RunOutcome::Succeeded, ""))
            .expect("it is recorded");
    }
}

fn wait_until(is_done: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_done() {
        assert!(began.elapsed() < STAGE_LIMIT, "the set-up is stuck");
        thread::sleep(Duration::from_millis(5));
    }
}
