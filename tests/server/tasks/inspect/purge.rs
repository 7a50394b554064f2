//! Purging a queue.

use std::time::SystemTime;

use harness::CAP;
use taskrunner::runner::TaskState::{Dead, Delayed, Failing, Running, Unhandled, Waiting};
use taskrunner::runner::{Client, Queue, Task, TaskQuery, TaskState};

use super::{HOUR, Shop};

#[test]
fn a_purge_releases_locks_and_spares_running_tasks_and_other_queues() {
    Shop::on_a_server_and_a_cluster(|shop| {
        let job = Task::<String>::new("job").unique_by(HOUR, String::clone);
        let (_runner, _release) = shop.start_with(&job, |builder| builder);
        let dispatch = |order: &str| job.dispatch(&shop.client, order).expect("it is added");
        let ids = [("hang", Running), ("die", Dead), ("fail", Failing)]
            .map(|(order, state)| shop.wait_for_state("queue", &dispatch(order), state).id);
        let other =
            Task::<String>::new("other").unique(HOUR).dispatch(&shop.client, "wait").expect("it is added");
        shop.wait_for_state("queue", &other, Unhandled);
        job.dispatch_after(&shop.client, "later", HOUR).expect("it is added");
        job.prepare(&shop.client).queue("mail").send("wait").expect("it is added");
        job.prepare(&shop.client).queue("mail").delay(HOUR).send("later").expect("it is added");

        assert_eq!(shop.inspector.purge("queue", TaskState::QUEUED, drop).expect("a purge"), 3);
        assert_eq!(shop.inspector.purge("mail", TaskState::QUEUED, drop).expect("a purge"), 2);
        assert_eq!(ids.map(|id| shop.state(&id)), [Some(Running), Some(Dead), None]);
        assert_eq!(shop.client.stats().expect("a reply").pending, 1);
        assert_eq!(shop.keys("*unique*"), ["taskrunner:unique:job:hang"]);
        assert_eq!(shop.keys("*retries*:shop"), [""; 0]);
    });
}

#[test]
fn a_purge_reports_each_step_and_ends_while_tasks_keep_arriving() {
    let shop = Shop::new();
    shop.dispatch("job", "wait", 1500);
    shop.dispatch_at(SystemTime::now() + HOUR, 1500);
    assert_eq!(shop.state("1-1"), None, "this leaves a mark in the index");
    for (state, expected) in [(Waiting, vec![250, 500, 750, 1000, 1250, 1500]), (Delayed, vec![1000, 1500])] {
        let (mut steps, mut added) = (Vec::new(), Vec::new());
        let deleted = shop.inspector.purge("queue", &[state], |deleted| {
            steps.push(deleted);
            added.extend(match state {
                Waiting => shop.dispatch("job", "new", 1),
                _ => shop.dispatch_at(SystemTime::now() + 2 * HOUR, 1),
            });
        });
        assert_eq!((deleted.expect("a purge"), steps), (1500, expected));
        assert_eq!(shop.ids(TaskQuery::new(state)), added);
    }
    assert_eq!(shop.keys("*index*"), [""; 0]);
}

#[test]
fn a_purge_keeps_the_tasks_and_dead_letters_of_a_group_that_shares_the_stream() {
    let shop = Shop::new();
    let ids = shop.dispatch("job", "wait", 3);
    for group in ["shop", "audit"] {
        shop.server.command(&["XGROUP", "CREATE", "shop:queue", group, "0"]);
        shop.server.command(&[
            "XADD",
            "shop:queue:dead",
            "*",
            "payload",
            "{}",
            "id",
            "1-0",
            "attempts",
            "1",
            "group",
            group,
            "error",
            "no",
        ]);
    }
    shop.server.command(&["XADD", "shop:queue", "*", "payload", "{}", "retry", "2-0 1 audit"]);
    assert_eq!(shop.inspector.purge("queue", &[Waiting, Dead], drop).expect("a purge"), 4);
    assert_eq!([&*ids[0], "1-0", "2-0"].map(|id| shop.state(id)), [None; 3]);
    let of_group = |group| {
        Client::builder(&*shop.url, group).call_limit(CAP).connect().expect("valid options").inspector()
    };
    let error = of_group("typo").purge("shop:queue", &[Waiting], drop).expect_err("it is not a reader");
    assert!(error.to_string().contains("never read"), "{error}");
    let count =
        |state| of_group("audit").list("shop:queue", &TaskQuery::new(state)).expect("a page").tasks.len();
    assert_eq!([Waiting, Dead].map(count), [4, 1]);
}

#[test]
fn a_purge_keeps_the_tasks_of_another_queue_in_the_shared_delayed_set() {
    let (shop, key) = (Shop::new(), "taskrunner:shop:delayed_tasks");
    let theirs = r#"{"id":"a","task":"job","time":1,"queue":"mail","payload":1}"#;
    let ours = r#"{"id":"b","task":"job","time":1,"payload":{"n":1,"time":1,"queue":"mail"}}"#;
    shop.server.command(&["ZADD", key, "1", theirs, "1", ours]);
    assert_eq!(shop.ids(TaskQuery::new(Delayed)), ["b"]);
    assert_eq!(shop.inspector.purge("queue", &[Delayed], drop).expect("a purge"), 1);
    assert_eq!(shop.server.command(&["ZRANGE", key, "0", "0"]).list()[0].text(), theirs);
}

#[test]
fn the_delayed_tasks_of_a_go_group_are_purged_only_with_the_queue_that_it_reads() {
    let shop = Shop::new();
    shop.server.command(&["XGROUP", "CREATE", "go:tasks", "shop", "0", "MKSTREAM"]);
    shop.server.command(&["ZADD", "taskrunner:shop:delayed_tasks", "1", r#"{"id":"a","task":"job"}"#]);
    let purge = |queue| shop.inspector.purge(queue, TaskState::QUEUED, drop).expect("a purge");
    assert_eq!(["typo", "go:typo"].map(purge), [0, 0]);
    shop.client.prepare("job").queue("bulk").send("wait").expect("it is added");
    assert_eq!(["bulk", "go:tasks"].map(purge), [1, 1]);
}

#[test]
fn a_purge_deletes_or_keeps_entries_as_the_runners_would() {
    let shop = Shop::new();
    let (runner, _release) = shop.start();
    shop.wait_for_state("queue", &shop.dispatch("job", "die", 1)[0], Dead);
    runner.stop(CAP).expect("it stops");
    shop.server.command(&["XGROUP", "CREATE", "shop:queue", "forgotten", "0"]);
    let kept = Client::builder(&*shop.url, "shop")
        .call_limit(CAP)
        .queue(Queue::named("log").delete_on_ack(false))
        .task("job");
    for (client, left) in [(&shop.client, 0), (&kept.connect().expect("valid options"), 1)] {
        client.dispatch("job", "wait").expect("it is added");
        assert_eq!(client.inspector().purge(client.queue_name(), &[Waiting], drop).expect("a purge"), 1);
        assert_eq!(client.stats().expect("a reply").waiting, 0);
        assert_eq!(shop.server.command(&["XLEN", &format!("shop:{}", client.queue_name())]).int(), left);
    }
}

#[test]
fn a_lock_that_cannot_be_released_does_not_strand_the_others() {
    Shop::on_a_server_and_a_cluster(|shop| {
        let job = Task::<String>::new("job").unique_by(HOUR, String::clone);
        for key in ["denied", "allowed"] {
            job.dispatch(&shop.client, key).expect("it is added");
        }
        shop.server.command(&["ACL", "SETUSER", "default", "resetkeys", "~*shop*", "~*allowed"]);
        let error = shop.inspector.purge("queue", &[Waiting], drop).expect_err("a lock is refused");
        assert!(error.to_string().contains("after deleting 2 tasks"), "{error}");
        assert_eq!(shop.keys("*unique*"), ["taskrunner:unique:job:denied"]);
    });
}

#[test]
fn with_two_main_queues_a_purge_spares_delayed_tasks_that_name_neither() {
    let shop = Shop::new();
    shop.server.command(&["HSET", "taskrunner:shop:queues", "queue", "1 1 ", "go:tasks", "1 1 "]);
    let named = r#"{"id":"b","task":"job","time":1,"queue":"queue","payload":1}"#;
    shop.server.command(&[
        "ZADD",
        "taskrunner:shop:delayed_tasks",
        "1",
        r#"{"id":"a","task":"job"}"#,
        "1",
        named,
    ]);
    assert_eq!(shop.inspector.purge("queue", &[Delayed], drop).expect("a purge"), 1);
    assert_eq!(shop.ids(TaskQuery::new(Delayed)), ["a"]);
}
