//! Which replicas a write waits for.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use harness::{Relay, command_proxy};

use super::*;
use crate::connections::imitations::{AZURE, ENTERPRISE, LOADING_REPLICA, MIGRATION};

/// Cuts the replica off, and checks that a dispatch returns only once it is back.
#[track_caller]
fn assert_waits_for(servers: &Replicas, replica: usize, client: &Client) {
    let length = |server: &Server| server.command(&["XLEN", "g:queue"]).int();
    let before = length(&servers.master);
    servers.cut(replica);
    thread::scope(|scope| {
        let call = scope.spawn(|| {
            plain().dispatch(client, &0).expect("it succeeds");
            length(servers.replica(replica))
        });
        wait_until(|| length(&servers.master) > before);
        // A call that does not wait has time to show that.
        thread::sleep(Duration::from_millis(300));
        servers.heal(replica);
        assert_eq!(call.join().expect("no panic"), before + 1);
    });
}

fn dispatch(client: &Client, count: u32) {
    (0..count).for_each(|number| _ = plain().dispatch(client, &number).expect("it succeeds"));
}

/// Dispatches until the client has found a hidden replica. A busy machine can make it miss one.
fn client_that_knows(url: &str, servers: &Replicas) -> Client {
    eventually(CAP, || {
        let (client, before) = (client(url), servers.master.admin().calls("wait"));
        dispatch(&client, 1);
        // It has asked for a second one.
        (servers.master.admin().calls("wait") > before + 1).then_some(client).ok_or("it has found none")
    })
}

#[test]
#[ignore = "slow"]
fn a_replica_that_has_caught_up_counts_for_the_very_next_write() {
    let servers = Replicas::start(1);
    let client = client(&servers.master.url());
    dispatch(&client, 1);
    servers.cut(0);
    dispatch(&client, 2);

    servers.heal(0);
    wait_until(|| acknowledge(&servers.master, 1));
    assert_waits_for(&servers, 0, &client);
}

#[test]
fn a_write_waits_for_a_replica_that_the_server_hides() {
    for imitation in [AZURE, ENTERPRISE] {
        let servers = Replicas::start(1);
        let service = imitation.before(&servers.master);
        assert_waits_for(&servers, 0, &client_that_knows(&service.url(), &servers));
    }
}

#[test]
fn a_user_without_info_waits_for_the_replica() {
    let servers = Replicas::start(1);
    ok(&servers.master, &["ACL", "SETUSER", "app", "on", ">app", "~*", "&*", "+@all", "-@dangerous"]);
    let url = format!("redis://app:app@{}", servers.master.address());
    assert_waits_for(&servers, 0, &client_that_knows(&url, &servers));
}

#[test]
fn a_follower_that_never_acknowledges_costs_at_most_one_brief_wait_a_second() {
    in_own_process(|| {
        let logged = warnings();
        for (imitation, waits) in [(ENTERPRISE, 1), (AZURE, 1), (LOADING_REPLICA, 0)] {
            let (server, began) = (Server::start(), std::time::Instant::now());
            let service = imitation.before(&server);
            dispatch(&client(&service.url()), 5);
            assert!(server.admin().calls("wait") <= waits * (1 + began.elapsed().as_secs()));
        }
        assert_eq!(logged.with("replicas"), [""; 0]);
    });
}

#[test]
fn a_write_waits_for_the_replica_and_not_for_a_tool_beside_it() {
    in_own_process(|| {
        let (servers, logged) = (Replicas::start(2), warnings());
        ok(&servers.master, &["SET", "tool", &servers.replica(1).port().to_string()]);
        let service = MIGRATION.before(&servers.master);
        let client = client(&service.url());
        assert_waits_for(&servers, 0, &client);

        servers.cut(1);
        dispatch(&client, 5);
        assert_eq!(logged.with("replicas"), [""; 0]);
    });
}

/// A proxy that answers the first `count` waits with this error. It also returns how many waits it has seen.
fn failing_waits(server: &Server, error: &'static str, count: u32) -> (Relay, Arc<AtomicU32>) {
    let seen = Arc::<AtomicU32>::default();
    let counter = Arc::clone(&seen);
    let proxy = command_proxy::start(server, move |command| {
        if command[0] == b"WAIT" && counter.fetch_add(1, Ordering::Relaxed) < count {
            *command = ["EVAL", "return {err = ARGV[1]}", "0", error].map(Vec::from).to_vec();
        }
    });
    (proxy, seen)
}

#[test]
fn a_passing_error_of_a_proxy_fails_one_write_and_the_next_one_waits_again() {
    for error in ["ERR upstream failure", "NOAUTH Authentication required."] {
        let servers = Replicas::start(1);
        let (proxy, _) = failing_waits(&servers.master, error, 1);
        let client = client(&format!("redis://{}", proxy.address));
        servers.cut(0);
        assert_eq!(plain().dispatch(&client, &1).expect_err(error).kind(), ErrorKind::Unknown);
        assert_waits_for(&servers, 0, &client);
    }
}

#[test]
fn a_proxy_that_lacks_wait_takes_tasks_and_is_asked_only_once() {
    let servers = Replicas::start(1);
    let (proxy, waits) = failing_waits(&servers.master, "ERR unsupported command 'wait'", u32::MAX);
    servers.cut(0);
    dispatch(&client(&format!("redis://{}", proxy.address)), 5);
    assert_eq!(waits.load(Ordering::Relaxed), 1);
}
