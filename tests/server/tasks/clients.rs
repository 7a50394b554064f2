//! What a client sends arrives unchanged and once, in commands that hosted servers accept.

use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use harness::cluster::join;
use harness::command_line::queue;
use harness::warnings::warnings;
use harness::{CAP, Server, eventually, in_own_process, run};
use serde::{Deserialize, Serialize};
use taskrunner::runner::{Cancellation, Client, Context, DeadLetterFilter, Queue, Task, TaskRunner};

use super::{QueueFixture, RECLAIM, Remaining};

const HOUR: Duration = Duration::from_secs(3600);

/// A cluster of one node, which refuses scripts that span slots, and its URL.
fn cluster() -> (Server, String) {
    let node = Server::with(&["--cluster-enabled", "yes"]);
    join(&[(&node, node.port())]);
    let url = node.cluster_url();
    (node, url)
}

pub(super) fn server_and_cluster() -> [(Server, String); 2] {
    let server = Server::start();
    let url = server.url();
    [(server, url), cluster()]
}

pub(super) fn connect(url: &str, group: &str) -> Client {
    Client::builder(url, group).call_limit(CAP).connect().expect("valid options")
}

/// Adds dead letters to the group `shop`.
fn add_dead_letters(server: &Server, count: u32, is_unique: bool) {
    let script = r#"for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'payload', '{"unique":' .. ARGV[2] ..
        ',"unique_for":60,"unique_key":"' .. i .. '","unique_lock_value":"v","task_name":"t"}') end"#;
    server.command(&["EVAL", script, "1", "shop:queue:dead", &count.to_string(), &is_unique.to_string()]);
}

/// Its fields are not in alphabetical order, so sorting the keys would show.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct Awkward {
    wide: (u128, i128),
    floats: Vec<(f64, f32)>,
    text: String,
}

#[test]
fn a_payload_arrives_and_is_shown_unchanged_in_every_state() {
    let floats = (1..200_u8).map(|n| (f64::from(n).sqrt() * 9.7, f32::from(n).sqrt()));
    let payload = Awkward {
        wide: (u128::MAX, i128::MIN),
        floats: floats.chain([(95.258_978_786_814_05, f32::MAX), (5e-324, -0.0)]).collect(),
        text: "\0\n\u{1b}\u{7f}\u{85}\u{2028}😀\\\",\"payload\":".to_owned(),
    };
    let json = serde_json::to_string(&payload).expect("JSON");
    let shown = format!("\"payload\":{}", json.replace('\u{7f}', r"\u007f").replace('\u{85}', r"\u0085"));
    let server = Server::start();
    let is_shown_by = |command: &[&str]| {
        let listed = eventually(CAP, || {
            let output = run(queue(&server.url(), command).args(["--group", "shop", "--format", "json"]));
            Some(output.stdout).filter(|lines| !lines.is_empty()).ok_or("nothing is listed")
        });
        let listed = String::from_utf8(listed).expect("UTF-8");
        assert!(listed.contains(&shown), "{command:?}: {listed}");
    };
    let (client, task) =
        (connect(&server.url(), "shop"), Task::<Awkward>::new("t").retries(1).backoff(|_| HOUR));
    task.dispatch_after(&client, &payload, Duration::ZERO).expect("it is dispatched");
    is_shown_by(&["delayed"]);
    let (ran, runs) = crossbeam_channel::unbounded();
    let fails = move |_: &Context, payload| {
        ran.send(payload).ok();
        Err("no luck")
    };
    let _runner = TaskRunner::builder(server.url(), "shop")
        .call_limit(CAP)
        .task(task, fails)
        .start()
        .expect("it starts");
    is_shown_by(&["failing"]);
    client.retry_now(None).expect("an answer");
    is_shown_by(&["dead", "list"]);
    client.requeue(&DeadLetterFilter::all()).expect("an answer");
    for _ in 0..3 {
        assert_eq!(runs.recv_timeout(CAP).expect("it runs"), payload);
    }
}

#[test]
fn control_characters_in_an_error_are_escaped_in_the_log_and_kept_in_the_dead_letter() {
    in_own_process(|| {
        const ERROR: &str = "one\nWARN \u{1b}[2J\u{9b}two";
        let (warnings, fixture) = (warnings(), QueueFixture::new("controls"));
        let task = Task::new("t").retries(1).backoff(|_| Duration::ZERO);
        let runner =
            fixture.builder().task(task, |_: &Context, (): ()| Err(ERROR)).start().expect("it starts");
        runner.dispatch("t", &()).expect("it is dispatched");
        let dead = eventually(CAP, || fixture.dead_letters().pop().ok_or("no dead letter"));
        runner.stop(CAP).expect("it stops");
        assert!(super::field(&dead, "error").ends_with(ERROR));
        let lines = warnings.lock().expect("no panic");
        assert!(lines.iter().any(|line| line.contains(r"one\nWARN \u{1b}[2J\u{9b}two")), "{lines:?}");
        assert!(!lines.concat().contains(char::is_control), "{lines:?}");
    });
}

#[test]
#[ignore = "slow"]
fn no_command_of_a_client_has_3000_arguments() {
    const COUNT: u32 = 3100;
    let server = Server::with(&["--slowlog-log-slower-than", "0", "--slowlog-max-len", "1000000"]);
    let (client, all) = (connect(&server.url(), "shop"), DeadLetterFilter::all());
    add_dead_letters(&server, COUNT, true);
    assert_eq!(client.requeue(&all).expect("an answer").tasks, u64::from(COUNT));
    add_dead_letters(&server, COUNT, false);
    assert_eq!(client.delete_dead_letters(&all).expect("an answer"), u64::from(COUNT));
    assert!(Task::<u32>::new("t").dispatch_many(&client, 0..COUNT).iter().all(Result::is_ok));
    // The slow log keeps 31 arguments, and then says how many more there were.
    let log = server.admin_within(CAP).command(&["SLOWLOG", "GET", "1000000"]);
    let more = log.list().iter().filter_map(|entry| {
        let last = entry.list()[3].list().get(31)?.text();
        last.strip_prefix("... (")?.strip_suffix(" more arguments)")?.parse::<u32>().ok()
    });
    let most = 31 + more.max().expect("some commands are batched");
    assert!(most < 3000, "{most}");
}

#[test]
#[ignore = "slow"]
fn clients_that_requeue_at_once_on_a_cluster_add_each_task_once() {
    let (node, url) = cluster();
    add_dead_letters(&node, 200, false);
    let requeue = || connect(&url, "shop").requeue(&DeadLetterFilter::all()).expect("an answer").tasks;
    let counts =
        thread::scope(|scope| [(); 4].map(|()| scope.spawn(requeue)).map(|it| it.join().expect("no panic")));
    assert_eq!(counts.iter().sum::<u64>(), 200);
    assert_eq!(["shop:queue", "shop:queue:dead"].map(|key| node.command(&["XLEN", key]).int()), [200, 0]);
    assert_eq!(node.command(&["DBSIZE"]).int(), 2, "no claim is left");
}

#[test]
fn a_task_that_was_cancelled_in_the_legacy_queue_loses_its_lock_in_the_migration() {
    for (server, url) in server_and_cluster() {
        let old = Client::builder(&url, "shop").queue(Queue::new("default", "queue")).call_limit(CAP);
        let old = old.connect().expect("valid options");
        let id = Task::<()>::new("t").unique(HOUR).dispatch(&old, &()).expect("it is dispatched");
        server.command(&["XGROUP", "CREATE", "default:queue", "shop", "0"]);
        server.command(&["XREADGROUP", "GROUP", "shop", "gone", "STREAMS", "default:queue", ">"]);
        assert_eq!(old.cancel(&id).expect("an answer"), Cancellation::Requested);
        let new = Client::builder(&url, "shop").queue(Queue::default().reclaim_delay(RECLAIM));
        let new = new.call_limit(CAP).connect().expect("valid options");
        eventually(CAP, || match (new.migrate(), server.command(&["XLEN", "default:queue"]).int()) {
            (Ok(_), 0) => Ok(()),
            left => Err(left),
        });
        assert_eq!(server.command(&["EXISTS", "taskrunner:unique:t"]).int(), 0);
    }
}

#[test]
fn a_cancellation_is_forgotten_even_if_the_task_ends_before_its_instance_hears_of_it() {
    let fixture = QueueFixture::new("unheard");
    let key = format!("{}:cancelled:{}", super::STREAM, fixture.group);
    let (admin, cancelled) = (Mutex::new(fixture.server.admin()), key.clone());
    let (started, starts) = crossbeam_channel::unbounded();
    // As `cancel` does, without the notification.
    let cancels = super::lasts_until_stop(move |context| {
        admin.lock().expect("no panic").command(&["ZADD", &cancelled, "1e15", context.id()]);
    });
    let runner = fixture
        .builder()
        .middleware(cancels)
        .task("t", move |_: &Context, ()| started.send(()))
        .start()
        .expect("it starts");
    runner.dispatch("t", &()).expect("it is dispatched");
    starts.recv_timeout(CAP).expect("it starts");
    runner.stop(CAP).expect("it stops");
    assert_eq!((fixture.remaining(), fixture.server.command(&["EXISTS", &key]).int()), (Remaining::NONE, 0));
}

#[test]
fn the_error_for_a_limit_on_connections_names_the_option_that_was_set() {
    let fixture = QueueFixture::new("connections");
    let of_runner = fixture.builder().max_client_connections(0).start().expect_err("none is too few");
    assert_eq!(of_runner.to_string(), "max_client_connections (0) must be from 1 to 10000");
    let of_client = fixture.client().max_connections(0).connect().expect_err("none is too few");
    assert_eq!(of_client.to_string(), "max_connections (0) must be from 1 to 10000");
}
