//! A script that fails halfway can leave the record of a task that is in no line.

use harness::{CAP, command_proxy};
use taskrunner::runner::{Cancellation, Client};

use super::{LimitFixture, key, per_key, plain};

#[test]
fn cancelling_a_stray_keeps_the_line_and_its_counts() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    fleet.send(&task, "a1 a2");
    // More than the limit has users, so that it would be deleted if they counted.
    for _ in 0..4 {
        let id = leave_final_task(&fleet, "a9");
        assert_eq!(fleet.client.cancel(&id).expect("cancelled"), Cancellation::Removed);
    }
    fleet.holds_back(1);

    let _runner = fleet.start(&task);
    fleet.starts(["a1"]);
    fleet.starts(["a2"]);
    fleet.leaves_nothing();
}

#[test]
fn cancelling_a_task_that_was_half_replaced_keeps_its_successor() {
    let (fleet, task) = (LimitFixture::new(), plain().coalesce_by(|payload| key(payload)));
    let _runner = fleet.start(&task);
    fleet.send(&task, "a1");
    let running = fleet.starts(["a1"]);
    let replaced = fleet.send(&task, "a2");
    let (_proxy, client) = client_failing_at(&fleet, "redis.call('HDEL', queue.tasks, unpack(replaced))");
    task.dispatch(&client, "a3").expect_err("the script fails");

    assert_eq!(fleet.client.cancel(&replaced[0]).expect("cancelled"), Cancellation::Removed);
    fleet.holds_back(1);
    drop(running);
    fleet.starts(["a3"]);
    fleet.leaves_nothing();
}

#[test]
fn a_stray_final_task_runs_although_the_queue_never_rests() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    let _runner = fleet.start(&task);
    fleet.send(&task, "a1 a2");
    let running = fleet.starts(["a1"]);

    let id = leave_final_task(&fleet, "b1");
    assert_eq!(fleet.next().id, id);
    // This one has to wait for its key.
    leave_final_task(&fleet, "a3");
    fleet.holds_back(2);

    drop(running);
    fleet.starts(["a2"]);
    fleet.starts(["a3"]);
    fleet.leaves_nothing();
}

/// Finishes a batch in a script that fails before the limits commit. Returns the id of its final task.
fn leave_final_task(fleet: &LimitFixture, payload: &str) -> String {
    let (_proxy, client) = client_failing_at(fleet, "records.announce(name)\nend");
    let mut batch = client.batch(per_key(1), payload).expect("it opens");
    batch.seal().expect_err("the script fails");
    let info = fleet.client.batch_info(batch.id()).expect("the server answers");
    info.and_then(|info| info.final_task_id).expect("it has finished")
}

/// A client whose scripts fail when they reach this code.
fn client_failing_at(fleet: &LimitFixture, code: &'static str) -> (harness::Relay, Client) {
    let proxy = command_proxy::with_script_texts(&fleet.fixture.server, move |command| {
        if command[0] == b"EVAL" {
            let failing = format!("error('refused') {code}");
            command[1] = String::from_utf8_lossy(&command[1]).replace(code, &failing).into_bytes();
        }
    });
    let builder = Client::builder(proxy.url(), fleet.fixture.group.as_str());
    let client = builder.queue(fleet.fixture.queue()).call_limit(CAP).connect().expect("a client");
    (proxy, client)
}
