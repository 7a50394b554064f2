//! With default options, `Ok` means that the replicas have it.

mod bulk;
mod counting;
mod follow_up_ids;
mod interruptions;
mod sharing;

use std::thread;

use harness::replicas::{acknowledge, ok};
use harness::warnings::warnings;
use harness::{Replicas, in_own_process};
use taskrunner::election::{JobControl, control_job};
use taskrunner::runner::{Client, Context, Schedule, Task, TaskResult, TaskRunner};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

type Write<'a> = &'a (dyn Fn() -> Result<(), Error> + Sync);

fn plain() -> Task<u32> {
    Task::new("plain")
}

fn client(url: &str) -> Client {
    Client::builder(url, "g").call_limit(CAP).connect().expect("good options")
}

/// Waits until a connection is blocked in `WAIT`.
#[track_caller]
pub(super) fn wait_until_blocked(server: &Server) {
    eventually(CAP, || {
        let clients = server.command(&["CLIENT", "LIST"]);
        let is_blocked = |line: &str| line.contains("flags=b") && line.contains("cmd=wait");
        clients.text().lines().any(is_blocked).then_some(()).ok_or(clients)
    });
}

#[test]
fn each_kind_of_write_returns_only_once_all_replicas_have_it() -> TaskResult {
    let servers = Replicas::start(2);
    let client = client(&servers.master.url());
    let waiting = plain().dispatch(&client, &0)?;
    let limited = Task::<u32>::new("limited").concurrency_by(1, u32::to_string);
    let schedule = || Schedule::every(HOUR).name("hourly");
    let inspector = client.inspector();

    let writes: [(&str, Write<'_>); 11] = [
        ("a task", &|| plain().dispatch(&client, &1).map(drop)),
        ("many", &|| plain().dispatch_many(&client, 0..2500).into_iter().try_for_each(|it| it.map(drop))),
        ("a unique task", &|| Task::<u32>::new("unique").unique(HOUR).dispatch(&client, &1).map(drop)),
        ("a limited task", &|| limited.dispatch(&client, &1).map(drop)),
        ("a delayed task", &|| plain().dispatch_after(&client, &1, HOUR).map(drop)),
        ("a batch", &|| client.batch(plain(), &1)?.seal()),
        ("a schedule", &|| client.set_schedule(plain(), &1, schedule())),
        ("a schedule's pause", &|| client.pause_schedule("hourly")),
        ("a removal", &|| client.remove_schedule("hourly").map(drop)),
        ("a cancellation", &|| client.cancel(&waiting).map(drop)),
        ("a pause", &|| inspector.pause(client.queue_name()).map(drop)),
    ];
    for (what, write) in writes {
        servers.cut(1);
        thread::scope(|scope| {
            let call = scope.spawn(write);
            wait_until_blocked(&servers.master);
            assert!(!call.is_finished(), "{what}");
            servers.heal(1);
            call.join().expect("no panic").unwrap_or_else(|error| panic!("{what}: {error}"));
        });
        let length = |server: &Server| server.command(&["XLEN", "g:queue"]).int();
        assert_eq!(
            [0, 1].map(|index| length(servers.replica(index))),
            [length(&servers.master); 2],
            "{what}"
        );
    }
    Ok(())
}

#[test]
fn a_checkpoint_and_an_order_for_a_job_return_only_once_the_replica_has_them() -> TaskResult {
    let servers = Replicas::start(1);
    let (server, url) = (&servers.master, servers.master.url());
    let ((done, results), (go, may_go)) = (unbounded(), unbounded());
    let assert_waits = |call: &(dyn Fn() + Sync)| {
        eventually(CAP, || acknowledge(server, 1).then_some(()).ok_or("the replica lags"));
        servers.cut(0);
        thread::scope(|scope| {
            scope.spawn(call);
            wait_until_blocked(server);
            assert!(results.is_empty());
            servers.heal(0);
        });
        assert_eq!(results.recv_timeout(CAP), Ok(true));
    };

    let saved = done.clone();
    let save = move |context: &Context, _| -> TaskResult {
        may_go.recv_timeout(CAP)?;
        Ok(saved.send(context.save_checkpoint(&1).is_ok())?)
    };
    let runner = TaskRunner::builder(&url, "g").call_limit(CAP).task(plain(), save).start()?;
    plain().dispatch(runner.client(), &1)?;
    assert_waits(&|| go.send(()).expect("it listens"));

    let term = eventually(CAP, || {
        server.command(&["KEYS", "{taskrunner:leader:*}:term"]).list().first().cloned().ok_or("no term")
    });
    server.command(&["HSET", term.text(), "paused", "1000000"]);
    let resume = || control_job(url.as_str(), "g", JobControl::Resume).is_ok_and(|is_sent| is_sent);
    assert_waits(&|| done.send(resume()).expect("it listens"));
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_replica_that_hangs_costs_one_pause_and_counts_again_once_it_has_caught_up() {
    in_own_process(|| {
        let (servers, logged) = (Replicas::start(1), warnings());
        // The pause is longer than the call limit, and there are more callers than connections.
        let client =
            Client::builder(servers.master.url(), "g").max_connections(1).connect().expect("a client");
        let dispatch = || plain().dispatch(&client, &1).expect("it succeeds");
        let waits = || servers.master.admin().calls("wait");
        dispatch();

        servers.cut(0);
        thread::scope(|scope| {
            (0..4).for_each(|_| _ = scope.spawn(dispatch));
        });
        let before = waits();
        (0..100).for_each(|_| _ = dispatch());
        assert_eq!(waits(), before);
        assert_eq!(logged.with("only 0 of 1 replicas").len(), 1);

        servers.heal(0);
        eventually(CAP, || {
            dispatch();
            (waits() > before).then_some(()).ok_or("it does not count yet")
        });
    });
}

#[test]
fn without_a_replica_a_dispatch_waits_for_nothing() {
    let server = Server::start();
    let (client, began) = (client(&server.url()), std::time::Instant::now());
    (0..200).for_each(|number| _ = plain().dispatch(&client, &number).expect("it succeeds"));
    let mut admin = server.admin();
    // Each count is an INFO itself.
    assert!(admin.calls("info") <= 2 + began.elapsed().as_secs());
    assert_eq!(admin.calls("wait"), 0);
}

#[test]
fn a_server_that_refuses_to_wait_takes_tasks_and_the_log_says_so_once_if_it_has_a_replica() {
    in_own_process(|| {
        let (alone, servers, logged) = (Server::start(), Replicas::start(1), warnings());
        for (server, rights, warnings) in [(&alone, "-info", 0), (&servers.master, "+info", 1)] {
            ok(server, &["ACL", "SETUSER", "default", "-wait", rights]);
            let client = client(&server.url());
            (0..5).for_each(|number| _ = plain().dispatch(&client, &number).expect("it succeeds"));
            assert_eq!(logged.with("a failover can lose the latest ones").len(), warnings, "{rights}");
        }
    });
}

#[test]
fn a_former_primary_that_accepts_writes_confirms_none() -> TaskResult {
    let servers = Replicas::start(1);
    let client = client(&servers.master.url());
    plain().dispatch(&client, &1)?;
    servers.promote(0);
    ok(&servers.master, &["CONFIG", "SET", "replica-read-only", "no"]);
    ok(&servers.master, &["REPLICAOF", "127.0.0.1", &servers.replica(0).port().to_string()]);
    for number in 0..3 {
        assert!(plain().dispatch(&client, &number).is_err());
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn on_a_cluster_the_source_of_a_move_stays_until_the_replicas_have_the_copy() -> TaskResult {
    // A single server stands for the receiving node. The keys and steps are those of a cluster.
    let servers = Replicas::start(1);
    let (server, url) = (&servers.master, servers.master.cluster_url());
    let ((started, has_started), (go, may_go)) = (unbounded(), unbounded());
    let run = move |context: &Context, number: u32| -> TaskResult {
        started.send(())?;
        may_go.recv_timeout(CAP)?;
        match number {
            1 => Err("it fails".into()),
            _ => Ok(context.then(plain().queue("other"), &0)?),
        }
    };
    let _runner = TaskRunner::builder(&url, "g").call_limit(CAP).task(plain().retries(0), run).start()?;
    let (client, count) = (client(&url), |command: &[&str]| server.command(command).int());
    let stays_until_healed = |command: &[&str]| {
        wait_until_blocked(server);
        assert_eq!(count(command), 1, "{command:?}");
        servers.heal(0);
        eventually(CAP, || (count(command) == 0).then_some(()).ok_or(command));
    };

    for (number, source) in [(1, ["XLEN", "g:queue"]), (2, ["ZCARD", "{g:queue}:outbox:g"])] {
        plain().dispatch(&client, &number)?;
        has_started.recv_timeout(CAP)?;
        eventually(CAP, || acknowledge(server, 1).then_some(()).ok_or("the replica lags"));
        servers.cut(0);
        go.send(())?;
        stays_until_healed(&source);
    }

    servers.cut(0);
    let delayed = r#"{"id":"a","task":"plain","time":1,"payload":2}"#;
    server.command(&["ZADD", "taskrunner:g:delayed_tasks", "1", delayed]);
    stays_until_healed(&["ZCARD", "taskrunner:g:delayed_tasks"]);
    go.send(())?;
    Ok(())
}

#[test]
#[ignore = "slow"]
fn on_a_cluster_a_stop_finishes_the_move_that_waits_for_the_replicas() -> TaskResult {
    let servers = Replicas::start(1);
    let (server, (note, ran)) = (&servers.master, noting::<u32>());
    let runner =
        TaskRunner::builder(server.cluster_url(), "g").call_limit(CAP).task(plain(), note).start()?;
    wait_until(|| runner.is_leader() && acknowledge(server, 1));

    servers.cut(0);
    let delayed = r#"{"id":"a","task":"plain","time":1,"payload":2}"#;
    server.command(&["ZADD", "taskrunner:g:delayed_tasks", "1", delayed]);
    ran.recv_timeout(CAP)?;
    thread::scope(|scope| {
        let stop = scope.spawn(|| runner.stop(CAP));
        wait_until(|| !runner.is_leader());
        servers.heal(0);
        stop.join().expect("no panic")
    })?;
    assert_eq!(server.command(&["ZCARD", "taskrunner:g:delayed_tasks"]).int(), 0, "it would run again");
    Ok(())
}
