//! Requests for several nodes of a cluster that share their round trips.

use std::thread;

use redis::{Value, cmd};
use servers::{CAP, Server, cluster, wait_until};

use super::*;
use crate::election::RedisStore;
use crate::runner::settings::Queue;
use crate::runner::store::QueueStore;

/// Hash tags of two slots on the first node, and of one on the second.
const FIRST: &str = "{b}";
const ALSO_FIRST: &str = "{c}";
const SECOND: &str = "{a}";
/// Another of the second node, which the connection has not used.
const UNKNOWN_ON_SECOND: &str = "{d}";

/// Two nodes, and a connection that knows which of them has each tag.
fn two_nodes() -> ([Server; 2], BoundedConnection) {
    let nodes =
        [(); 2].map(|()| Server::with(&["--cluster-enabled", "yes", "--cluster-node-timeout", "600000"]));
    cluster::join(&nodes.each_ref().map(|node| (node, node.port())));
    let redis = RedisStore::open(&nodes[0].cluster_url()).expect("a good URL");
    let store = QueueStore::new(redis, "g", &Queue::default()).expect("good names");

    let mut connection = store.connection(&Arc::default(), 2 * CAP);
    for key in [FIRST, ALSO_FIRST, SECOND] {
        connection.send(key, cmd("EXISTS").arg(key)).expect("a node has it");
    }
    (nodes, connection)
}

fn increment(key: &str) -> Request {
    Request::one(key, cmd("INCR").arg(key))
}

/// Tells the nodes that a tag's slot goes from the first to the second.
fn begin_move(nodes: &[Server; 2], tag: &str) {
    let slot = slot(tag.as_bytes()).to_string();
    let [from, to] = nodes.each_ref().map(|node| node.command(&["CLUSTER", "MYID"]));
    nodes[1].command(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", from.text()]);
    nodes[0].command(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", to.text()]);
}

fn finish_move(nodes: &[Server; 2], tag: &str) {
    let to = nodes[1].command(&["CLUSTER", "MYID"]);
    for node in nodes.iter().rev() {
        node.command(&["CLUSTER", "SETSLOT", &slot(tag.as_bytes()).to_string(), "NODE", to.text()]);
    }
}

/// Sends the requests. `heal` ends the fault once the second node has the key `awaited`. Returns all replies.
fn send_during_fault(
    nodes: &[Server; 2],
    mut connection: BoundedConnection,
    requests: &[Request],
    awaited: &str,
    heal: impl FnOnce(),
) -> Vec<Option<Value>> {
    let replies = thread::scope(|scope| {
        let call = scope.spawn(|| connection.send_each(requests));
        wait_until(|| nodes[1].command(&["EXISTS", awaited]).int() == 1);
        heal();
        call.join().expect("no panic")
    });
    replies.into_iter().flatten().map(Result::ok).collect()
}

#[test]
#[ignore = "needs a server"]
fn a_frozen_node_keeps_no_request_from_another() {
    let (nodes, connection) = two_nodes();
    nodes[0].freeze();
    let requests = [increment(FIRST), increment(SECOND), increment(FIRST)];

    let replies = send_during_fault(&nodes, connection, &requests, SECOND, || nodes[0].thaw());
    assert_eq!(replies, [1, 1, 2].map(|count| Some(Value::Int(count))));
}

#[test]
#[ignore = "slow"]
fn a_node_that_hangs_after_its_write_leaves_another_time_for_its_confirmation() {
    let (_nodes, mut connection) = two_nodes();
    connection.set_confirming(true);
    let hang = Request::one(FIRST, cmd("CLIENT").arg("PAUSE").arg(600_000).arg("ALL"));

    let replies = connection.send_each_within(Duration::from_secs(3), &[hang, increment(SECOND)]);
    let values = Vec::from_iter(replies.into_iter().flatten().map(Result::ok));
    assert_eq!(values, [None, Some(Value::Int(1))]);
}

#[test]
#[ignore = "needs a server"]
fn a_half_moved_slot_keeps_no_request_from_following_its_redirect() {
    let (nodes, connection) = two_nodes();
    begin_move(&nodes, ALSO_FIRST);
    finish_move(&nodes, ALSO_FIRST);
    // The node refuses a command with one key that it has, and one that may have moved.
    nodes[0].command(&["SET", FIRST, "here"]);
    begin_move(&nodes, FIRST);
    let both_keys = Request::one(FIRST, cmd("EXISTS").arg(FIRST).arg(format!("{FIRST}missing")));
    let requests = [both_keys, increment(ALSO_FIRST)];

    let cancel_move = || {
        nodes[0].command(&["CLUSTER", "SETSLOT", &slot(FIRST.as_bytes()).to_string(), "STABLE"]);
    };
    let replies = send_during_fault(&nodes, connection, &requests, ALSO_FIRST, cancel_move);
    assert_eq!(replies, [Some(Value::Int(1)), Some(Value::Int(1))]);
}

#[test]
#[ignore = "needs a server"]
fn a_request_whose_node_is_unknown_does_not_wait_for_a_frozen_one() {
    let (nodes, connection) = two_nodes();
    nodes[0].freeze();
    let requests = [increment(FIRST), increment(SECOND), increment(UNKNOWN_ON_SECOND)];

    let replies = send_during_fault(&nodes, connection, &requests, UNKNOWN_ON_SECOND, || nodes[0].thaw());
    assert_eq!(replies, [1, 1, 1].map(|count| Some(Value::Int(count))));
}
