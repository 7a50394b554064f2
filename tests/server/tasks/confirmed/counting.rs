//! Which replicas a write waits for.

use std::sync::atomic::{AtomicBool, Ordering};

use harness::command_proxy;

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

/// Dispatches until the client has found `count` hidden replicas. A busy machine can make it miss one.
fn client_that_knows(count: usize, url: &str, servers: &Replicas) -> Client {
    eventually(CAP, || {
        let client = client(url);
        dispatch(&client, count as u32 + 1);
        let before = servers.master.admin().calls("wait");
        dispatch(&client, 1);
        (servers.master.admin().calls("wait") > before).then_some(client).ok_or("it does not wait")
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
        assert_waits_for(&servers, 0, &client_that_knows(1, &service.url(), &servers));
    }
}

#[test]
fn a_user_without_info_waits_for_the_replica() {
    let servers = Replicas::start(1);
    ok(&servers.master, &["ACL", "SETUSER", "app", "on", ">app", "~*", "&*", "+@all", "-@dangerous"]);
    let url = format!("redis://app:app@{}", servers.master.address());
    assert_waits_for(&servers, 0, &client_that_knows(1, &url, &servers));
}

#[test]
fn a_follower_that_never_acknowledges_costs_at_most_one_brief_wait() {
    in_own_process(|| {
        let logged = warnings();
        for (imitation, waits) in [(ENTERPRISE, 1), (AZURE, 1), (LOADING_REPLICA, 0)] {
            let server = Server::start();
            let service = imitation.before(&server);
            dispatch(&client(&service.url()), 5);
            assert_eq!(server.admin().calls("wait"), waits);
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

#[test]
fn a_passing_error_of_a_proxy_fails_one_write_and_the_next_one_waits_again() {
    let (servers, fails) = (Replicas::start(1), AtomicBool::new(true));
    let proxy = command_proxy::start(&servers.master, move |command| {
        if command[0] == b"WAIT" && fails.swap(false, Ordering::Relaxed) {
            *command =
                ["EVAL", "return redis.error_reply('ERR upstream failure')", "0"].map(Vec::from).to_vec();
        }
    });
    let client = client(&format!("redis://{}", proxy.address));
    servers.cut(0);
    assert_eq!(plain().dispatch(&client, &1).expect_err("it is not confirmed").kind(), ErrorKind::Unknown);
    assert_waits_for(&servers, 0, &client);
}
