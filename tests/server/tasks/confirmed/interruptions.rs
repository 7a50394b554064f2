//! A write that is interrupted, by a broken connection or a failover, is stored at most once. `Ok` means exactly once.

use harness::electors::side_by_side;
use harness::sentinels::MASTER;
use harness::{Proxy, Sentinels};

use super::*;
use crate::tasks::replicated::order_failover;

/// A call that confirms a write.
struct Call {
    name: &'static str,
    make: fn(&Client, u32) -> Result<(), Error>,
    /// How many such writes a server has.
    stored: fn(&Server) -> usize,
}

fn named(name: &str) -> Task<u32> {
    Task::new(name).queue(name)
}

fn length(server: &Server, stream: &str) -> usize {
    server.command(&["XLEN", stream]).int() as usize
}

fn members(server: &Server, pattern: &str, command: &str) -> usize {
    let keys = server.command(&["KEYS", pattern]);
    keys.list().iter().map(|key| server.command(&[command, key.text()]).int() as usize).sum()
}

const CALLS: [Call; 7] = [
    Call {
        name: "a task",
        make: |client, number| named("plain").dispatch(client, &number).map(drop),
        stored: |server| length(server, "g:plain"),
    },
    Call {
        name: "a unique task",
        make: |client, number| {
            named("unique").unique_by(HOUR, u32::to_string).dispatch(client, &number).map(drop)
        },
        stored: |server| length(server, "g:unique"),
    },
    Call {
        name: "a limited task",
        make: |client, number| {
            named("limited").concurrency_by(1, u32::to_string).dispatch(client, &number).map(drop)
        },
        stored: |server| length(server, "g:limited"),
    },
    Call {
        name: "a task with an idempotency key",
        make: |client, number| {
            named("keyed").prepare(client).idempotency_key(number.to_string(), HOUR).send(&number).map(drop)
        },
        stored: |server| length(server, "g:keyed"),
    },
    Call {
        name: "many tasks",
        make: |client, number| {
            named("many").dispatch_many(client, [number; 3]).into_iter().try_for_each(|it| it.map(drop))
        },
        stored: |server| length(server, "g:many") / 3,
    },
    Call {
        name: "a delayed task",
        make: |client, number| plain().dispatch_after(client, &number, HOUR).map(drop),
        stored: |server| members(server, "*delayed*", "ZCARD"),
    },
    Call {
        name: "a schedule",
        make: |client, number| {
            client.set_schedule(plain(), &number, Schedule::every(HOUR).name(number.to_string()))
        },
        stored: |server| members(server, "*:stored-names:*", "ZCARD"),
    },
];

/// What a call is cut off from.
#[derive(Clone, Copy, Debug)]
enum Cut {
    Write,
    Replicas,
    Reply,
}

#[test]
#[ignore = "slow"]
fn a_call_that_is_cut_off_says_truly_what_has_become_of_its_write() {
    side_by_side([Cut::Write, Cut::Replicas, Cut::Reply], |cut| {
        let servers = Replicas::start(1);
        let proxy = Proxy::to(&servers.master);
        for Call { name, make, stored } in &CALLS {
            let client = client(&proxy.url());
            make(&client, 0).expect("it succeeds");

            let result = thread::scope(|scope| {
                let sent = proxy.traffic().to_server;
                match cut {
                    Cut::Write => proxy.hold_requests(),
                    Cut::Replicas => servers.cut(0),
                    Cut::Reply => proxy.hold_replies(),
                }
                let call = scope.spawn(|| make(&client, 1));
                match cut {
                    Cut::Replicas => wait_until_blocked(&servers.master),
                    Cut::Write => wait_until(|| proxy.traffic().held > 0),
                    Cut::Reply => wait_until(|| proxy.traffic().to_server != sent),
                }
                proxy.reset_all();
                proxy.pass();
                servers.heal(0);
                call.join().expect("no panic")
            });

            let (on_replica, on_primary) = (stored(servers.replica(0)) - 1, stored(&servers.master) - 1);
            match result.map_err(|error| error.kind()) {
                Ok(()) => assert_eq!((on_replica, on_primary), (1, 1), "{name}, {cut:?}"),
                Err(_) if name.contains("idempotency") => panic!("it is not repeated, {cut:?}"),
                Err(ErrorKind::Unknown) => assert!(on_primary <= 1, "{name}, {cut:?}"),
                Err(kind) => assert_eq!(on_primary, 0, "{name}, {cut:?}: {kind:?}"),
            }
        }
    });
}

/// Waits until the only replica has been promoted, and returns it. The Sentinels announce that about a second later.
fn promoted(servers: &Sentinels) -> &Server {
    // The promotion closes all connections.
    let role = || servers.server(1).admin().try_command(&["ROLE"]);
    wait_until(|| role().is_ok_and(|role| role.list()[0].text() == "master"));
    servers.server(1)
}

/// A client that may write, and has seen the replicas.
fn warm_client(url: &str) -> Client {
    let client =
        Client::builder(url, "g").call_limit(CAP).max_connections(16).connect().expect("good options");
    CALLS.iter().for_each(|call| (call.make)(&client, 0).expect("it succeeds"));
    client
}

#[test]
#[ignore = "slow"]
fn a_write_that_the_new_primary_has_got_is_not_stored_again() {
    // Without INFO, only a task's id shows that.
    side_by_side(["+info", "-info"], |right| {
        let mut servers = Sentinels::start();
        for index in 0..3 {
            ok(servers.server(index), &["ACL", "SETUSER", "app", "on", ">app", "~*", "&*", "+@all", right]);
        }
        let client = warm_client(&servers.url().replace("://", "://app:app@"));
        // The writes wait for the dead replica, and the other one has them.
        servers.kill(2);
        let new = servers.server(1);
        thread::scope(|scope| {
            for Call { name, make, .. } in &CALLS {
                let client = &client;
                scope.spawn(move || make(client, 1).unwrap_or_else(|error| panic!("{name}: {error}")));
            }
            wait_until(|| CALLS.iter().all(|call| (call.stored)(new) == 2));
            if right == "+info" {
                // A worker has finished it, so its id proves nothing.
                servers.server(0).command(&["XTRIM", "g:plain", "MAXLEN", "0"]);
                // The client reads a write's position after its brief wait.
                thread::sleep(Duration::from_millis(500));
            }
            order_failover(&servers, 0);
        });

        assert_eq!(length(new, "g:plain"), if right == "+info" { 0 } else { 2 });
        CALLS[1..].iter().for_each(|call| assert_eq!((call.stored)(new), 2, "{}, {right}", call.name));
    });
}

#[test]
#[ignore = "slow"]
fn a_write_that_the_new_primary_lacks_is_sent_there() {
    let servers = Sentinels::with_replicas(3, 1);
    let client = warm_client(&servers.url());
    order_failover(&servers, 0);
    let new = promoted(&servers);
    side_by_side(&CALLS, |Call { name, make, stored }| {
        make(&client, 1).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(stored(new), 2, "{name}");
    });
}

#[test]
#[ignore = "slow"]
fn a_new_process_notices_a_failover_that_only_another_sentinel_knows_of() {
    let servers = Sentinels::with_replicas(3, 1);
    order_failover(&servers, 1);
    let new = promoted(&servers);
    wait_until(|| servers.server(0).command(&["INFO", "replication"]).text().contains("connected_slaves:0"));

    let client = client(&format!("redis-sentinel://{}/{MASTER}", servers.sentinel(0).address()));
    plain().dispatch(&client, &1).expect("it succeeds");
    assert_eq!(length(new, "g:queue"), 1);
}

#[test]
#[ignore = "slow"]
fn a_planned_failover_fails_no_checkpoint_of_a_task() -> TaskResult {
    let servers = Sentinels::with_replicas(3, 1);
    let ((done, results), (go, may_go)) = (unbounded(), unbounded());
    let save = move |context: &Context, _| -> TaskResult {
        for step in 0..2 {
            may_go.recv_timeout(CAP)?;
            done.send(context.save_checkpoint(&step).map_err(|error| error.to_string()))?;
        }
        Ok(())
    };
    let runner =
        TaskRunner::builder(servers.url(), "g").call_limit(CAP).task(plain().retries(0), save).start()?;
    plain().dispatch(runner.client(), &1)?;
    go.send(())?;
    assert_eq!(results.recv_timeout(CAP)?, Ok(()));

    order_failover(&servers, 0);
    promoted(&servers);
    go.send(())?;
    assert_eq!(results.recv_timeout(CAP)?, Ok(()));
    Ok(())
}
