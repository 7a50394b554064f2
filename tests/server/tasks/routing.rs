//! Tasks reach their queue with their headers, whichever instance leads.

use std::time::{Duration, UNIX_EPOCH};

use crossbeam_channel::{Receiver, unbounded};
use harness::electors::key_of;
use harness::own_process::in_own_process;
use harness::warnings::warnings;
use harness::{CAP, Reply, Server, eventually};
use taskrunner::runner::{
    Builder, Cancellation, Client, Context, DeadLetterFilter, ErrorKind, Queue, Retention, Schedule, Task,
    TaskRunner,
};

use super::QueueFixture;
use super::clients::connect;
use super::hosted::nodes;

const HOUR: Duration = Duration::from_secs(3600);
const SHARED: &str = "taskrunner:shop:delayed_tasks";
const REGISTRY: &str = "taskrunner:shop:queues";

fn on_a_server_and_a_cluster(test: impl Fn(&str)) {
    test(&Server::start().url());
    let nodes = nodes::<2>();
    test(&nodes[0].cluster_url());
}

fn note() -> Task<u32> {
    Task::new("note")
}

fn start(builder: Builder) -> (TaskRunner, Receiver<u32>) {
    let (ran, runs) = unbounded();
    (builder.task(note(), move |_: &Context, number| ran.send(number)).start().expect("it starts"), runs)
}

fn lead(builder: Builder) -> (TaskRunner, Receiver<u32>) {
    let started = start(builder);
    started.0.elector().wait_for_leadership(CAP).expect("it leads");
    started
}

#[track_caller]
fn wait_for_value<T: PartialEq + std::fmt::Debug>(expected: T, read: impl Fn() -> T) {
    eventually(CAP, || match read() {
        found if found == expected => Ok(()),
        found => Err(found),
    });
}

fn length(client: &Client, queue: &str) -> u64 {
    client.for_queue(queue).and_then(|client| client.stats()).expect("an answer").length
}

#[test]
fn every_kind_of_dispatch_reaches_a_queue_that_nobody_serves() {
    on_a_server_and_a_cluster(|url| {
        let (_leader, runs) = lead(TaskRunner::builder(url, "shop").call_limit(CAP));
        let task = note().queue("bulk");
        let client =
            Client::builder(url, "shop").call_limit(CAP).task(&task).connect().expect("valid options");
        task.dispatch(&client, &1).and(client.dispatch("note", &2)).expect("dispatched");
        task.dispatch_after(&client, &3, Duration::ZERO)
            .and(client.dispatch_at("note", &4, UNIX_EPOCH))
            .expect("dispatched");
        assert!(task.dispatch_many(&client, [5, 6]).iter().all(Result::is_ok));
        let many = client.prepare("note").delay(Duration::ZERO).send_many(0..1200);
        assert!(many.iter().all(|sent| sent.as_ref().is_ok_and(|sent| sent.queue() == "bulk")));
        wait_for_value(1206, || length(&client, "bulk"));
        assert_eq!(task.prepare(&client).queue("shop:queue").send(&7).expect("dispatched").queue(), "queue");
        assert_eq!(runs.recv_timeout(CAP), Ok(7));
    });
}

#[test]
fn headers_survive_a_delay_a_retry_and_a_requeue() {
    on_a_server_and_a_cluster(|url| {
        let task =
            Task::<u32>::new("fail").unique_by(HOUR, u32::to_string).retries(1).backoff(|_| Duration::ZERO);
        let (ran, runs) = unbounded();
        let (runner, _) = lead(TaskRunner::builder(url, "shop").call_limit(CAP).add_queue("bulk").task(
            &task,
            move |context: &Context, _| {
                ran.send(context.header("retry").map(str::to_owned)).ok();
                Err("no luck")
            },
        ));
        let (bulk, value) = (runner.client().for_queue("bulk").expect("a name"), "ü\0\",\"payload\":");
        let dispatch = task.prepare(&bulk).header("retry", "replaced").header("retry", value);
        dispatch.send(&1).and(dispatch.delay(Duration::ZERO).send(&2)).expect("dispatched");
        wait_for_value(2, || runner.activity().dead_letters);
        wait_for_value(true, || {
            bulk.requeue(&DeadLetterFilter::all()).expect("an answer").duplicates.is_empty()
        });
        for _ in 0..8 {
            assert_eq!(runs.recv_timeout(CAP), Ok(Some(value.to_owned())));
        }
    });
}

#[test]
fn invalid_options_are_refused_and_store_nothing() {
    let server = Server::start();
    let client = connect(&server.url(), "shop");
    let (prepare, many) =
        (|| note().prepare(&client), |count| (0..count).map(|n| (format!("{n:02}"), "s".repeat(254))));
    for (dispatch, kind, expected) in [
        (prepare().headers(many(33)), ErrorKind::Payload, "33 headers"),
        (prepare().header("a", "s".repeat(8192)), ErrorKind::Payload, "8193 bytes"),
        (prepare().header("", "sss"), ErrorKind::Payload, "empty name"),
        (prepare().queue(""), ErrorKind::Permanent, "name is empty"),
        (prepare().delay(Duration::MAX), ErrorKind::Permanent, "the delay"),
    ] {
        let error = dispatch.send(&1).expect_err(expected);
        assert!(error.kind() == kind && error.to_string().contains(expected), "{error}");
        assert!(!format!("{dispatch:?} {error:?}").contains("sss"), "header values are not shown");
        assert!(matches!(dispatch.send_many([1, 2])[..], [Err(_), Err(_)]));
    }
    assert_eq!(client.prepare("typo").send(&1).expect_err("undeclared").kind(), ErrorKind::UnknownTask);
    assert_eq!(server.command(&["DBSIZE"]).int(), 0);
    prepare().headers(many(32)).send(&1).expect("exactly at both limits");
}

#[test]
fn cancelling_never_guesses_the_queue() {
    let server = Server::start();
    let client = connect(&server.url(), "shop");
    let bulk = client.for_queue("bulk").expect("a name");
    let id = note().dispatch(&bulk, &1).expect("dispatched");
    server.command(&["XADD", "shop:queue", &id, "payload", "{}"]);
    assert_eq!(note().queue("bulk").cancel(&client, &id).expect("an answer"), Cancellation::Removed);
    assert_eq!((length(&client, "queue"), length(&client, "bulk")), (1, 0));

    let [a, b, c] =
        [&bulk, &bulk, &client].map(|client| note().dispatch_after(client, &1, HOUR).expect("dispatched"));
    assert_eq!([&bulk, &client].map(|client| client.stats().expect("an answer").delayed), [2, 1]);
    assert_eq!(bulk.cancel(c.id()).ok(), Some(Cancellation::NotFound));
    assert_eq!(bulk.cancel(a.id()).expect("an answer"), Cancellation::Removed);
    assert_eq!([client.cancel_delayed(&b).ok(), bulk.cancel_entry(c.entry()).ok()], [Some(true); 2]);
    assert!(!client.cancel_delayed(&b).expect("an answer"));
}

#[test]
fn a_delayed_task_is_unique_in_its_queue_even_if_the_leader_does_not_know_it() {
    on_a_server_and_a_cluster(|url| {
        let (reported, errors) = unbounded();
        let _leader = lead(
            TaskRunner::builder(url, "shop")
                .call_limit(CAP)
                .on_error(move |error| _ = reported.send(error.kind())),
        );
        let (client, task) =
            (connect(url, "shop"), Task::<u32>::new("report").unique_by(HOUR, u32::to_string));
        task.prepare(&client).queue("other").send(&1).expect("dispatched");
        assert!(
            task.prepare(&client).queue("bulk").at(UNIX_EPOCH).send_many([1, 1, 2]).iter().all(Result::is_ok)
        );
        assert_eq!(errors.recv_timeout(CAP), Ok(ErrorKind::Duplicate));
        wait_for_value(2, || length(&client, "bulk"));
        assert_eq!(
            task.queue("bulk").dispatch(&client, &2).expect_err("locked").kind(),
            ErrorKind::Duplicate
        );
    });
}

#[test]
fn durable_dispatch_waits_for_replicas_in_every_queue() {
    let server = Server::start();
    let builder = Client::builder(server.url(), "shop").wait_for_replicas(1);
    let client = builder.connect().expect("valid options");
    for dispatch in [note().prepare(&client).queue("bulk"), note().prepare(&client).queue("bulk").delay(HOUR)]
    {
        let error = dispatch.send(&1).expect_err("no replica").to_string();
        assert!(error.contains("0 of 1 replicas"), "{error}");
    }
}

#[test]
fn runners_with_different_main_queues_each_get_their_delayed_and_periodic_tasks() {
    on_a_server_and_a_cluster(|url| {
        let [a, b] = ["a", "b"].map(|name| Queue::new("app", name));
        // Before any runner has registered, this task goes to the shared set.
        let early =
            Client::builder(url, "shop").call_limit(CAP).queue(b.clone()).connect().expect("valid options");
        note().dispatch_at(&early, &1, UNIX_EPOCH).expect("dispatched");
        let (first, first_runs) = lead(TaskRunner::builder(url, "shop").call_limit(CAP).queue(a));
        let (tick, ticks) = unbounded();
        let second = TaskRunner::builder(url, "shop")
            .call_limit(CAP)
            .queue(b)
            .task("tick", move |_: &Context, (): ()| tick.send(()));
        let (second, second_runs) =
            start(second.periodic("tick", &(), Schedule::every(Duration::from_secs(1))));
        assert_eq!((second_runs.recv_timeout(CAP), ticks.recv_timeout(CAP)), (Ok(1), Ok(())));
        for (runner, runs, number) in [(&second, &second_runs, 2), (&first, &first_runs, 3)] {
            runner.dispatch_after("note", &number, Duration::ZERO).expect("dispatched");
            assert_eq!(runs.recv_timeout(CAP), Ok(number));
        }
    });
}

#[test]
fn a_go_leader_sees_only_plain_tasks_of_the_main_queue_and_the_others_wait_with_a_warning() {
    in_own_process(|| {
        let (warnings, server) = (warnings(), Server::start());
        // A Go leader has no token, and moves delayed tasks only from the shared set.
        let (lease, id) = (key_of("shop"), "go-leader");
        server.command(&["SET", &lease, id, "PX", "3600000"]);

        let client = connect(&server.url(), "shop");
        let due = || note().prepare(&client).at(UNIX_EPOCH);
        let [plain, with_header, bulk, other_bulk, other_plain] = [1, 2, 3, 4, 5];
        due().send(&plain).expect("dispatched");
        due().header("a", "b").send(&with_header).expect("dispatched");
        due().queue("bulk").send(&bulk).expect("dispatched");
        let (_runner, runs) = start(TaskRunner::builder(server.url(), "shop").add_queue("bulk"));
        wait_for_value(true, || {
            warnings
                .lock()
                .expect("no panic")
                .iter()
                .any(|text| text.contains(id) && text.contains("such as those with headers"))
        });

        // Once a runner has registered, a client's own idea of the main queue no longer counts.
        let other = Client::builder(server.url(), "shop")
            .queue(Queue::new("shop", "bulk"))
            .connect()
            .expect("valid options");
        note().dispatch_at(&other, &other_bulk, UNIX_EPOCH).expect("dispatched");
        note().queue("queue").dispatch_at(&other, &other_plain, UNIX_EPOCH).expect("dispatched");
        let count = |set| server.command(&["ZCARD", set]).int();
        assert_eq!(count(SHARED), 2, "the plain tasks of the main queue");
        assert_eq!(count("shop:queue:delayed:shop"), 1, "the task with a header");
        assert_eq!(count("shop:bulk:delayed:shop"), 2, "the tasks of the other queue");

        server.command(&["DEL", &lease]);
        server.command(&["PUBLISH", &format!("{lease}:wake"), "1"]);
        let all = [plain, with_header, bulk, other_bulk, other_plain];
        let mut ran = all.map(|_| runs.recv_timeout(CAP).expect("a task runs under the new leader"));
        ran.sort_unstable();
        assert_eq!(ran, all);
    });
}

#[test]
fn a_delayed_task_of_a_go_producer_goes_to_the_main_queue_under_a_specialized_leader() {
    // The other instances have registered their queue and are down, or are Go's, which register nothing.
    let (registered, exists) = (
        ["HSET", REGISTRY, "jobs:mail", "9999999999999 1 "],
        ["XGROUP", "CREATE", "shop:queue", "shop", "0", "MKSTREAM"],
    );
    for (main, trace, expected) in [
        (Queue::default().weight(0), &registered[..], "jobs:mail"),
        (Queue::named("bulk"), &registered[..], "jobs:mail"),
        (Queue::named("bulk"), &exists[..], "shop:queue"),
    ] {
        let server = Server::start();
        server.command(trace);
        let _leader =
            lead(TaskRunner::builder(server.url(), "shop").call_limit(CAP).queue(main).add_queue("urgent"));
        wait_for_value(1, || server.command(&["HEXISTS", REGISTRY, "urgent"]).int());
        server.command(&[
            "ZADD",
            SHARED,
            "1",
            r#"{"id":"a","task":"note","time":1,"payload":5,"headers":[]}"#,
        ]);
        server.command(&["PUBLISH", &format!("{SHARED}:wake"), "1"]);
        wait_for_value(1, || server.command(&["XLEN", expected]).int());
    }
}

#[test]
fn a_leader_moves_the_retries_of_other_queues_and_prunes_each_by_its_own_retention() {
    let server = Server::start();
    let keeping = |count| {
        TaskRunner::builder(server.url(), "shop")
            .call_limit(CAP)
            .dead_letter_retention(Retention::unlimited().max_count(count))
    };
    let task = Task::<u32>::new("fail").backoff(|_| HOUR);
    let (gone, _) = lead(keeping(2).queue("bulk".into()).task(&task, |_: &Context, _| Err("no luck")));
    let bulk = connect(&server.url(), "shop").for_queue("bulk").expect("a name");
    task.dispatch(&bulk, &1).expect("dispatched");
    wait_for_value((1, 1), || bulk.stats().map(|stats| (stats.failing, stats.instances)).expect("an answer"));
    gone.stop(CAP).expect("it stops");
    bulk.retry_now(None).expect("an answer");
    let dead = ["shop:queue:dead", "shop:bulk:dead"];
    dead.repeat(3).iter().for_each(|key| _ = server.command(&["XADD", key, "*", "payload", "{}"]));
    let _leader = lead(keeping(1));
    wait_for_value((1, [1, 2]), || {
        (length(&bulk, "bulk"), dead.map(|key| server.command(&["XLEN", key]).int()))
    });
}

#[test]
fn a_broken_queue_holds_up_no_other_and_the_load_covers_the_rest() {
    let (fixture, often) = (QueueFixture::new("broken"), Duration::from_millis(50));
    let (gone, _) = start(fixture.builder().add_queue("q:broken").add_queue("q:a").add_queue("q:paused"));
    wait_for_value(4, || {
        fixture.server.command(&["HLEN", &format!("taskrunner:{}:queues", fixture.group)]).int()
    });
    gone.client().inspector().pause("q:paused").and(gone.stop(CAP)).expect("it pauses and stops");
    let ((measured, measurements), (decided, loads)) = (unbounded(), unbounded());
    let builder = fixture.builder().measure_every(often).decide_every(often);
    let builder = builder.on_measured(move |it| _ = measured.send((it.length, it.length_is_estimate)));
    let (runner, runs) =
        lead(builder.capacity(move |it| decided.send((it.length, it.length_is_estimate)).map_or(1, |()| 1)));
    fixture.server.command(&["SET", "q:broken", "no stream"]);
    let shared = format!("taskrunner:{}:delayed_tasks", fixture.group);
    fixture.server.command(&["ZADD", &shared, "-1", r#"{"id":"a","task":"note","queue":"q:broken"}"#]);
    let client = runner.client().clone();
    for queue in ["q:broken", "q:a", "q:paused", "q:typo", "tests:queue"] {
        note().queue(queue).dispatch_at(&client, &1, UNIX_EPOCH).expect("dispatched");
    }
    fixture.wait_for_error(ErrorKind::Permanent, "q:broken");
    assert_eq!(runs.recv_timeout(CAP), Ok(1));
    let all_say = |runnable, is_estimate| {
        wait_for_value(Some((runnable, is_estimate)), || loads.try_iter().last());
        wait_for_value(Some((runnable + 2, is_estimate)), || measurements.try_iter().last());
    };
    all_say(1, true);
    fixture.server.command(&["DEL", "q:broken"]);
    all_say(3, false);
}

#[test]
fn a_cluster_node_that_hangs_holds_up_only_its_own_queues() {
    let nodes = nodes::<2>();
    let is_here = |key: &str| matches!(nodes[0].command(&["EXISTS", key]), Reply::Int(_));
    let queue =
        |here| (0..99).map(|number| format!("q:{number}")).find(|key| is_here(key) == here).expect("a name");
    let (works, hangs) = (queue(true), queue(false));
    // The hash tag keeps the group's keys on the first node, and a call to the other would outlast the test.
    let builder = TaskRunner::builder(nodes[0].cluster_url(), format!("{{{works}}}"));
    let (runner, runs) =
        lead(builder.add_queue(&*works).call_limit(HOUR).election(|elector| elector.ttl(HOUR)));
    note().queue(&hangs).dispatch_at(runner.client(), &0, UNIX_EPOCH).expect("dispatched");
    wait_for_value(1, || length(runner.client(), &hangs));
    nodes[1].freeze();
    for number in 1..=3 {
        note().queue(&works).dispatch_at(runner.client(), &number, UNIX_EPOCH).expect("dispatched");
        assert_eq!(runs.recv_timeout(CAP), Ok(number));
    }
    nodes[1].thaw();
}

#[test]
fn the_registry_survives_a_flush_and_forgets_only_empty_queues() {
    let server = Server::start();
    server.command(&["HSET", REGISTRY, "empty", "1 0 ", "full", "1 0 "]);
    server.command(&["XADD", "shop:full", "*", "payload", "{}"]);
    let names = || {
        let mut names = Vec::from_iter(
            server.command(&["HKEYS", REGISTRY]).list().iter().map(|name| name.text().to_owned()),
        );
        names.sort();
        names.join(" ")
    };
    let (client, task) = (connect(&server.url(), "shop"), note().queue("unserved"));
    task.dispatch_at(&client, &1, UNIX_EPOCH).expect("dispatched");
    let _leader = lead(TaskRunner::builder(server.url(), "shop").call_limit(CAP).add_queue("served"));
    wait_for_value(("full queue served unserved".to_owned(), 1), || (names(), length(&client, "unserved")));
    server.command(&["FLUSHALL"]);
    wait_for_value("queue served unserved".to_owned(), names);
}

#[test]
fn registering_costs_no_command_per_task() {
    let server = Server::start();
    let client = connect(&server.url(), "shop");
    (0..100).for_each(|number| _ = note().queue("bulk").dispatch(&client, &number).expect("dispatched"));
    assert_eq!(["xadd", "hset"].map(|command| server.admin().calls(command)), [100, 1]);
}
