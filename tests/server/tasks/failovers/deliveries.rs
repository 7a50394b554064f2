//! A worker acts on a delivery only while the server still stands by it.

use taskrunner::runner::Completion;

use super::*;

/// Adds a task as Go does, with an id that two primaries can both give out.
fn add(server: &Server, id: &str, number: u32) {
    let message = format!(r#"{{"unique":false,"task_name":"job","payload":{number}}}"#);
    assert_eq!(server.command(&["XADD", STREAM, id, "payload", &message]).text(), id);
}

#[test]
fn the_end_of_an_old_primarys_task_leaves_the_new_primarys_task_with_its_id_alone() -> TaskResult {
    let (failover, (run, starts, gate)) = (Failover::new(), recorder());
    let runner = failover.instance().task(job(), run.clone()).start()?;
    wait_for_count(failover.old(), &["EXISTS", STREAM], 1);
    failover.promote();
    add(failover.old(), "5-0", 0);
    expect(&starts, [0]);
    failover.client.inspector().pause("queue")?;
    add(failover.new_primary(), "5-0", 1);
    failover.new_primary().command(&["SET", "shop:queue:paused:shop", "1"]);
    failover.switch();
    drop(gate);
    runner.stop(CAP)?;
    failover.client.inspector().resume("queue")?;
    let _runner = failover.instance().task(job(), run).start()?;
    expect(&starts, [1]);
    Ok(())
}

#[test]
fn the_end_of_a_deleted_task_leaves_the_new_primarys_task_with_its_id_alone() -> TaskResult {
    let (failover, (run, starts, gate)) = (Failover::new(), recorder());
    let (report, reports) = unbounded();
    let instance = failover.instance().queue(Queue::default().reclaim_delay(Duration::from_secs(3)));
    let instance = instance.on_error(move |error| _ = report.send(error.to_string()));
    let runner = instance.task(job(), run).start()?;
    wait_for_count(failover.old(), &["EXISTS", STREAM], 1);
    failover.promote();
    add(failover.old(), "5-0", 0);
    expect(&starts, [0]);
    failover.old().command(&["XDEL", STREAM, "5-0"]);
    eventually(CAP, || reports.try_iter().find(|report| report.contains("5-0")).ok_or("no heartbeat"));

    failover.client.inspector().pause("queue")?;
    add(failover.new_primary(), "5-0", 1);
    failover.new_primary().command(&["SET", "shop:queue:paused:shop", "1"]);
    failover.switch();
    drop(gate);
    runner.stop(CAP)?;
    assert_eq!(failover.new_primary().command(&["XLEN", STREAM]).int(), 1);
    Ok(())
}

/// The new connection may lead to a new primary, which can deliver the ids that the instance still holds.
#[test]
fn a_fetcher_whose_idle_connection_was_closed_recovers_before_it_reads() -> TaskResult {
    let (server, (run, starts, gate)) = (Server::start(), recorder());
    let runner =
        TaskRunner::builder(server.url(), "shop").call_limit(CAP).workers(1).task(job(), run).start()?;
    job().dispatch(runner.client(), &0)?;
    expect(&starts, [0]);
    let clients = server.command(&["CLIENT", "LIST"]);
    let fetcher =
        clients.text().lines().find(|client| client.contains("cmd=xreadgroup")).ok_or("no fetcher")?;
    let id = fetcher.strip_prefix("id=").and_then(|rest| rest.split(' ').next()).ok_or("no id")?;
    server.command(&["CLIENT", "KILL", "ID", id]);

    let commands = server.monitor(CAP);
    drop(gate);
    let mut before_read = commands.take_while(|line| !line.contains("XREADGROUP"));
    assert!(before_read.any(|line| line.contains(r#"] "XPENDING""#) && !line.contains(" lua]")));
    Ok(())
}

#[test]
fn a_task_with_the_same_id_that_runs_on_the_same_consumer_gets_its_own_result() -> TaskResult {
    let (failover, task) = (Failover::new(), job().returning::<u32>(HOUR));
    let ((start, starts), gates) = (unbounded(), [unbounded::<()>(), unbounded()]);
    let [(first, opened_first), (second, opened_second)] = gates;
    let run = move |_: &Context, number: u32| {
        start.send(number).ok();
        [&opened_first, &opened_second][number as usize].recv_timeout(CAP).ok();
        Ok::<_, String>(number)
    };
    let runner = failover.instance().task_with_result(&task, run).start()?;
    wait_for_count(failover.old(), &["EXISTS", STREAM], 1);
    failover.promote();
    add(failover.old(), "5-0", 0);
    expect(&starts, [0]);
    add(failover.new_primary(), "5-0", 1);
    failover.switch();
    expect(&starts, [1]);
    drop(first);
    eventually(CAP, || (runner.activity().done == 1).then_some(()).ok_or(()));
    drop(second);
    assert_eq!(task.wait(&failover.client, "5-0", CAP)?, Some(Completion::Succeeded(1)));
    Ok(())
}

#[test]
fn a_task_that_both_primaries_show_as_running_runs_once() -> TaskResult {
    let (failover, (run, starts, gate)) = (Failover::new(), recorder());
    let runner = failover.instance().task(job(), run).start()?;
    job().dispatch(&failover.client, &0)?;
    expect(&starts, [0]);
    failover.promote();
    failover.switch();
    // The listing of a recovery, and its repetition.
    failover.new_primary().executes("xpending", 4);
    drop(gate);
    wait_for_count(failover.new_primary(), &["XLEN", STREAM], 0);
    runner.stop(CAP)?;
    assert_eq!(starts.len(), 0);
    Ok(())
}

#[test]
fn a_delivery_that_arrives_after_its_deadline_does_not_start() -> TaskResult {
    let (server, (run, starts, _)) = (Server::start(), recorder());
    let (proxy, task) = (Proxy::to(&server), job().concurrency(1));
    let instance = |url| {
        let queue = Queue::default().reclaim_delay(Duration::from_millis(1500));
        TaskRunner::builder(url, "shop").queue(queue).block(CAP).call_limit(CAP).task(&task, run.clone())
    };
    let frozen = instance(proxy.url()).start()?;
    // After its first task, its connections stay as they are.
    task.dispatch(frozen.client(), &9)?;
    expect(&starts, [9]);
    wait_for_count(&server, &["XLEN", STREAM], 0);
    eventually(CAP, || {
        server.command(&["INFO", "clients"]).text().contains("blocked_clients:1").then_some(()).ok_or(())
    });
    proxy.hold_replies();
    let client = Client::builder(server.url(), "shop").connect()?;
    task.dispatch_many(&client, 1..=3).into_iter().try_for_each(|sent| sent.map(drop))?;
    let other = instance(server.url()).start()?;
    expect(&starts, [1, 2, 3]);
    other.stop(CAP)?;
    task.dispatch(&client, &4)?;
    proxy.pass();
    expect(&starts, [4]);
    frozen.stop(CAP)?;
    assert_eq!(starts.len(), 0);
    Ok(())
}
