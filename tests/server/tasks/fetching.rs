//! Fetching ahead harms neither the server nor other tasks.

use std::sync::atomic::{AtomicU32, Ordering};

use harness::warnings::warnings;
use harness::{BULK_CAP, Proxy, command_proxy};
use serde::de::IgnoredAny;

use super::hostile::{add_large, limit_replies};
use super::*;

#[test]
#[ignore = "slow"]
fn large_tasks_behind_tiny_ones_arrive_in_bounded_replies() -> TaskResult {
    for are_left in [false, true] {
        let fixture = QueueFixture::new("bounded");
        fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
        fixture.fill(1100);
        add_large(&fixture, 600, 30_000);
        if are_left {
            abandon_all_entries(&fixture);
        }
        limit_replies(&fixture, "5mb");
        // So many workers make large fetches at any speed.
        let runner =
            fixture.builder().workers(300).batch(1000).task("note", noting::<IgnoredAny>().0).start()?;
        fixture.wait_until_empty();
        assert!(
            !fixture.server.log().contains("output buffer limits"),
            "left by another instance: {are_left}"
        );
        assert_eq!(runner.activity().done, 1700);
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn large_tasks_in_an_empty_queue_beside_a_backlog_arrive_in_bounded_replies() -> TaskResult {
    let fixture = QueueFixture::new("bounded");
    let endless = taskrunner::runner::Task::<()>::new("endless").queue("busy");
    let client = fixture.client().connect()?;
    // The tiny tasks end with a large fetch.
    fixture.fill(250);
    assert!(endless.dispatch_many(&client, [(); 5000]).iter().all(Result::is_ok));
    limit_replies(&fixture, "14mb");
    let follow_up = endless.clone();
    let builder = fixture.builder().add_queue("busy").workers(300).task("note", noting::<IgnoredAny>().0);
    let _runner =
        builder.task(&endless, move |context: &Context, ()| context.then(&follow_up, &())).start()?;
    fixture.wait_until_empty();

    add_large(&fixture, 20, 1 << 20);
    fixture.wait_until_empty();
    assert!(!fixture.server.log().contains("output buffer limits"));
    Ok(())
}

#[test]
fn a_fetch_that_waits_asks_for_at_most_100_tasks() -> TaskResult {
    let fixture = QueueFixture::new("bounded");
    let mut commands = fixture.server.monitor(CAP);
    fixture.fill(200);
    let _runner = fixture.builder().workers(320).batch(1000).task("note", noting::<u32>().0).start()?;
    let fetch = commands.find(|line| line.contains("BLOCK")).expect("it waits");
    assert!(fetch.contains(r#""COUNT" "100""#), "{fetch}");
    Ok(())
}

/// As after a failover to another region.
#[test]
#[ignore = "slow"]
fn fetches_grow_when_a_nearby_server_becomes_distant() -> TaskResult {
    let fixture = QueueFixture::new("moved");
    let proxy = Proxy::to(&fixture.server);
    let builder = TaskRunner::builder(proxy.url(), &*fixture.group).queue(fixture.queue()).call_limit(CAP);
    fixture.fill(200);
    let _runner = builder.workers(4).task("note", noting::<u32>().0).start()?;
    fixture.wait_until_empty();

    proxy.delay(Duration::from_millis(25));
    let commands = fixture.server.monitor(BULK_CAP);
    fixture.fill(1500);
    fixture.wait_until_empty();
    fixture.server.command(&["ECHO", "drained"]);
    let until_drained = commands.take_while(|line| !line.contains("drained"));
    // Only a large fetch takes the script, which reads in steps.
    let small_fetches =
        until_drained.filter(|line| line.contains(r#""XREADGROUP""#) && !line.contains(" lua]")).count();
    assert!((1..=100).contains(&small_fetches), "{small_fetches}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_queue_that_was_emptied_does_not_wait_for_the_backlog_of_another() -> TaskResult {
    for weight in [1, 6] {
        let (fixture, (ran, runs), (go, held)) =
            (QueueFixture::new("emptied"), unbounded(), unbounded::<()>());
        let [tiny, urgent] =
            ["tiny", "note"].map(|name| taskrunner::runner::Task::<u32>::new(name).queue("urgent"));
        let client = fixture.client().connect()?;
        assert!(tiny.dispatch_many(&client, 0..2000).iter().all(Result::is_ok));
        let runner = fixture
            .builder()
            .add_queue(Queue::named("urgent").weight(weight))
            .workers(1)
            .task(&tiny, noting().0);
        let runner = runner
            .task("note", move |_: &Context, number: u32| {
                ran.send(number).ok();
                held.recv_timeout(Duration::from_millis(100)).ok();
                TaskResult::Ok(())
            })
            .start()?;
        eventually(BULK_CAP, || (runner.activity().done == 2000).then_some(()).ok_or(runner.activity()));
        // The instance forgets its speed.
        std::thread::sleep(Duration::from_millis(500));
        fixture.fill(1000);
        wait_until(|| client.stats().is_ok_and(|it| it.running <= 2 && it.length < 998));
        // Earlier runs are dropped first, since the urgent task may start before `dispatch` returns.
        runs.try_iter().for_each(drop);
        urgent.dispatch(&client, &0)?;
        assert!((0..6).any(|_| runs.recv_timeout(CAP) == Ok(0)), "weight {weight}");
        drop(go);
    }
    Ok(())
}

#[test]
fn a_purge_of_a_paused_queue_covers_tasks_that_are_handed_back_meanwhile_and_reports_the_rest() -> TaskResult
{
    let (fixture, warnings) = (QueueFixture::new("purge"), warnings());
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
    let (client, prefetched) = (fixture.client().connect()?, fixture.add_entry("payload", "{}"));
    fixture.fill(37);
    abandon_all_entries(&fixture);
    fixture.fill(5);
    client.inspector().pause(STREAM)?;
    let returned = format!("{}:returned", fixture.group);
    let (admin, group, checks) =
        (Mutex::new(fixture.server.admin()), fixture.group.clone(), AtomicU32::new(0));
    // The task comes back just before the purge counts the held ones for the second time.
    let proxy = command_proxy::with_script_texts(&fixture.server, move |words| {
        let is_check = words.iter().any(|word| String::from_utf8_lossy(word).contains("oldest_pending"));
        if is_check && checks.fetch_add(1, Ordering::Relaxed) == 1 {
            admin.lock().expect("no panic").command(&["XCLAIM", STREAM, &group, &returned, "0", &prefetched]);
        }
    });
    let operator =
        Client::builder(proxy.url(), &*fixture.group).queue(fixture.queue()).call_limit(CAP).connect()?;
    assert_eq!(operator.inspector().purge(STREAM, TaskState::QUEUED, drop)?, 6);
    assert!(warnings.lock().expect("no panic").iter().any(|line| line.contains("has left 37 tasks")));
    Ok(())
}

#[test]
fn the_tasks_of_a_dead_instance_can_be_purged_while_the_queue_is_paused() -> TaskResult {
    let (fixture, (note, ran)) = (QueueFixture::new("purge"), noting::<u32>());
    let client = fixture.client().connect()?;
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
    fixture.fill(20);
    abandon_all_entries(&fixture);
    client.inspector().pause(STREAM)?;
    let _runner = fixture.builder().task("note", note).start()?;
    wait_until(|| client.stats().is_ok_and(|stats| stats.waiting == 20));
    assert_eq!((client.inspector().purge(STREAM, TaskState::QUEUED, drop)?, ran.len()), (20, 0));
    Ok(())
}
