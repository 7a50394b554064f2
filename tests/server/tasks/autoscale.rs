//! `autoscale` on real runners. The rule has its own tests, in virtual time.

use std::ops::RangeInclusive;
use std::time::Duration;

use crossbeam_channel::{Sender, unbounded};
use harness::command_line::queue;
use harness::dashboard::Dashboard;
use harness::electors::key_of;
use harness::warnings::warnings;
use harness::{CAP, Reply, Server, in_own_process, run, wait_until};
use taskrunner::runner::{Builder, Context, ErrorKind, ProblemKind, Queue, Task, TaskRunner};

use super::capacity::have_workers;
use super::{client_at, on_server_and_cluster, runner_at};
use crate::guide::examples;

/// Two decisions, like a target of 10 s at the default pace.
const TARGET: Duration = Duration::from_millis(40);
/// The key that Go instances read and write.
const SHARED: &str = "taskrunner:g:worker_tuning_capacity";

/// A runner whose task `hang` lasts until the stop.
fn scaling(url: &str, workers: RangeInclusive<u32>) -> Builder {
    runner_at(url).autoscale(workers, TARGET).decide_every(Duration::from_millis(20)).task("hang", hang)
}

fn hang(context: &Context, (): ()) -> taskrunner::runner::TaskResult {
    Ok(context.sleep(10 * CAP)?)
}

fn dispatch(runner: &TaskRunner, task: &str, count: usize) {
    assert!(runner.client().dispatch_many(task, vec![(); count]).iter().all(Result::is_ok));
}

/// Starts a runner with this many running tasks that outlast a stop. Each message to the sender ends one.
fn with_long_tasks(builder: Builder, count: usize) -> (TaskRunner, Sender<()>) {
    let (started, starts) = unbounded();
    let (finish, finishes) = unbounded();
    let long = move |_: &Context, (): ()| {
        started.send(()).ok();
        finishes.recv_timeout(2 * CAP)
    };
    let runner = builder.task("long", long).start().expect("it starts");
    dispatch(&runner, "long", count);
    // A worker is busy before its handler starts, and until then a stop hands its task back.
    wait_until(|| starts.len() == count);
    (runner, finish)
}

/// Waits until the leader has made more decisions than it remembers. Each renews the shared key.
fn let_it_settle(server: &Server) {
    for _ in 0..15 {
        wait_until(|| server.command(&["DEL", SHARED]).int() == 1);
    }
}

#[test]
fn the_pool_grows_for_long_tasks_after_short_ones_keeps_its_busy_workers_and_returns_to_its_minimum() {
    on_server_and_cluster(|server, url| {
        let (finish, finishes) = unbounded::<()>();
        let runner = scaling(url, 2..=50)
            .measure_every(Duration::from_millis(30))
            .task("short", |_: &Context, (): ()| anyhow::Ok(()))
            .task("long", move |_: &Context, (): ()| finishes.recv_timeout(2 * CAP))
            .start()?;
        let has_length = |length| wait_until(|| runner.stats().is_ok_and(|stats| stats.length == length));
        dispatch(&runner, "short", 100);
        has_length(0);
        have_workers(&[&runner], &[2]);

        dispatch(&runner, "long", 30);
        let_it_settle(server);
        have_workers(&[&runner], &[30]);
        dispatch(&runner, "short", 1);
        has_length(30);

        (0..30).try_for_each(|_| finish.send(()))?;
        have_workers(&[&runner], &[2]);
        Ok(())
    });
}

#[test]
fn each_instance_keeps_to_its_own_bounds() {
    let server = Server::start();
    let leader = scaling(&server.url(), 1..=20).start().expect("it starts");
    wait_until(|| leader.is_leader());
    let narrow = scaling(&server.url(), 3..=5).start().expect("it starts");
    let bounded = scaling(&server.url(), 1..=20).max_workers(4).start().expect("it starts");
    let plain = runner_at(&server.url()).max_workers(15).task("hang", hang).start().expect("it starts");
    have_workers(&[&leader, &narrow, &bounded, &plain], &[1, 3, 1, 1]);
    dispatch(&leader, "hang", 200);
    have_workers(&[&leader, &narrow, &bounded, &plain], &[20, 5, 4, 15]);
}

#[test]
fn an_instance_that_only_finishes_its_tasks_gets_no_share_of_the_load() {
    let server = Server::start();
    let (old, finish) = with_long_tasks(scaling(&server.url(), 1..=50), 12);
    let new = scaling(&server.url(), 1..=50).start().expect("it starts");
    have_workers(&[&new], &[6]);

    std::thread::scope(|scope| {
        scope.spawn(|| old.stop(2 * CAP).expect("it stops"));
        have_workers(&[&new], &[12]);
        (0..12).try_for_each(|_| finish.send(())).expect("the tasks wait");
    });
}

#[test]
fn a_queue_whose_last_instance_is_finishing_lacks_workers_only_once_a_task_waits() {
    let server = Server::start();
    let (runner, finish) = with_long_tasks(scaling(&server.url(), 1..=2), 1);
    let client = client_at(&server.url());
    let lacks_workers = || {
        let snapshot = client.inspector().snapshot().expect("a reply").stuck_after(Duration::ZERO);
        snapshot.problems().iter().any(|problem| problem.kind == ProblemKind::NoWorkers)
    };

    std::thread::scope(|scope| {
        scope.spawn(|| runner.stop(2 * CAP).expect("it stops"));
        wait_until(|| client.stats().is_ok_and(|stats| stats.instances == 1 && stats.workers == 0));
        assert!(!lacks_workers());
        Task::<()>::new("long").dispatch(&client, &()).expect("it is dispatched");
        wait_until(lacks_workers);
        finish.send(()).expect("the task waits");
    });
}

#[test]
fn a_new_leader_continues_from_the_last_decision_of_rust_or_go() {
    let ours = ["HSET", "taskrunner:g:capacity", "token", "7", "sequence", "1", "workers", "17"];
    for earlier in [&ours[..], &["SET", SHARED, "17"]] {
        let server = Server::start();
        server.command(earlier);
        let runner = scaling(&server.url(), 2..=32).decide_every(CAP).start().expect("it starts");
        // Only this leader gives the key an expiry, and Go needs at least 20 s.
        wait_until(|| server.command(&["PTTL", SHARED]).int() > 20_000);
        assert_eq!(server.command(&["GET", SHARED]).text(), "17");
        have_workers(&[&runner], &[17]);
    }
}

#[test]
fn paused_capped_and_abandoned_queues_get_only_the_workers_that_they_can_use() {
    let server = Server::start();
    let gone = runner_at(&server.url()).add_queue("abandoned").start().expect("it starts");
    wait_until(|| gone.client().inspector().queue_names().is_ok_and(|names| names.len() == 2));
    gone.client().inspector().pause("queue").and(gone.stop(CAP)).expect("it pauses and stops");

    let builder = scaling(&server.url(), 1..=50).add_queue(Queue::named("capped").max_workers(3));
    let runner = builder.start().expect("it starts");
    for queue in ["queue", "abandoned", "capped"].repeat(20) {
        runner.client().prepare("hang").queue(queue).send(&()).expect("it is dispatched");
    }
    let_it_settle(&server);
    have_workers(&[&runner], &[3]);
}

#[test]
#[ignore = "slow"]
fn a_backlog_that_will_meet_a_long_target_causes_no_growth_and_no_warning() {
    in_own_process(|| {
        let logged = warnings();
        for maximum in [8, 2] {
            let server = Server::start();
            let builder =
                scaling(&server.url(), 2..=maximum).autoscale(2..=maximum, Duration::from_secs(3600));
            let runner = builder.workers(2).start().expect("it starts");
            dispatch(&runner, "hang", 20);
            let_it_settle(&server);
            assert_eq!(runner.activity().workers, 2);
        }
        assert!(logged.with("is too small").is_empty());
    });
}

#[test]
#[ignore = "slow"]
fn a_capped_queue_leaves_a_worker_free_for_the_others() {
    let server = Server::start();
    let builder = scaling(&server.url(), 2..=32).add_queue(Queue::named("bulk").max_workers(8));
    let runner = builder.start().expect("it starts");
    for _ in 0..20 {
        runner.client().prepare("hang").queue("bulk").send(&()).expect("it is dispatched");
    }
    wait_until(|| runner.activity().busy == 8);
    let_it_settle(&server);
    have_workers(&[&runner], &[9]);
}

#[test]
#[ignore = "slow"]
fn a_queue_keeps_its_workers_while_the_leader_cannot_read_it() {
    let server = Server::start();
    let runner = scaling(&server.url(), 1..=6).add_queue("bulk").start().expect("it starts");
    for _ in 0..6 {
        runner.client().prepare("hang").queue("bulk").send(&()).expect("it is dispatched");
    }
    wait_until(|| runner.activity().busy == 6);
    let_it_settle(&server);

    let replace = "redis.call('RENAME', KEYS[1], KEYS[2]) redis.call('SET', KEYS[1], 'no stream')";
    server.command(&["EVAL", replace, "2", "g:bulk", "saved"]);
    let_it_settle(&server);
    assert_eq!(server.command(&["HGET", "taskrunner:g:capacity", "workers"]).text(), "6");
    // The stop hands the tasks back to the stream.
    server.command(&["RENAME", "saved", "g:bulk"]);
}

#[test]
fn a_rate_limited_backlog_gets_workers_before_its_tasks_are_admitted() {
    let server = Server::start();
    let limited = Task::new("limited").rate_limit(10, Duration::from_secs(1));
    // The target is long enough for the rate to fill the pool.
    let builder = scaling(&server.url(), 4..=40).autoscale(4..=40, Duration::from_secs(10));
    let runner = builder.task(limited, hang).start().expect("it starts");
    have_workers(&[&runner], &[4]);
    dispatch(&runner, "limited", 1000);
    have_workers(&[&runner], &[40]);
    // By the queue's length alone, each decision would have added one worker.
    let changes = server.command(&["HGET", "taskrunner:g:capacity", "sequence"]);
    assert!(changes.text().parse::<u32>().expect("a number") < 10, "{changes:?}");
}

#[test]
fn only_an_instance_with_autoscale_follows_a_go_leader() {
    let server = Server::start();
    server.command(&["SET", &key_of("g"), "GO", "PX", "600000"]);
    // What a Rust leader has left is no decision of Go's.
    server.command(&["HSET", "taskrunner:g:capacity", "token", "7", "sequence", "1", "workers", "2"]);
    server.command(&["SET", SHARED, "2"]);
    let runner = scaling(&server.url(), 2..=32).start().expect("it starts");
    let plain = runner_at(&server.url()).max_workers(32).start().expect("it starts");
    server.executes("get", 20);
    have_workers(&[&runner, &plain], &[10, 10]);

    for (decided, workers) in [("100", 32), ("1", 2), ("17", 17)] {
        server.command(&["SET", SHARED, decided]);
        have_workers(&[&runner, &plain], &[workers, 10]);
    }
    for no_decision in [&["SET", SHARED, "many"][..], &["DEL", SHARED]] {
        server.command(no_decision);
        server.executes("get", 10);
        assert_eq!(runner.activity().workers, 17);
    }
}

#[test]
fn a_policy_shares_nothing_with_go() {
    let server = Server::start();
    let runner = runner_at(&server.url()).capacity(|_| 3).start().expect("it starts");
    have_workers(&[&runner], &[3]);
    runner.stop(CAP).expect("it stops");
    assert_eq!(server.command(&["EXISTS", SHARED]), Reply::Int(0));
}

#[test]
fn a_refusal_of_the_shared_key_and_a_maximum_that_stays_too_small_are_each_logged_once() {
    in_own_process(|| {
        let logged = warnings();
        let server = Server::start();
        let all_but_shared = ["~g:*", "~{*", "~taskrunner:[^g]*", "~taskrunner:g:[^w]*"];
        server.command(&[&["ACL", "SETUSER", "default", "resetkeys"], &all_but_shared[..]].concat());
        let runner = scaling(&server.url(), 1..=3).start().expect("it starts");
        have_workers(&[&runner], &[1]);
        dispatch(&runner, "hang", 10);
        have_workers(&[&runner], &[3]);

        wait_until(|| !logged.with("is too small for 3 busy workers and 7 waiting tasks").is_empty());
        // Each decision reads four hashes.
        server.executes("hgetall", 20);
        runner.health().expect("it is healthy");
        assert_eq!(logged.with("is too small").len(), 1);
        assert_eq!(logged.with(SHARED).len(), 1);
    });
}

#[test]
fn the_warning_names_max_workers_if_that_is_the_bound() {
    in_own_process(|| {
        let logged = warnings();
        let server = Server::start();
        let runner = scaling(&server.url(), 2..=32).max_workers(8).start().expect("it starts");
        dispatch(&runner, "hang", 100);
        wait_until(|| !logged.with("is too small").is_empty());
        let warning = &logged.with("is too small")[0];
        assert!(warning.contains("because max_workers (8) is too small"), "{warning}");
    });
}

#[test]
fn a_target_that_passes_between_two_decisions_is_logged() {
    in_own_process(|| {
        let logged = warnings();
        let server = Server::start();
        for (target, count) in [(Duration::from_secs(10), 0), (Duration::from_secs(1), 1)] {
            drop(runner_at(&server.url()).autoscale(1..=4, target).start().expect("it starts"));
            assert_eq!(logged.with("is shorter than decide_every").len(), count);
        }
    });
}

#[test]
fn queue_stats_and_the_dashboard_show_the_decision_while_its_leader_leads() {
    let server = Server::start();
    let runner = scaling(&server.url(), 7..=32).start().expect("it starts");
    have_workers(&[&runner], &[7]);
    let stats = |format| {
        let output = run(&mut queue(&server.url(), &["stats", "--group", "g", "--format", format]));
        String::from_utf8(output.stdout).expect("UTF-8")
    };
    assert!(stats("text").contains("7 workers per instance"));
    assert!(stats("json").contains(r#""decided_workers":7"#));
    Dashboard::start(&server.url(), None, &[]).shows("/queue?group=g&queue=queue", &["7 per instance"]);

    runner.stop(CAP).expect("it stops");
    assert!(stats("json").contains(r#""decided_workers":null"#));
}

#[test]
fn queue_stats_and_the_dashboard_say_when_no_instance_runs_the_decided_number() {
    let server = Server::start();
    let runner = scaling(&server.url(), 2..=32).max_workers(8).start().expect("it starts");
    dispatch(&runner, "hang", 100);
    let bound = "8 per instance (the leader asks for 32, if max_workers allows)";
    wait_until(|| {
        let output = run(&mut queue(&server.url(), &["stats", "--group", "g"]));
        String::from_utf8_lossy(&output.stdout).contains(bound)
    });
    Dashboard::start(&server.url(), None, &[]).shows("/queue?group=g&queue=queue", &[bound]);
}

#[test]
fn invalid_options_are_refused_at_the_start() {
    let with = |min, max| scaling("redis://127.0.0.1:1", min..=max);
    for (builder, expected) in [
        (with(5, 2), "autoscale's range (5..=2) is empty"),
        (with(0, 2), "autoscale's minimum (0) must be from 1 to 10000"),
        (with(1, u32::MAX), "autoscale's maximum (4294967295) must be from 1 to 10000"),
        (with(1, 2).autoscale(1..=2, Duration::ZERO), "autoscale's target wait is zero"),
        (with(1, 2).capacity(|_| 1), "autoscale and capacity both decide"),
        (with(4, 8).max_workers(3), "max_workers (3) must not be less than autoscale's minimum (4)"),
    ] {
        let error = builder.start().expect_err(expected);
        assert_eq!(error.kind(), ErrorKind::Permanent);
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
#[ignore = "slow"]
fn the_guides_program_logs_that_it_grows_and_shrinks() {
    let server = Server::start();
    let program = examples::start("autoscale", &server.url());
    let is_shrunk = |line: &str| {
        line.contains("scaling from") && line.contains(" to 2 workers per instance; it has 0 busy")
    };
    wait_until(|| program.stderr().lines().any(is_shrunk));
}

#[test]
#[ignore = "slow"]
fn a_follower_warns_once_of_a_leader_without_autoscale_but_not_during_a_deploy() {
    in_own_process(|| {
        let logged = warnings();
        let server = Server::start();
        let mixed_group = |group| {
            let builder = || TaskRunner::builder(server.url(), group).call_limit(CAP);
            let leader = builder().start().expect("it starts");
            wait_until(|| leader.is_leader());
            let follower = || builder().autoscale(1..=4, TARGET).decide_every(TARGET / 2).start();
            (leader, [follower().expect("it starts"), follower().expect("it starts")])
        };
        // This group starts first, so it would also warn first.
        let (old, new) = mixed_group("deployed");
        old.stop(CAP).expect("it stops");
        have_workers(&[&new[0], &new[1]], &[1, 1]);
        let _runners = mixed_group("mixed");

        wait_until(|| logged.with("autoscale has no effect").len() >= 2);
        // Each follower checks once a second.
        std::thread::sleep(Duration::from_secs(2));
        let warnings = logged.with("autoscale has no effect");
        assert_eq!(warnings.len(), 2);
        assert!(warnings.iter().all(|warning| warning.contains("mixed")), "{warnings:?}");
    });
}
