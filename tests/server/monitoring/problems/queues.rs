//! Each place where a task can wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use harness::dashboard::Dashboard;
use harness::electors::leads;
use harness::{CAP, Proxy, eventually, wait_until};
use taskrunner::election::{Elector, Strict};
use taskrunner::runner::{Context, Queue, Retry, Schedule, Task, TaskRunner};

use super::{HOUR, Shop, completes, hang_on_zero, succeed};

#[test]
fn a_hung_task_that_holds_a_limit_is_named_with_the_wait_behind_it() {
    let (shop, sync) = (Shop::new(), Task::<u32>::new("sync").concurrency(1));
    let runner = shop.instance().host("web-7").task(&sync, hang_on_zero).start().expect("it starts");
    let hung = sync.dispatch_many(&shop.client, 0..=50).remove(0).expect("an id");
    let problem = shop.reports("blocked", &["running on web-7", "1 at a time", "holds back 50 tasks"]);
    assert_eq!((&problem["task_id"], &problem["severity"]), (&hung.clone().into(), &"warning".into()));
    assert!(shop.problems("").is_empty(), "a minute has not passed");

    let metric = |name: &str| {
        let page = runner.metrics();
        page.lines().find_map(|line| line.strip_prefix(name)?.rsplit(' ').next()?.parse::<f64>().ok())
    };
    assert!(metric("taskrunner_queue_longest_limited_wait_seconds{") >= Some(1.0));
    assert_eq!(metric("taskrunner_queue_longest_wait_seconds{"), Some(0.0));
    let task = shop.client.inspector().task("queue", &hung).expect("a reply").expect("the task");
    assert!(task.started >= task.since && task.since.is_some());
    shop.look_and_cancel(&problem);
    shop.recovers();
    completes(&runner, 50);
}

#[test]
#[ignore = "slow"]
fn one_blocked_key_is_found_among_many_and_is_critical_if_its_task_is_usually_quick() {
    let shop = Shop::new();
    // The key of 0 comes last, after 300 that wait for their rate.
    let slow = Task::<u32>::new("report").rate_limit_by(1, HOUR, u32::to_string);
    let sync = Task::<u32>::new("sync").concurrency_by(2, |number| (number % 1000).to_string());
    let _runner = shop.instance().task(&slow, succeed).task(&sync, hang_on_zero).start().expect("it starts");
    assert!(slow.dispatch_many(&shop.client, (0..300).chain(0..300)).iter().all(Result::is_ok));
    assert!(sync.dispatch_many(&shop.client, [1, 0, 0, 1000]).iter().all(Result::is_ok));
    let problem = shop.reports("blocked", &["critical", "longest recent success", "2 at a time per key"]);
    assert_eq!(shop.problems("--stuck-after 1s").len(), 1, "a rate's backlog is no problem");
    shop.look_and_cancel(&problem);
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn a_hung_run_does_not_make_the_next_one_look_normal() {
    let (shop, sync) = (Shop::new(), Task::<u32>::new("sync").concurrency(1));
    let runner = shop.instance().task(&sync, hang_on_zero).start().expect("it starts");
    let ids = Vec::from_iter(sync.dispatch_many(&shop.client, [1, 0, 0, 2]).into_iter().flatten());
    for hung in &ids[1..3] {
        let problem = shop.reports("blocked", &[hung, "critical"]);
        assert!(problem["cause"].as_str().is_some_and(|it| it.contains("ms. The limit")), "{problem}");
        shop.look_and_cancel(&problem);
    }
    shop.recovers();
    completes(&runner, 2);
}

#[test]
#[ignore = "slow"]
fn a_long_run_within_its_timeout_blocks_nothing() {
    let (shop, export) = (Shop::new(), Task::<u32>::new("export").concurrency(1).timeout(HOUR));
    let _runner = shop.instance().task(&export, hang_on_zero).start().expect("it starts");
    let id = export.dispatch_many(&shop.client, [0, 0]).remove(0).expect("an id");
    eventually(CAP, || {
        shop.client.inspector().task("queue", &id).expect("a reply").and_then(|it| it.started).ok_or(())
    });
    shop.has_no_problem();
}

#[test]
#[ignore = "slow"]
fn a_failing_task_that_keeps_its_turn_is_named() {
    let shop = Shop::new();
    let sync = Task::<u32>::new("sync").concurrency_by(1, |_| "key".to_owned()).backoff(|_| HOUR);
    let fail_once = |context: &Context, number: u32| {
        if number == 0 && context.attempt() == 1 { Err("no route") } else { Ok(()) }
    };
    let runner = shop.instance().task(&sync, fail_once).start().expect("it starts");
    let failed = sync.dispatch_many(&shop.client, 0..3).remove(0).expect("an id");
    shop.reports("blocked", &[&failed, "keeps its turn until its retry in 59m"]);
    shop.recovers();
    completes(&runner, 3);
}

#[test]
#[ignore = "slow"]
fn a_task_that_keeps_postponing_itself_blocks_its_limit() {
    let (shop, sync) = (Shop::new(), Task::<u32>::new("sync").concurrency(1));
    let postpone =
        |_: &Context, number: u32| if number == 0 { Err(Retry::postpone(HOUR / 1800)) } else { Ok(()) };
    let runner = shop.instance().task(&sync, postpone).start().expect("it starts");
    assert!(sync.dispatch_many(&shop.client, 0..3).iter().all(Result::is_ok));
    // That is longer than each postponement.
    let problem = eventually(CAP, || shop.problems("--stuck-after 3s").pop().ok_or("none"));
    assert_eq!(problem["kind"], "blocked");
    shop.paste_everything();
    assert_eq!(shop.client.stats().expect("stats").limited, 2, "it keeps its turn");
    shop.client.cancel(problem["task_id"].as_str().expect("an id")).expect("a reply");
    shop.recovers();
    completes(&runner, 2);
}

#[test]
#[ignore = "slow"]
fn a_task_that_ignores_its_cancellation_needs_a_restart() {
    let (shop, (release, held)) = (Shop::new(), crossbeam_channel::bounded::<()>(0));
    let (begin, begins) = crossbeam_channel::unbounded();
    let ignore = move |_: &Context, _: u32| begin.send(()).map(|()| _ = held.recv_timeout(4 * CAP));
    let _runner = shop.instance().host("web-7").task("export", ignore).start().expect("it starts");
    let id = shop.client.dispatch("export", &0).expect("an id");
    begins.recv_timeout(CAP).expect("it runs");
    shop.client.cancel(&id).expect("a reply");
    assert!(shop.reports("hung", &["ignores its cancellation", "Restart web-7"])["command"].is_null());
    drop(release);
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn a_task_that_outlives_its_instances_is_named() {
    let shop = Shop::new();
    let id = orphans(&shop, 1, "3").remove(0);
    let _runner = shop.instance().task("export", hang_on_zero).start().expect("it starts");
    shop.look_and_cancel(&shop.reports("crashing", &[&id, "delivered 4 times"]));
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn healthy_traffic_hides_neither_a_task_that_always_fails_nor_an_unreadable_payload() {
    let (shop, is_fixed) = (Shop::new(), Arc::<AtomicBool>::default());
    let works = Arc::clone(&is_fixed);
    let sync = Task::new("sync").backoff(|attempt| if attempt == 1 { Duration::ZERO } else { HOUR });
    let send = move |_: &Context, _: u32| works.load(Ordering::SeqCst).then_some(()).ok_or("no route");
    let runner = shop.instance().task(sync, send).task("mail", succeed).start().expect("it starts");
    for (task, count) in [("mail", 200), ("sync", 30)] {
        assert!(shop.client.dispatch_many(task, 0..count).iter().all(Result::is_ok));
    }
    let unreadable = shop.client.dispatch("mail", "text").expect("an id");
    shop.look_and_cancel(&shop.reports("unhandled", &[&unreadable, "does not fit the handler of mail"]));
    shop.reports("failing", &["every run of sync", "no route"]);
    is_fixed.store(true, Ordering::SeqCst);
    shop.recovers();
    completes(&runner, 230);
}

#[test]
#[ignore = "slow"]
fn a_hung_task_is_reported_although_nothing_waits_for_it() {
    let shop = Shop::new();
    let builder = shop.instance().hung_after(Duration::from_secs(1));
    let _runner = builder.task("export", hang_on_zero).start().expect("it starts");
    let id = shop.client.dispatch("export", &0).expect("an id");
    shop.reports("hung", &[&id, "(export)", "give the task a timeout"]);
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn waiting_tasks_are_reported_while_their_queue_is_paused_unserved_or_busy() {
    let shop = Shop::new();
    let _main = shop.instance().start().expect("it starts");
    let (odd, export) = ("a b:-it's; exit 7", Task::<u32>::new("export"));
    assert!(export.clone().queue(odd).dispatch_many(&shop.client, [0, 1]).iter().all(Result::is_ok));
    shop.reports("no_workers", &["critical", "2 unfinished tasks", "Start an instance"]);
    shop.keeps_reporting("no_workers");

    shop.client.inspector().pause(odd).expect("it pauses");
    let instance =
        || shop.instance().queue(Queue::named(odd)).workers(1).batch(1).task(&export, hang_on_zero).start();
    let _busy = instance().expect("it starts");
    shop.reports("paused", &["2 tasks are waiting"]);
    shop.paste_everything();
    shop.reports("backlog", &["too much for 1 worker", "Add workers"]);
    shop.keeps_reporting("backlog");
    let second = instance().expect("it starts");
    shop.recovers();
    completes(&second, 1);
}

#[test]
#[ignore = "slow"]
fn a_long_task_that_a_deploy_has_just_handed_back_is_no_backlog() {
    let shop = Shop::new();
    let instance =
        || shop.instance().workers(1).batch(1).task("export", hang_on_zero).start().expect("it starts");
    let _busy = instance();
    // Their ids make them decades old.
    let add = |id| {
        shop.server.command(&["XADD", "shop:queue", id, "payload", r#"{"task_name":"export","payload":0}"#])
    };
    add("1-0");
    shop.wait_until(|stats| stats.running == 1);
    let old = instance();
    add("2-0");
    eventually(CAP, || (old.activity().busy == 1).then_some(()).ok_or("it is idle"));
    old.stop(CAP).expect("it stops");
    shop.wait_until(|stats| stats.longest_wait > Some(HOUR));
    assert!(shop.problems("").iter().all(|problem| problem["kind"] != "backlog"));
    shop.reports("backlog", &["1 task is waiting"]);
}

#[test]
#[ignore = "slow"]
fn a_stall_names_a_task_to_cancel() {
    let shop = Shop::new();
    for (id, number) in [("1-0", 0), ("2-0", 1)] {
        let message = format!(r#"{{"task_name":"export","payload":{number}}}"#);
        shop.server.command(&["XADD", "shop:queue", id, "payload", &message]);
    }
    let runner = shop.instance().workers(1).batch(1).task("export", hang_on_zero).start().expect("it starts");
    shop.look_and_cancel(&shop.reports("stalled", &["warning", "One is export", "show 1-0"]));
    shop.recovers();
    completes(&runner, 1);
}

#[test]
#[ignore = "slow"]
fn a_queue_whose_capped_workers_all_hang_is_stalled() {
    let shop = Shop::new();
    for (id, number) in [("1-0", 0), ("2-0", 0), ("3-0", 1)] {
        let message = format!(r#"{{"task_name":"export","payload":{number}}}"#);
        shop.server.command(&["XADD", "shop:queue", id, "payload", &message]);
    }
    let capped = shop.instance().queue(Queue::named("queue").max_workers(2));
    let runner = capped.task("export", hang_on_zero).start().expect("it starts");
    shop.look_and_cancel(&shop.reports("stalled", &["none of its running tasks", "One is export"]));
    completes(&runner, 1);
}

#[test]
#[ignore = "slow"]
fn one_long_task_in_a_capped_queue_is_critical_only_after_stuck_after() {
    let shop = Shop::new();
    // Five quick successes make the sixth run unusual. The seventh task waits behind it, and its id makes it decades old.
    for (id, number) in (1..).zip([1, 1, 1, 1, 1, 0, 1]) {
        let message = format!(r#"{{"task_name":"export","payload":{number}}}"#);
        shop.server.command(&["XADD", "shop:queue", &format!("{id}-0"), "payload", &message]);
    }
    let capped = shop.instance().queue(Queue::named("queue").max_workers(1));
    let runner = capped.task("export", hang_on_zero).start().expect("it starts");
    completes(&runner, 5);

    shop.reports("stalled", &["critical", "none of its running tasks"]);
    let (status, text, _) = shop.shell("taskrunner problems --critical --stuck-after 10m");
    assert_eq!(status, 0, "{text}");
}

#[test]
#[ignore = "slow"]
fn tasks_that_die_for_lack_of_a_handler_are_failing_until_they_have_run() {
    const LET_HOURS_PASS: &str = "for _, row in ipairs(redis.call('XPENDING', KEYS[1], 'shop', '-', '+', 9)) do \
        redis.call('XCLAIM', KEYS[1], 'shop', row[2], 0, row[1], 'IDLE', 36000000, 'JUSTID') end";
    let shop = Shop::new();
    let broken = shop.instance().task("sync", succeed).start().expect("it starts");
    assert!(shop.client.dispatch_many("mail", 0..3).iter().all(Result::is_ok));
    shop.wait_until(|stats| stats.unhandled == 3);
    broken.stop(CAP).expect("it stops");
    shop.server.command(&["EVAL", LET_HOURS_PASS, "1", "shop:queue"]);

    let _broken = shop.instance().task("sync", succeed).start().expect("it starts");
    shop.wait_until(|stats| stats.dead_letters == 3);
    shop.reports("failing", &["critical", "no instance has their handler", "reaches further back"]);

    let fixed = shop.instance().task("mail", succeed).start().expect("it starts");
    shop.recovers();
    completes(&fixed, 3);
}

#[test]
fn failing_dead_and_unhandled_tasks_are_reported_until_they_have_run_or_are_deleted() {
    let (shop, is_fixed) = (Shop::with_old_letters(), Arc::<AtomicBool>::default());
    let works = Arc::clone(&is_fixed);
    let send = move |_: &Context, _: u32| works.load(Ordering::SeqCst).then_some(()).ok_or("no route");
    let runner = shop
        .instance()
        .task(Task::new("sync").backoff(|_| HOUR), send.clone())
        .task(Task::new("mail").retries(0), send)
        .start()
        .expect("it starts");
    assert!(shop.client.dispatch_many("sync", 0..10).iter().all(Result::is_ok));
    for task in ["mail", "typo"] {
        shop.client.dispatch(task, &1).expect("an id");
    }
    shop.reports("failing", &["10 of 10 runs failed", "\"no route\""]);
    shop.reports("dead_letters", &["The latest is mail", "\"no route\""]);
    let unhandled = shop.reports("unhandled", &["1 task without a handler", "such as typo"]);
    is_fixed.store(true, Ordering::SeqCst);
    shop.pastes_until(|left| matches!(left, [only] if only["kind"] == "unhandled"));
    completes(&runner, 11);

    assert_eq!(shop.shell(&format!("{} --yes", unhandled["command"].as_str().expect("a command"))).0, 0);
    shop.has_no_problem();
    shop.has_only_unrelated_letters(3);
}

#[test]
#[ignore = "slow"]
fn delayed_tasks_and_retries_are_reported_while_no_instance_runs() {
    let (shop, sync) = (Shop::new(), Task::<u32>::new("sync").backoff(|_| HOUR));
    let runner =
        shop.instance().task(&sync, |_: &Context, _: u32| Err("no route")).start().expect("it starts");
    sync.dispatch(&shop.client, &1).expect("an id");
    shop.wait_until(|stats| stats.failing == 1 && stats.leader.is_some());
    runner.stop(CAP).expect("it stops");
    shop.client.retry_now(None).expect("a count");
    sync.dispatch_after(&shop.client, &2, Duration::from_millis(1)).expect("it is stored");
    shop.reports("overdue", &["overdue delayed tasks", "no leader", "Start an instance"]);
    shop.reports("no_workers", &["1 unfinished task"]);
    shop.keeps_reporting("overdue");
    let runner = shop.instance().task(&sync, succeed).start().expect("it starts");
    shop.recovers();
    completes(&runner, 2);
}

#[test]
#[ignore = "slow"]
fn delayed_tasks_run_once_a_leader_that_does_not_move_them_has_resigned() {
    let shop = Shop::new();
    let stranger = Elector::builder(shop.server.url(), "shop").name("db-1").ttl(Duration::from_secs(4));
    let stranger = stranger.wait(CAP).start().expect("it starts");
    leads(&stranger);
    let runner = shop.instance().task("mail", succeed).start().expect("it starts");
    shop.client.dispatch_after("mail", &1, Duration::from_millis(1)).expect("it is stored");
    shop.reports("overdue", &["db-1, has not moved them", "taskrunner resign"]);
    shop.recovers();
    completes(&runner, 1);
}

#[test]
#[ignore = "slow"]
fn a_schedule_is_reported_while_it_is_paused_or_redis_is_full() {
    let (shop, schedule) = (Shop::new(), Schedule::every(Duration::from_secs(1)).name("often"));
    let _runner =
        shop.instance().task("tick", succeed).periodic("tick", &1, schedule).start().expect("it starts");
    eventually(CAP, || shop.client.pause_schedule("often"));
    shop.reports("paused_schedule", &["Schedule often adds no tasks"]);
    shop.recovers();

    shop.server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    shop.reports("server", &["critical", "Raise maxmemory"]);
    shop.reports("overdue", &["Schedule often is late. Redis is full."]);
    assert!(shop.shell("taskrunner queue stats --group shop").1.contains("at or near its memory limit"));
    shop.keeps_reporting("server");
    shop.server.command(&["CONFIG", "SET", "maxmemory", "0"]);
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn a_batch_is_reported_if_a_member_is_lost_or_it_is_never_sealed() {
    let (shop, step) = (Shop::new(), Task::<u32>::new("step"));
    let runner = shop.instance().task(&step, succeed).start().expect("it starts");
    let mut batch = shop.client.batch(&step, &0).expect("a batch");
    batch.add(step.clone().queue("other"), &1).and(batch.seal()).expect("it is sealed");
    shop.server.command(&["DEL", "shop:other"]);
    shop.reports("stuck_batch", &["critical", "waits for 1 task that no queue has"]);
    // Only once, because each cancellation starts the search for the members again.
    shop.paste_everything();
    completes(&runner, 1);
    shop.has_no_problem();

    let unsealed = shop.client.batch(&step, &0).expect("a batch");
    shop.has_no_problem();
    // Among more results than one look reads.
    let backdate = "for i = 1, 600 do redis.call('ZADD', KEYS[1], redis.call('TIME')[1] * 1000 + 60000, 'result:' .. i) end \
        redis.call('ZINCRBY', KEYS[1], -601000, ARGV[1])";
    shop.server.command(&[
        "EVAL",
        backdate,
        "1",
        "shop:queue:expiries:shop",
        &format!("final:{}", unsealed.id()),
    ]);
    shop.look_and_cancel(&shop.reports("stuck_batch", &["warning", unsealed.id(), "was never sealed"]));
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn the_report_of_a_batch_that_has_lost_an_add_or_its_seal_names_a_failover() {
    let (shop, step) = (Shop::new(), Task::<u32>::new("step"));
    let _runner = shop.instance().task(&step, succeed).start().expect("it starts");
    let mut batch = shop.client.batch(&step, &0).expect("a batch");
    batch.add(step.clone().queue("other"), &1).expect("an id");
    // This is what a replica has that has missed the seal, ten minutes later.
    shop.server.command(&[
        "ZINCRBY",
        "shop:queue:expiries:shop",
        "-601000",
        &format!("final:{}", batch.id()),
    ]);
    shop.reports("stuck_batch", &["warning", "was never sealed", "failover"]);

    batch.seal().expect("it is sealed");
    shop.server.command(&["DEL", "shop:other"]);
    shop.reports("stuck_batch", &["critical", "no queue has", "failover"]);
}

#[test]
#[ignore = "slow"]
fn older_batches_that_were_never_sealed_do_not_hide_one_that_has_lost_a_member() {
    let (shop, step) = (Shop::new(), Task::<u32>::new("step"));
    let _runner = shop.instance().task(&step, succeed).start().expect("it starts");
    let backdate = |id: &str, ms: &str| {
        shop.server.command(&["ZINCRBY", "shop:queue:expiries:shop", ms, &format!("final:{id}")]);
    };
    // A check reads five of these.
    let unsealed = [(); 6].map(|()| shop.client.batch(&step, &0).expect("a batch"));
    for batch in &unsealed {
        backdate(batch.id(), "-700000");
    }
    let mut batch = shop.client.batch(&step, &0).expect("a batch");
    let id = batch.id().to_owned();
    batch.add(step.clone().queue("other"), &1).and(batch.seal()).expect("it is sealed");
    backdate(&id, "-100000");
    // Its member is only waiting.
    shop.reports("stuck_batch", &["warning", "was never sealed"]);

    shop.server.command(&["DEL", "shop:other"]);
    let problem = shop.reports("stuck_batch", &["stuck batches"]);
    assert!(problem["severity"] == "critical" && problem["command"].to_string().contains(&id), "{problem}");
}

#[test]
#[ignore = "slow"]
fn an_outbox_is_reported_while_its_target_refuses_it() {
    let shop = Shop::new();
    shop.server.command(&["SET", "shop:other", "not a stream"]);
    let follow = |context: &Context, _: u32| context.then(Task::<u32>::new("last").queue("other"), &1);
    let _runner = shop.instance().task("first", follow).start().expect("it starts");
    shop.client.dispatch("first", &1).expect("an id");
    shop.reports("overdue", &["overdue follow-ups or batch counts", "does not take them"]);
    shop.reports("unreadable", &["shop / other", "no other program uses them"]);
    shop.keeps_reporting("unreadable");
    shop.server.command(&["DEL", "shop:other"]);
    let other =
        shop.instance().queue(Queue::named("other")).task("last", succeed).start().expect("it starts");
    shop.recovers();
    completes(&other, 1);
}

/// Leaves tasks with a dead instance, each after this many deliveries. Returns their ids.
pub(super) fn orphans(shop: &Shop, count: usize, deliveries: &str) -> Vec<String> {
    let ids = Vec::from_iter(shop.client.dispatch_many("export", vec![0; count]).into_iter().flatten());
    shop.server.command(&["XGROUP", "CREATE", "shop:queue", "shop", "0"]);
    shop.server.command(&["XREADGROUP", "GROUP", "shop", "shop_dead_1", "STREAMS", "shop:queue", ">"]);
    for id in &ids {
        let claim = format!("XCLAIM shop:queue shop shop_dead_1 0 {id} IDLE 60000 RETRYCOUNT {deliveries}");
        shop.server.command(&Vec::from_iter(claim.split(' ')));
    }
    ids
}

#[test]
#[ignore = "slow"]
fn none_of_several_suspects_is_blamed_even_if_it_is_the_last_one_left() {
    let shop = Shop::new();
    let ids = orphans(&shop, 3, "3");
    let _runner = shop.instance().workers(200).task("export", hang_on_zero).start().expect("it starts");
    let named = Vec::from_iter(ids.iter().map(|id| format!("{id} (export, 4 deliveries)")));
    let several = shop.reports("crashing", &[&named[0], &named[1], &named[2]]);
    assert!(ids[1..].iter().all(|id| shop.client.cancel(id).is_ok()));
    shop.wait_until(|stats| stats.length == 1);
    for problem in [several, shop.reports("crashing", &[&named[0]])] {
        assert!(problem["task_id"].is_null() && problem["command"].is_null(), "{problem}");
    }
}

#[test]
#[ignore = "slow"]
fn a_suspect_is_not_blamed_for_the_crashes_of_a_task_that_was_cancelled() {
    let shop = Shop::new();
    let ids = orphans(&shop, 2, "3");
    shop.client.cancel(&ids[0]).expect("a reply");
    // It is reclaimed only after the cancelled task has ended.
    let set_idle = |ms| {
        let claim = format!("XCLAIM shop:queue shop shop_dead_1 0 {} IDLE {ms} JUSTID", ids[1]);
        shop.server.command(&Vec::from_iter(claim.split(' ')))
    };
    set_idle(0);
    let _runner = shop.instance().task("export", hang_on_zero).start().expect("it starts");
    shop.wait_until(|stats| stats.length == 1);
    set_idle(60_000);
    // Its start, which counts a delivery, comes after the record of the other suspect.
    let started = format!("{} (export, 4 deliveries)", ids[1]);
    assert!(shop.reports("crashing", &[&started])["command"].is_null());
}

#[test]
#[ignore = "slow"]
fn a_suspect_is_blamed_once_four_crashes_in_a_row_have_pointed_to_it() {
    let shop = Shop::new();
    let _leader = shop.instance().queue(Queue::named("other")).start().expect("it starts");
    let ids = orphans(&shop, 2, "8");
    let excuse = |record| {
        shop.server.command(&["HSET", "shop:queue:records:shop", &format!("crashes:{}", ids[1]), record])
    };
    excuse("8 4");
    assert!(shop.reports("crashing", &[&ids[0], &ids[1]])["command"].is_null());
    excuse("8 3");
    assert_eq!(shop.reports("crashing", &["queue cancel"])["task_id"], ids[1]);
}

#[test]
#[ignore = "slow"]
fn replacements_hide_neither_a_missing_handler_nor_an_unreadable_payload() {
    let shop = Shop::new();
    let task = |name| Task::<String>::new(name).coalesce_by(String::clone);
    let changed = Task::new("mail").coalesce_by(u32::to_string);
    let _runner = shop.instance().task(changed, succeed).start().expect("it starts");
    let mut unreported = vec!["without a handler", "unreadable payloads"];
    eventually(CAP, || {
        for name in ["sync", "mail"] {
            task(name).dispatch(&shop.client, "key").expect("an id");
        }
        shop.wait_until(|stats| stats.unhandled == 1 && stats.failing == 1);
        let snapshot = shop.client.inspector().snapshot().expect("a snapshot");
        let problems = snapshot.stuck_after(Duration::from_secs(2)).problems();
        unreported.retain(|words| !problems.iter().any(|problem| problem.summary.contains(words)));
        unreported.is_empty().then_some(()).ok_or(unreported.clone())
    });
}

#[test]
#[ignore = "slow"]
fn new_dead_letters_are_dated_from_the_first() {
    let shop = Shop::new();
    let _runner = shop.instance().start().expect("it starts");
    let first = (UNIX_EPOCH.elapsed().expect("a time") - HOUR / 2).as_secs() * 1000;
    for id in ["1", &first.to_string(), "*"] {
        shop.server.command(&["XADD", "shop:queue:dead", id, "payload", "{}"]);
    }
    assert_eq!(shop.reports("dead_letters", &[])["since_us"], first * 1000);
}

#[test]
#[ignore = "slow"]
fn the_advice_the_dry_run_and_the_requeue_agree_about_superseded_letters() {
    let (shop, sync) =
        (Shop::new(), Task::<u32>::new("sync").coalesce_by(|number| (number % 10).to_string()));
    let fail_below_ten =
        |_: &Context, number: u32| if number < 10 { Err(Retry::never("down")) } else { Ok(()) };
    let runner = shop.instance().task(&sync, fail_below_ten).start().expect("it starts");
    let run = |number| {
        sync.dispatch(&shop.client, &number).expect("an id");
        shop.wait_until(|stats| stats.length == 0);
    };
    [0, 1, 2, 11, 12].into_iter().for_each(run);
    let problem = shop.reports("dead_letters", &[]);
    let requeue =
        |options| shop.shell(&format!("{} {options}", problem["command"].as_str().expect("a command"))).1;
    assert!(requeue("--dry-run").starts_with("would requeue 1 dead letter\n"));

    run(10);
    shop.has_no_problem();
    runner.stop(CAP).expect("it stops");
    for (options, words) in [
        ("--dry-run", ["would requeue 0", "would skip 3 dead letters, because"]),
        ("", ["requeued 0", "skipped 3 dead letters, because"]),
        ("--format json", [r#""requeued":0"#, r#""superseded":[""#]),
    ] {
        let out = requeue(options);
        assert!(words.iter().all(|word| out.contains(word)), "{out}");
    }
}

#[test]
#[ignore = "slow"]
fn a_suspect_is_shown_with_its_crashes_and_their_hosts() {
    let shop = Shop::new();
    let id = orphans(&shop, 1, "3").remove(0);
    let start_on = |host| {
        let proxy = Proxy::to(&shop.server);
        let builder =
            TaskRunner::builder(proxy.url(), "shop").host(host).interrupt_after(Duration::from_millis(1));
        let (begin, begins) = crossbeam_channel::unbounded();
        let hang = move |context: &Context, number| {
            begin.send(()).ok();
            hang_on_zero(context, number)
        };
        let runner = builder.task("export", hang).start().expect("it starts");
        begins.recv_timeout(CAP).expect("it runs");
        (proxy, runner)
    };
    for host in ["web-1", "web-2"] {
        // It loses Redis before it can hand the task back.
        let (proxy, runner) = start_on(host);
        drop(proxy);
        runner.stop(Duration::ZERO).ok();
        shop.server.command(&[
            "XCLAIM",
            "shop:queue",
            "shop",
            "shop_dead_1",
            "0",
            &id,
            "IDLE",
            "60000",
            "JUSTID",
        ]);
    }
    let _last = start_on("web-3");
    let crashes = "5 crashes, the latest on web-1 and then web-2";
    let problem = shop.reports("crashing", &[&id, crashes, "now on web-3"]);
    assert!(shop.shell(problem["command"].as_str().expect("a command")).1.contains(crashes));
    let dashboard = Dashboard::start(&shop.server.url(), None, &[]);
    dashboard.shows(&format!("/task?group=shop&queue=queue&id={id}"), &[crashes]);
}

#[test]
#[ignore = "slow"]
fn strict_mode_does_not_excuse_a_queue_without_an_append_only_file() {
    let shop = Shop::new();
    let strict = Strict::replicas(0).longest_ttl(Duration::from_secs(5));
    let _runner = shop.instance().election(move |it| it.strict(strict)).start().expect("it starts");
    shop.wait_until(|stats| stats.leader.is_some());
    shop.has_no_problem();
    shop.server.command(&["CONFIG", "SET", "appendonly", "no"]);
    let problem = shop.reports("server", &["warning", "can lose tasks", "CONFIG SET appendonly yes"]);
    assert!(!problem["advice"].to_string().contains("strict"), "{problem}");
    shop.server.command(&["CONFIG", "SET", "appendonly", "yes"]);
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn a_lost_subscription_is_an_error_only_if_subscribing_again_fails() {
    let (shop, (sender, errors)) = (Shop::new(), crossbeam_channel::unbounded());
    let _runner =
        shop.instance().on_error(move |error| _ = sender.send(error.to_string())).start().expect("it starts");
    // The runner and its elector have one each.
    let cut = || {
        wait_until(|| shop.server.command(&["CLIENT", "LIST", "TYPE", "pubsub"]).text().lines().count() == 2);
        shop.server.command(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    };
    cut();
    cut();
    shop.server.command(&["ACL", "SETUSER", "default", "-subscribe"]);
    shop.server.command(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    let first = errors.recv_timeout(CAP).expect("an error");
    assert!(first.contains("NOPERM"), "{first}");
}
