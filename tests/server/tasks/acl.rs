//! Users who may do no more than the task engine needs.

use std::io;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use harness::{CAP, Reply, Server, eventually, unique_group, wait_until};
use taskrunner::election::{Elector, RedisStore};
use taskrunner::runner::{
    Cancellation, Client, Context, DeadLetterFilter, Error, ErrorKind, Queue, Schedule, Task, TaskRunner,
};

use crate::connections::logins::set_user;

/// What the guide names, beside what an election needs.
const KEYS: [&str; 3] = ["~taskrunner:*", "~{taskrunner:*", "~example_tasks:default*"];
const CHANNELS: [&str; 2] = ["resetchannels", "&taskrunner:*"];
const OF_ELECTION: [&str; 10] =
    ["+eval", "+get", "+set", "+del", "+pttl", "+pexpire", "+hset", "+hdel", "+hmget", "+time"];
/// Those of which the lack shows at once, where it is not only that of a look at the queue.
const OF_TASKS: [&str; 23] = [
    "+xadd",
    "+xreadgroup",
    "+xack",
    "+xdel",
    "+xclaim",
    "+xpending",
    "+xlen",
    "+xrange",
    "+xgroup",
    "+xinfo",
    "+zadd",
    "+zrem",
    "+zscore",
    "+zrange",
    "+hget",
    "+hgetall",
    "+hincrby",
    "+exists",
    "+type",
    "+rename",
    "+sadd",
    "+srem",
    "+smembers",
];
const OF_LOOKS: [&str; 4] = ["+zcard", "+zcount", "+xrevrange", "+zscan"];
/// Without these all is done, and some of it later.
const OF_WAKES: [&str; 2] = ["+publish", "+subscribe"];

/// The delay of the task that is taken back. Where the user may not do that, it runs when it is due, and all is to be
/// done within the cap.
const LATER: Duration = Duration::from_secs(2);

fn rights() -> Vec<&'static str> {
    let commands = [&OF_ELECTION[..], &OF_TASKS, &OF_LOOKS, &OF_WAKES].concat();
    [&["-@all"], &KEYS[..], &CHANNELS, &commands].concat()
}

fn without(right: &str) -> Vec<&'static str> {
    rights().into_iter().filter(|other| *other != right).collect()
}

/// The lock of a unique task needs rights, too.
fn fails() -> Task<()> {
    Task::new("fails").unique(Duration::from_secs(60))
}

fn queue() -> Queue {
    Queue::new("example_tasks", "default").reclaim_delay(Duration::from_millis(100))
}

/// A user with these rights, and the errors that were reported to it.
struct Limited<'a> {
    server: &'a Server,
    user: String,
    group: String,
    reported: Arc<Mutex<Vec<Error>>>,
}

impl<'a> Limited<'a> {
    fn new(server: &'a Server, name: &str, rights: &[&str]) -> Self {
        let user: String = name.chars().map(|c| if c.is_alphanumeric() { c } else { 'x' }).collect();
        set_user(server, &user, rights);
        Self { server, user, group: unique_group(name.trim_start_matches('+')), reported: Arc::default() }
    }

    fn url(&self) -> String {
        self.server.url().replace("redis://", &format!("redis://{0}:{0}@", self.user))
    }

    fn start(&self) -> TaskRunner {
        let reported = Arc::clone(&self.reported);
        TaskRunner::builder(self.url(), self.group.as_str())
            .call_limit(CAP)
            .queue(queue())
            .measure_every(Duration::from_millis(20))
            .decide_every(Duration::from_millis(20))
            .capacity(|load| 1 + u32::try_from(load.length % 3).unwrap_or(1))
            .workers(2)
            .max_workers(5)
            .on_error(move |error| reported.lock().expect("no test panics with it").push(error.clone()))
            .task("note", |_: &Context, _: u32| Ok::<(), io::Error>(()))
            .periodic("note", &9, Schedule::every(Duration::from_millis(500)))
            .task(Task::new("one").unique(Duration::from_secs(60)), |_: &Context, (): ()| {
                // Long enough for a heartbeat to be due.
                thread::sleep(Duration::from_millis(150));
                Ok::<(), io::Error>(())
            })
            .task(fails().retries(1).backoff(|_| Duration::from_millis(20)), |_: &Context, (): ()| {
                Err(io::Error::other("no luck"))
            })
            .election(|elector| elector.ttl(Duration::from_secs(2)).wait(Duration::from_millis(200)))
            .start()
            .expect("good options")
    }

    /// Dispatches all there is, now and later, and cancels some; returns what went wrong.
    fn dispatch(&self) -> Vec<Error> {
        let client = Client::builder(self.url(), self.group.as_str()).call_limit(CAP).queue(queue());
        let client =
            client.task("note").task(fails()).task(Task::<()>::new("one").unique(Duration::from_secs(60)));
        let client = client.connect().expect("a good description");
        let soon = Duration::from_millis(20);
        let later = client.dispatch_after("note", &2, LATER);
        let taken_back = later.and_then(|later| client.cancel_delayed(&later));
        [
            client.dispatch("note", &1).map(drop),
            client.dispatch("fails", &()).map(drop),
            client.dispatch("one", &()).map(drop),
            client.dispatch_after("note", &3, soon).map(drop),
            client.dispatch_at("note", &4, std::time::SystemTime::now() + soon).map(drop),
            taken_back.map(drop),
        ]
        .into_iter()
        .filter_map(Result::err)
        .collect()
    }

    /// Waits until all that was dispatched is done, and what failed is a dead letter.
    #[track_caller]
    fn wait_until_done(&self) {
        let delayed = format!("taskrunner:{}:delayed_tasks", self.group);
        let failing = format!("example_tasks:default:retries:{}", self.group);
        eventually(CAP, || {
            // In one step, since a failed task goes from the stream to the others and back.
            let count = "return redis.call('XLEN', KEYS[1]) + redis.call('ZCARD', KEYS[2]) + redis.call('ZCARD', KEYS[3])";
            let left =
                self.server.command(&["EVAL", count, "3", "example_tasks:default", &failing, &delayed]);
            match &left {
                Reply::Int(0) => Ok(()),
                _ => Err(format!("{left:?}, {:?}", self.reported())),
            }
        });
    }

    fn reported(&self) -> Vec<Error> {
        self.reported.lock().expect("no test panics with it").clone()
    }
}

/// Of what a user may not do, as the server or the library says.
fn is_of_rights(error: &Error) -> bool {
    error.kind() == ErrorKind::Permanent
}

#[test]
fn the_guide_names_the_rights_that_are_tested() {
    let page = include_str!("../../../src/guide/redis.md");
    let section = page.split_once("This is all that a task runner needs").expect("the rights").1;
    let section = section.split_once("\n#").expect("another section").0;
    for right in rights().into_iter().filter(|right| !OF_ELECTION[1..].contains(right)) {
        assert!(section.split([' ', '\n', '`']).any(|word| word == right), "{right}");
    }
}

#[test]
fn the_task_queue_works_with_exactly_the_rights_that_the_guide_names() {
    let server = Server::start();
    let limited = Limited::new(&server, "exact", &rights());
    let runner = limited.start();
    let refused = limited.dispatch();
    assert!(refused.is_empty(), "{refused:?}");
    limited.wait_until_done();
    let client = Client::builder(limited.url(), limited.group.as_str()).call_limit(CAP).queue(queue());
    let client = client.connect().expect("a good description");
    eventually(CAP, || {
        let schedules = client.schedules().expect("it may look");
        schedules.first().and_then(|schedule| schedule.last).ok_or(format!("{schedules:?}"))
    });
    client.pause_schedule("note").expect("it may do that");
    limited.wait_until_done();
    let found = client.stats().expect("it may look");
    assert_eq!((found.length, found.dead_letters), (0, 1), "{found:?}");
    client.delayed(10).expect("it may look");
    for id in ["1-0", "a-delayed-one"] {
        assert_eq!(client.cancel(id).expect("it may do that"), Cancellation::NotFound);
    }
    client.failing(10).expect("it may look");
    client.retry_now(None).expect("it may do that");
    let all = DeadLetterFilter::all();
    assert_eq!(client.dead_letters(&all, 10).expect("it may look").len(), 1);
    assert_eq!(client.requeue(&all).expect("it may do that").tasks, 1);
    limited.wait_until_done();
    assert_eq!(client.delete_dead_letters(&all).expect("it may do that"), 1);
    // The timings of a second, and their taking.
    eventually(CAP, || {
        let key = format!("{{taskrunner:{}:metrics}}:last", limited.group);
        (server.command(&["EXISTS", &key]) == Reply::Int(1)).then_some(()).ok_or("no timings were taken")
    });
    runner.stop(CAP).expect("it stops");
    let reported: Vec<_> =
        limited.reported().iter().filter(|error| is_of_rights(error)).map(ToString::to_string).collect();
    assert!(reported.is_empty(), "{reported:?}");
}

#[test]
#[ignore = "slow"]
fn each_right_that_is_missing_is_told_and_nothing_is_lost_until_it_is_given() {
    // Each has a server of its own: they all have one queue.
    let all = [&KEYS[2..], &["+eval"], &OF_TASKS].concat();
    for some in all.chunks(6) {
        thread::scope(|scope| {
            for right in some {
                scope.spawn(move || assert_reported_and_recovers(right));
            }
        });
    }
}

fn assert_reported_and_recovers(right: &str) {
    let server = Server::start();
    let limited = Limited::new(&server, right, &without(right));
    // Something to be reclaimed, from the beginning.
    server.command(&["XADD", "example_tasks:default", "*", "payload", r#"{"task_name":"note","payload":7}"#]);
    server.command(&["XGROUP", "CREATE", "example_tasks:default", &limited.group, "0-0"]);
    let read = [
        "XREADGROUP",
        "GROUP",
        &limited.group,
        "gone",
        "COUNT",
        "1",
        "STREAMS",
        "example_tasks:default",
        ">",
    ];
    server.command(&read);
    if right == "+xgroup" {
        server.command(&["DEL", "example_tasks:default"]);
    }
    let runner = limited.start();
    let refused = limited.dispatch();
    // They are for what the instance says in the end, or for who asks.
    let is_of_looks = matches!(right, "+xinfo" | "+xlen" | "+xrange");
    let reported = eventually(CAP, || {
        let stats = is_of_looks.then(|| runner.stats().err()).flatten();
        let reported = limited.reported().into_iter().chain(refused.iter().cloned()).chain(stats);
        reported.into_iter().find(is_of_rights).ok_or(right)
    });
    let chain = reported.to_string();
    let name = right.trim_start_matches(['+', '~']).trim_end_matches('*');
    let is_named = chain.to_lowercase().contains(name)
        || chain.contains("the guide's page on Redis names")
        || chain.contains("the user needs the keys");
    assert!(is_named, "without {right}: {chain}");
    assert!(!chain.contains("taskrunner:leader"), "those of an election are there: {chain}");
    set_user(&server, &limited.user, &rights());
    // What was refused at once is the dispatcher's to repeat.
    let refused = limited.dispatch();
    let refused = refused.iter().filter(|error| error.kind() != ErrorKind::Duplicate);
    assert_eq!(refused.map(ToString::to_string).collect::<Vec<_>>(), [""; 0], "{right} is given");
    limited.wait_until_done();
    runner.stop(CAP).expect("it stops");
}

/// Such a user cannot lead, but can run tasks.
#[test]
fn a_user_who_lacks_a_right_of_the_election_loses_no_failed_task() {
    let server = Server::start();
    let limited = Limited::new(&server, "pexpire", &without("+pexpire"));
    let runner = limited.start();
    limited.dispatch();
    let dead = || server.command(&["XLEN", "example_tasks:default:dead"]).int();
    eventually(CAP, || (dead() == 1).then_some(()).ok_or_else(|| format!("{:?}", limited.reported())));
    runner.stop(CAP).expect("it stops");
}

#[test]
fn without_wakes_all_is_done() {
    for right in OF_WAKES {
        let server = Server::start();
        let limited = Limited::new(&server, right, &without(right));
        let runner = limited.start();
        let refused = limited.dispatch();
        assert!(refused.is_empty(), "{right}: {refused:?}");
        limited.wait_until_done();
        runner.stop(CAP).expect("it stops");
    }
}

#[test]
#[ignore = "slow"]
fn what_a_user_may_not_say_of_an_instance_keeps_it_from_nothing_else_that_it_says() {
    thread::scope(|scope| {
        for name in ["instances", "capacity", "metrics"] {
            scope.spawn(move || costs_nothing_else(name));
        }
    });
}

/// The right to one key of the group is missing, and each sign of life but that comes in time.
fn costs_nothing_else(withheld: &str) {
    let server = Server::start();
    let group = unique_group(withheld);
    let key = |name: &str| format!("taskrunner:{group}:{name}");
    let names = ["instances", "capacity", "metrics", "delayed_tasks"];
    let of_group = names.iter().filter(|name| **name != withheld).map(|name| format!("~{}", key(name)));
    let more = ["leader:*", "replication:*"].map(|name| format!("~taskrunner:{name}"));
    let keys: Vec<_> = of_group.chain(more).chain(["~{taskrunner:*".to_owned()]).collect();
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    let rest = rights().into_iter().filter(|right| !KEYS[..2].contains(right));
    let rights: Vec<_> = rest.chain(keys).collect();
    let limited = Limited { group: group.clone(), ..Limited::new(&server, withheld, &rights) };
    // Neither of the two leads, so that only this test decides.
    let store = RedisStore::open(&server.url()).expect("a good URL");
    let leader = Elector::builder(store, group.as_str()).start().expect("good options");
    leader.wait_for_leadership(CAP).expect("nobody else is there");

    let (tried, of_tried) = crossbeam_channel::unbounded();
    let (go, of_go) = crossbeam_channel::bounded::<()>(0);
    let builder = |url: String| {
        let (tried, of_go) = (tried.clone(), of_go.clone());
        TaskRunner::builder(url, limited.group.as_str())
            .call_limit(CAP)
            .queue(queue().reclaim_delay(2 * CAP))
            .workers(2)
            .max_workers(5)
            .task(
                Task::new("long").reservation_timeout(Duration::from_millis(50)),
                move |context: &Context, (): ()| {
                    tried.send(context.attempt()).ok();
                    of_go.recv_timeout(CAP).ok();
                    Ok::<(), io::Error>(())
                },
            )
    };
    let reported = Arc::clone(&limited.reported);
    let reported = move |error: &Error| reported.lock().expect("no test panics with it").push(error.clone());
    let runner = builder(limited.url()).on_error(reported).start().expect("good options");
    runner.dispatch("long", &()).expect("it is dispatched");
    assert_eq!(of_tried.recv_timeout(CAP), Ok(1));

    let other = builder(server.url()).start().expect("good options");
    server.command(&["HSET", &key("capacity"), "token", "7", "sequence", "1", "workers", "4"]);
    // If each waited for the pause after an error, these heartbeats would take longer than the test may.
    server.executes("xclaim", 60);
    let workers = if withheld == "capacity" { 2 } else { 4 };
    eventually(CAP, || match runner.activity().workers {
        found if found == workers => Ok(()),
        found => Err((withheld.to_owned(), found)),
    });
    let instances = if withheld == "instances" { 1 } else { 2 };
    wait_until(|| server.command(&["HLEN", &key("instances")]).int() == instances);
    let host = format!("taskrunner:replication:{}", runner.host());
    assert_eq!(server.command(&["EXISTS", &host]).int(), 1, "without {withheld}");
    go.send_timeout((), CAP).expect("it runs");
    let count = eventually(CAP, || match server.command(&["HGET", &key("metrics"), "long_count"]) {
        Reply::Text(count) => Ok(count),
        Reply::Nil if withheld == "metrics" => Ok("0".to_owned()),
        other => Err((withheld.to_owned(), other)),
    });
    assert_eq!(count, if withheld == "metrics" { "0" } else { "1" });
    let chains = || limited.reported().iter().map(ToString::to_string).collect::<Vec<_>>();
    eventually(CAP, || {
        let reported = chains();
        let named = reported.iter().any(|chain| is_said_of(withheld, chain));
        named.then_some(()).ok_or((withheld.to_owned(), reported))
    });
    // One at a time, and not in a loop.
    assert!(chains().len() < 100, "{:?}", chains());
    other.stop(CAP).expect("it stops");
    match withheld {
        "capacity" => runner.stop(CAP).expect("it stops"),
        // What it could not say in the end it returns.
        _ => drop(runner.stop(CAP).expect_err("no right")),
    }
}

/// Whether an error tells that this could not be said.
fn is_said_of(withheld: &str, chain: &str) -> bool {
    let part = match withheld {
        "instances" => "record this instance",
        "capacity" => "read the capacity",
        _ => "report timings",
    };
    chain.contains(part)
}
