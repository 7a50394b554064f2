//! Several queues that share an instance's workers, and pausing one of them.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded, unbounded};
use harness::{CAP, Proxy, Server, eventually, wait_until};
use taskrunner::runner::{Builder, Client, Context, ErrorKind, Queue, Task, TaskResult, TaskRunner};

use super::QueueFixture;
use super::hosted::nodes;

const NAMES: [&str; 3] = ["urgent", "queue", "bulk"];

fn on_a_server_and_a_cluster(test: impl Fn(&str)) {
    test(&Server::start().url());
    let nodes = nodes::<2>();
    test(&nodes[0].cluster_url());
}

fn three_queues(url: &str) -> Builder {
    let builder = TaskRunner::builder(url, "shop").queue(Queue::default().weight(3));
    builder.add_queue("bulk").add_queue(Queue::named("urgent").weight(6))
}

/// Dispatches tasks whose payload is their queue's name.
fn fill(url: &str, queue: &str, count: usize) {
    let client =
        Client::builder(url, "shop").queue(queue.into()).task("note").connect().expect("valid options");
    assert!(client.dispatch_many("note", vec![queue; count]).iter().all(Result::is_ok));
}

fn start(builder: Builder) -> (TaskRunner, Receiver<String>) {
    let (ran, queues) = unbounded();
    (
        builder.task("note", move |_: &Context, queue: String| ran.send(queue)).start().expect("it starts"),
        queues,
    )
}

/// How many of the next tasks come from each queue.
fn shares(queues: &Receiver<String>, count: usize) -> [usize; 3] {
    let next = Vec::from_iter((0..count).map(|_| queues.recv_timeout(CAP).expect("a task runs")));
    NAMES.map(|name| next.iter().filter(|queue| *queue == name).count())
}

#[test]
fn full_queues_share_the_workers_by_weight() {
    on_a_server_and_a_cluster(|url| {
        NAMES.iter().for_each(|queue| fill(url, queue, 7000));
        // The shares are exact only to within a fetch. Whenever a busy machine stalls the workers, `Turns::level`
        // may forgive a queue one more.
        let (_runner, queues) = start(three_queues(url).batch(100));
        let shares = shares(&queues, 10_000);
        assert!(matches!(shares, [5600..=6400, 2600..=3400, 600..=1400]), "{shares:?}");
    });
}

#[test]
fn in_strict_priority_a_queue_waits_for_all_higher_ones() {
    on_a_server_and_a_cluster(|url| {
        NAMES.iter().for_each(|queue| fill(url, queue, 300));
        let (runner, queues) = start(three_queues(url).strict_priority().workers(1));
        assert_eq!([(); 3].map(|()| shares(&queues, 300)), [[300, 0, 0], [0, 300, 0], [0, 0, 300]]);
        for queue in NAMES {
            fill(url, queue, 1);
            assert_eq!(
                queues.recv_timeout(CAP).as_deref(),
                Ok(queue),
                "an idle instance waits for each queue"
            );
        }
        runner.stop(CAP).expect("it stops");
    });
}

/// A server, and a proxy through which it is far enough away for each fetch to read several queues.
fn distant_server() -> (Server, Proxy) {
    let server = Server::start();
    let proxy = Proxy::to(&server);
    proxy.delay(Duration::from_micros(500));
    (server, proxy)
}

#[test]
#[ignore = "slow"]
fn a_fetch_from_several_queues_keeps_their_weights() {
    let (server, proxy) = distant_server();
    NAMES.iter().for_each(|queue| fill(&server.url(), queue, 2000));
    let (_runner, queues) = start(three_queues(&proxy.url()).add_queue("empty").batch(20));
    let shares = shares(&queues, 2000);
    assert!(matches!(shares, [1080..=1320, 500..=700, 120..=280]), "{shares:?}");
}

/// A cap limits what its queue gives in each round trip, even if it is above the number of workers.
#[test]
fn a_capped_queue_with_a_high_weight_does_not_slow_down_another() {
    for (cap, most_urgent) in [(2, 250), (25, 600)] {
        let (server, proxy) = distant_server();
        proxy.delay(Duration::from_millis(3));
        ["urgent", "queue"].iter().for_each(|queue| fill(&server.url(), queue, 1000));
        let urgent = Queue::named("urgent").weight(1000).max_workers(cap);
        let builder = TaskRunner::builder(proxy.url(), "shop").call_limit(CAP);
        let (_runner, queues) = start(builder.workers(20).add_queue(urgent));
        let [urgent, _, _] = shares(&queues, 1000);
        assert!(urgent <= most_urgent, "with a cap of {cap}: {urgent}");
    }
}

/// Each slow task keeps its worker. Each urgent one adds another, so that their backlog lasts.
#[test]
fn a_burst_of_slow_tasks_gets_the_workers_only_by_its_weight() {
    let (near, (far, proxy), [node]) = (Server::start(), distant_server(), nodes());
    for (url, runner_url) in
        [(near.url(), near.url()), (far.url(), proxy.url()), (node.cluster_url(), node.cluster_url())]
    {
        fill(&url, "urgent", 3000);
        let (began, queues) = unbounded();
        let work = move |context: &Context, queue: String| -> TaskResult {
            began.send(queue.clone())?;
            if queue == "bulk" {
                return Ok(context.sleep(CAP)?);
            }
            context.then(Task::<String>::new("note").queue("urgent"), "urgent")?;
            Ok(context.sleep(Duration::from_millis(1))?)
        };
        let builder = TaskRunner::builder(runner_url, "shop").call_limit(CAP).add_queue("bulk");
        let builder = builder.add_queue(Queue::named("urgent").weight(100)).workers(10);
        let _runner = builder.task("note", work).start().expect("it starts");
        shares(&queues, 500);

        fill(&url, "bulk", 30);
        let mut starts = std::iter::repeat_with(|| queues.recv_timeout(CAP).expect("a task starts"));
        let mut until_bulk = || starts.by_ref().take_while(|queue| queue == "urgent").count();
        until_bulk();
        // The weights give 800. A slow task can start early when no urgent one is at hand.
        let between: usize = (0..8).map(|_| until_bulk()).sum();
        assert!(between >= 400, "{url}: {between}");
    }
}

/// A fetch is recognised by its consumer's number, and its script's limit in bytes.
#[test]
#[ignore = "slow"]
fn a_distant_backlog_beside_another_queue_is_fetched_over_two_connections() {
    let (server, proxy) = distant_server();
    let builder = TaskRunner::builder(proxy.url(), "shop").call_limit(CAP).add_queue("light");
    // So many workers have room for two fetches at any speed.
    let (_runner, queues) = start(builder.workers(1000));

    let mut commands = server.monitor(CAP);
    let mut fetchers = HashSet::new();
    while fetchers.len() < 2 {
        // The runner takes its fastest read for the distance. On a busy machine, a backlog's reads are all too slow for that.
        for _ in 0..20 {
            fill(&server.url(), "queue", 1);
            assert_eq!(shares(&queues, 1), [0, 1, 0]);
        }
        fill(&server.url(), "queue", 3000);
        assert_eq!(shares(&queues, 3000), [0, 3000, 0]);
        server.command(&["ECHO", "drained"]);
        let until_drained = commands.by_ref().take_while(|line| !line.contains("drained"));
        let fetches =
            until_drained.filter(|line| line.contains(r#"_1" "#) && line.contains(r#" "1048576" "#));
        fetchers.extend(fetches.filter_map(|line| Some(line.split(' ').nth(2)?.to_owned())));
    }
}

/// A round of turns takes eleven round trips, and ten of them bring few tasks.
#[test]
#[ignore = "slow"]
fn on_a_distant_cluster_a_backlog_is_fetched_far_enough_ahead_for_the_turns_of_light_ones() {
    let [node] = nodes();
    let proxy = Proxy::to(&node);
    proxy.delay(Duration::from_millis(5));
    let url = format!("redis-cluster://{}?ephemeral=true", proxy.address());
    let mut builder = TaskRunner::builder(url, "shop").call_limit(CAP).queue(Queue::default().weight(100));
    fill(&node.cluster_url(), "queue", 10_000);
    for light in (0..10).map(|index| index.to_string()) {
        fill(&node.cluster_url(), &light, 1000);
        builder = builder.add_queue(light.as_str());
    }
    let work = |context: &Context, _: String| context.sleep(Duration::from_millis(2));
    let runner = builder.workers(10).task("note", work).start().expect("it starts");

    // Before that, the light queues may not have been seen yet.
    eventually(CAP, || (runner.activity().done > 1000).then_some(()).ok_or(runner.activity()));
    eventually(CAP, || {
        let held = node.command(&["XPENDING", "shop:queue", "shop"]).list()[0].int();
        (held > 120).then_some(()).ok_or(held)
    });
}

/// All tasks of the backlog end at the same moments, and only when the test says so.
#[test]
#[ignore = "slow"]
fn a_rate_limited_task_keeps_a_worker_beside_a_backlog_of_long_tasks() {
    const WORKERS: usize = 10;
    // Each start takes a turn, and the backlog has only had one for each worker.
    const LIMITED_RUNS: usize = 4;
    let limited = Task::<()>::new("limited").queue("urgent").rate_limit(10, Duration::from_secs(1));

    let check = |url: &str, builder: Builder| {
        let (finish, finishes) = unbounded();
        let (ran, runs) = unbounded();
        let runner = builder
            .workers(WORKERS as u32)
            .task("note", move |_: &Context, _: String| {
                // The test drops the sender at its end.
                finishes.recv_timeout(2 * CAP).ok();
                TaskResult::Ok(())
            })
            .task(&limited, move |_: &Context, (): ()| ran.send(()))
            .start()
            .expect("it starts");
        fill(url, "queue", 1000);
        wait_until(|| runner.activity().busy as usize == WORKERS);
        assert!(limited.prepare(runner.client()).send_many([(); 100]).iter().all(Result::is_ok));

        // A stall of the machine can cost the limit its worker, and then the next wave gives it back.
        eventually(CAP, || {
            std::thread::sleep(Duration::from_millis(200));
            runs.try_iter().for_each(drop);
            (0..runner.activity().busy).for_each(|_| finish.send(()).expect("the runner has the receiver"));
            (0..LIMITED_RUNS).try_for_each(|_| runs.recv_timeout(Duration::from_secs(1)))
        });
        drop(finish);
    };
    let two_queues =
        |url: &str, weight| TaskRunner::builder(url, "shop").add_queue(Queue::named("urgent").weight(weight));
    on_a_server_and_a_cluster(|url| check(url, two_queues(url, 1)));
    on_a_server_and_a_cluster(|url| check(url, two_queues(url, 2).strict_priority()));
}

#[test]
fn a_queue_that_each_fetch_empties_gets_no_more_than_its_share() {
    let (server, proxy) = distant_server();
    fill(&server.url(), "urgent", 2000);
    let client = Client::builder(server.url(), "shop")
        .queue("bulk".into())
        .task("note")
        .connect()
        .expect("valid options");
    let (ran, queues) = unbounded();
    // Each task of `bulk` adds another, and every tenth of `urgent` does too. So `bulk` has ever more to offer.
    let work = move |_: &Context, queue: String| {
        if queue == "bulk" || ran.len() % 10 == 0 {
            client.dispatch("note", "bulk")?;
        }
        TaskResult::Ok(ran.send(queue)?)
    };
    let runner = three_queues(&proxy.url()).task("note", work).start().expect("it starts");
    eventually(CAP, || (queues.len() >= 1500).then_some(()).ok_or(queues.len()));
    drop(runner);

    // Its weight gives it a seventh.
    let [_, _, bulk] = shares(&queues, 1500);
    assert!(bulk <= 1500 / 4, "{bulk}");
}

/// The backlog's tasks are numbered in the order of the stream, and one worker starts them in that order.
#[test]
fn a_light_queue_does_not_wait_behind_what_was_fetched_ahead_from_a_backlog() {
    const BACKLOG: usize = 5000;
    let (server, proxy) = distant_server();
    let client = Client::builder(server.url(), "shop").connect().expect("valid options");
    let backlog = Task::<usize>::new("backlog");
    let light = Task::<()>::new("light").queue("light");
    assert!(backlog.dispatch_many(&client, 0..BACKLOG).iter().all(Result::is_ok));

    let last_started = Arc::new(AtomicUsize::new(0));
    let started = Arc::clone(&last_started);
    let run_backlog = move |context: &Context, number: usize| {
        started.store(number, Ordering::SeqCst);
        context.sleep(Duration::from_millis(2))
    };
    let (ran, ran_after) = unbounded();
    let run_light = move |_: &Context, (): ()| ran.send(last_started.load(Ordering::SeqCst));
    let builder = TaskRunner::builder(proxy.url(), "shop").add_queue("light").workers(1);
    let _runner = builder.task(&backlog, run_backlog).task(&light, run_light).start().expect("it starts");

    // A busy machine can let the worker catch up first, so one overtaking is enough.
    eventually(CAP, || {
        let last_fetched = last_delivered_number(&server);
        light.dispatch(&client, &()).expect("it is dispatched");
        let last_started = ran_after.recv_timeout(CAP).expect("it runs");
        (last_started < last_fetched).then_some(()).ok_or((last_started, last_fetched))
    });
}

/// The payload of the main queue's newest pending task, or 0 if there is none.
fn last_delivered_number(server: &Server) -> usize {
    let script = "local pending = redis.pcall('XPENDING', KEYS[1], 'shop')
        local entry = pending[3] and redis.call('XRANGE', KEYS[1], pending[3], pending[3])[1]
        return entry and cjson.decode(entry[2][2]).payload or 0";
    server.command(&["EVAL", script, "1", "shop:queue"]).int() as usize
}

#[test]
fn a_fetch_from_several_queues_keeps_their_priorities() {
    let (server, proxy) = distant_server();
    NAMES.iter().for_each(|queue| fill(&server.url(), queue, 100));
    let (_runner, queues) = start(three_queues(&proxy.url()).strict_priority().workers(1));
    assert_eq!([(); 3].map(|()| shares(&queues, 100)), [[100, 0, 0], [0, 100, 0], [0, 0, 100]]);
}

#[test]
#[ignore = "slow"]
fn on_a_cluster_a_burst_of_long_tasks_gets_the_idle_workers_by_priority() {
    const WORKERS: usize = 30;
    let [node] = nodes();
    let proxy = Proxy::to(&node);
    proxy.delay(Duration::from_millis(5));
    let (began, queues) = unbounded();
    let work = move |context: &Context, queue: String| {
        began.send(queue).ok();
        context.sleep(CAP)
    };
    let builder =
        three_queues(&format!("redis-cluster://{}?ephemeral=true", proxy.address())).strict_priority();
    let builder = builder.call_limit(CAP).workers(WORKERS as u32);
    let _runner = builder.task("note", work).start().expect("it starts");
    let blocked = || node.command(&["CLIENT", "LIST"]).text().matches("flags=b").count();
    eventually(CAP, || (blocked() == NAMES.len()).then_some(()).ok_or("not all queues are watched"));

    proxy.hold();
    for queue in ["urgent", "bulk"] {
        fill(&node.cluster_url(), queue, 100);
    }
    proxy.delay(Duration::from_millis(5));
    // The watcher of `bulk` takes one task. The fetcher may take a few more before it has heard of the others.
    let [_, _, bulk] = shares(&queues, WORKERS);
    assert!(bulk <= 7, "{bulk}");
}

#[test]
fn a_broken_queue_holds_up_no_other_that_is_fetched_with_it() {
    let (server, proxy) = distant_server();
    server.command(&["SET", "shop:queue", "no stream"]);
    fill(&server.url(), "urgent", 5);
    fill(&server.url(), "bulk", 100);
    let (_runner, queues) = start(three_queues(&proxy.url()));
    assert_eq!(shares(&queues, 105), [5, 0, 100]);
}

#[test]
fn a_deleted_queue_that_may_not_be_created_again_holds_up_no_other() {
    let server = Server::start();
    let (failed, errors) = unbounded();
    let (_runner, queues) =
        start(three_queues(&server.url()).on_error(move |error| drop(failed.send(error.to_string()))));
    wait_until(|| server.command(&["CLIENT", "LIST"]).text().contains("flags=b"));

    // The fetcher's read ends with an error that does not say which queue it concerns.
    server.command(&["ACL", "SETUSER", "default", "-xgroup"]);
    server.command(&["DEL", "shop:bulk"]);
    wait_until(|| errors.try_iter().any(|error| error.contains("create the group")));

    fill(&server.url(), "urgent", 1);
    assert_eq!(shares(&queues, 1), [1, 0, 0]);
}

#[test]
fn an_urgent_task_goes_before_bulk_tasks_that_were_handed_back() {
    let server = Server::start();
    fill(&server.url(), "bulk", 5);
    let sleeps = three_queues(&server.url()).task("note", |context: &Context, _: String| context.sleep(CAP));
    let first = sleeps.interrupt_after(Duration::ZERO).start().expect("it starts");
    eventually(CAP, || (first.activity().busy == 5).then_some(()).ok_or("they have not begun"));
    first.stop(CAP).expect("it stops");
    let (ran, queues) = bounded(0);
    let builder = three_queues(&server.url()).strict_priority().workers(1);
    let second =
        builder.task("note", move |_: &Context, queue: String| ran.send(queue)).start().expect("it starts");
    eventually(CAP, || (second.activity().busy == 1).then_some(()).ok_or("none has begun"));
    fill(&server.url(), "urgent", 1);
    assert_eq!((shares(&queues, 4), shares(&queues, 2)), ([1, 0, 3], [0, 0, 2]));
}

#[test]
fn an_instance_serves_only_its_queues_and_retries_stay_in_theirs() {
    let server = Server::start();
    NAMES.iter().for_each(|queue| fill(&server.url(), queue, 1));
    let (ran, runs) = unbounded();
    let builder = TaskRunner::builder(server.url(), "shop")
        .call_limit(CAP)
        .queue(Queue::default().weight(0))
        .add_queue("bulk");
    let builder =
        builder.task(Task::new("note").retries(1).backoff(|_| Duration::ZERO), move |_, queue: String| {
            ran.send(queue).ok();
            Err("no luck")
        });
    let runner = builder.start().expect("it starts");
    assert_eq!(shares(&runs, 2), [0, 0, 2]);
    eventually(CAP, || (runner.activity().dead_letters == 1).then_some(()).ok_or("no dead letter"));
    let lengths = ["urgent", "queue", "bulk", "bulk:dead"]
        .map(|name| server.command(&["XLEN", &format!("shop:{name}")]).int());
    assert_eq!(lengths, [1, 1, 0, 1]);
}

#[test]
fn a_broken_queue_holds_up_no_other_and_ten_queues_need_no_more_connections() {
    let fixture = QueueFixture::new("ten");
    let (runner, queues) =
        start((1..10).fold(fixture.builder(), |builder, number| {
            builder.add_queue(Queue::new("q", number.to_string()))
        }));
    runner.elector().wait_for_leadership(CAP).expect("it leads");
    fixture.server.command(&["SET", "q:1", "no stream"]);
    fixture.wait_for_error(ErrorKind::Permanent, "\"q:1\"");
    for stream in (2..10).map(|number| format!("q:{number}")) {
        fixture.server.command(&[
            "XADD",
            &stream,
            "*",
            "payload",
            &format!(r#"{{"task_name":"note","payload":"{stream}"}}"#),
        ]);
        assert_eq!(queues.recv_timeout(CAP), Ok(stream));
    }
    assert!(fixture.server.command(&["CLIENT", "LIST"]).text().matches("name=taskrunner").count() <= 6);
}

#[test]
fn a_node_that_hangs_costs_the_queues_of_other_nodes_nothing() {
    let nodes = nodes::<2>();
    let url = format!("redis-cluster://{},{}?ephemeral=true", nodes[0].address(), nodes[1].address());
    let node_of = |name: &str| {
        usize::from(nodes[0].command(&["CLUSTER", "KEYSLOT", &format!("shop:{name}")]).int() >= 8192)
    };
    let (hung, healthy) = (node_of("queue"), 1 - node_of("queue"));
    let other =
        (0..).map(|number: u32| number.to_string()).find(|name| node_of(name) == healthy).expect("some name");
    let task = Task::new("note").reservation_timeout(Duration::from_millis(50));
    let builder = TaskRunner::builder(&url, "shop").add_queue(&*other).call_limit(CAP);
    let runner = builder
        .task(task.clone(), |context: &Context, (): ()| context.sleep(3 * CAP))
        .start()
        .expect("it starts");
    let clients = ["queue", &other]
        .map(|name| Client::builder(&url, "shop").queue(name.into()).connect().expect("valid options"));
    clients.iter().for_each(|client| _ = task.dispatch(client, &()).expect("it is dispatched"));
    // Each queue's connections have found their node by the time it has had heartbeats.
    let has_heartbeats = |node: &Server| node.executes("xclaim", 6);
    nodes.iter().for_each(has_heartbeats);
    nodes[hung].freeze();
    has_heartbeats(&nodes[healthy]);
    nodes[healthy].command(&["XADD", &format!("shop:{other}"), "*", "payload", r#"{"task_name":"note"}"#]);
    eventually(CAP, || (runner.activity().busy == 3).then_some(()).ok_or("it has not begun"));
    nodes[hung].thaw();
}

#[test]
fn a_pause_survives_a_restart_and_ends_even_without_a_notification() {
    let server = Server::start();
    server.command(&["SET", "shop:urgent:paused:shop", "0"]);
    NAMES.iter().for_each(|queue| fill(&server.url(), queue, 5));
    let (_runner, queues) = start(three_queues(&server.url()).strict_priority());
    assert_eq!(shares(&queues, 10), [0, 5, 5]);
    // An urgent task would go before this one.
    fill(&server.url(), "bulk", 1);
    assert_eq!(shares(&queues, 1), [0, 0, 1]);
    server.command(&["DEL", "shop:urgent:paused:shop"]);
    assert_eq!(shares(&queues, 5), [5, 0, 0]);
}

#[test]
fn queues_that_make_no_sense_are_refused() {
    let builder = || TaskRunner::builder("redis://127.0.0.1:1", "shop");
    for (builder, expected) in [
        (builder().add_queue("shop:queue"), "\"queue\" is given twice"),
        (builder().add_queue("urgent").strict_priority(), "both have weight 1"),
        (builder().queue(Queue::default().weight(0)), "every queue has weight 0"),
        (builder().add_queue(""), "name is empty"),
        (builder().add_queue(Queue::named("a").reclaim_delay(Duration::ZERO)), "reclaim_delay"),
    ] {
        let error = builder.start().expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}
