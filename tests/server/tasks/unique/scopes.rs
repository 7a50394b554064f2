//! A unique task excludes only tasks of its own name and stream, and shares its locks with Go.

use std::time::Duration;

use crossbeam_channel::bounded;
use harness::{CAP, Reply, Server, eventually};
use serde_json::Value;
use taskrunner::runner::{
    Cancellation, Client, Context, DeadLetterFilter, ErrorKind, Schedule, Task, TaskRunner,
};

use crate::connections::logins::set_user;
use crate::tasks::clients::{connect, server_and_cluster};

const HOUR: Duration = Duration::from_secs(3600);

fn report() -> Task<String> {
    Task::new("report").unique_by(HOUR, String::clone).retries(0)
}

fn is_duplicate(client: &Client, key: &str) -> bool {
    let error = report().dispatch(client, key).err();
    error.inspect(|error| assert_eq!(error.kind(), ErrorKind::Duplicate, "{error}")).is_some()
}

fn locks(server: &Server) -> usize {
    server.command(&["KEYS", "taskrunner:unique:*"]).list().len()
}

/// Takes a lock as Go does.
fn go_producer_locks(server: &Server, key: &str) -> bool {
    server.command(&["SET", &format!("taskrunner:unique:report:{key}"), "q83vEjRWeJA=", "NX"]) != Reply::Nil
}

/// Ends a group's first task as Go does: it releases the lock that the message names.
fn go_worker_finishes(server: &Server, group: &str) {
    let stream = format!("{group}:queue");
    let entries = server.command(&["XRANGE", &stream, "-", "+"]);
    let entry = entries.list()[0].list();
    let message: Value = serde_json::from_str(entry[1].list()[1].text()).expect("JSON");
    let key = format!("taskrunner:unique:{}", message["unique_key"].as_str().expect("a name"));
    assert_eq!(message["unique_lock_value"], server.command(&["GET", &key]).text());
    assert!(server.command(&["PTTL", &key]).int() > 0);
    server.command(&["DEL", &key]);
    server.command(&["XDEL", &stream, entry[0].text()]);
}

#[test]
fn groups_are_independent_with_the_minimal_acl_and_go_workers() {
    for (server, url) in server_and_cluster() {
        let on_cluster = if url.contains("cluster") { "+get +asking" } else { "" };
        let acl = format!(
            "-@all ~taskrunner:* ~staging:queue* ~prod:queue* +eval +xadd +set +del +time +zadd +zrem +publish {on_cluster}"
        );
        set_user(&server, "app", &acl.split_whitespace().collect::<Vec<_>>());
        let [staging, prod] =
            ["staging", "prod"].map(|group| connect(&url.replace("://", "://app:app@"), group));
        for key in ["a", "{tag}", "{}", "a}b", "a{b", "\",\"unique_lock_value\":\\/ü\n\0%1"] {
            let duplicates = [&staging, &prod, &staging, &prod].map(|client| is_duplicate(client, key));
            assert_eq!(duplicates, [false, false, true, true], "{key:?}");
            go_worker_finishes(&server, "staging");
            assert!(is_duplicate(&prod, key), "{key:?}");
            go_worker_finishes(&server, "prod");
            assert_eq!(locks(&server), 0, "{key:?}");
        }
    }
}

#[test]
fn go_and_rust_producers_exclude_each_other() {
    for (server, url) in server_and_cluster() {
        let prod = connect(&url, "prod");
        assert!(go_producer_locks(&server, "theirs") && is_duplicate(&prod, "theirs"));
        assert!(!is_duplicate(&prod, "ours") && !go_producer_locks(&server, "ours"));
    }
}

#[test]
fn tasks_are_independent_even_if_their_names_and_keys_join_to_the_same_text() {
    let server = Server::start();
    let client = connect(&server.url(), "prod");
    let tasks = [
        (report(), "a:b"),
        (Task::new("report:a").unique_by(HOUR, String::clone), "b"),
        (Task::new("report:a:b").unique(HOUR), ""),
    ];
    let ids = tasks.each_ref().map(|(task, key)| task.dispatch(&client, *key).expect("it is the first"));
    for ((task, key), id) in tasks.iter().zip(ids) {
        assert_eq!(task.dispatch(&client, *key).expect_err("it is locked").kind(), ErrorKind::Duplicate);
        assert_eq!(client.cancel(&id).expect("an answer"), Cancellation::Removed);
    }
    assert_eq!(locks(&server), 0);
}

#[test]
fn delayed_and_periodic_tasks_run_while_another_group_holds_their_locks() {
    for (server, url) in server_and_cluster() {
        let staging = connect(&url, "staging");
        assert!(!is_duplicate(&staging, "delayed") && !is_duplicate(&staging, "periodic"));
        let (ran, runs) = bounded(10_000);
        let prod = connect(&url, "prod");
        report().dispatch_after(&prod, "delayed", Duration::ZERO).expect("it is dispatched");
        let _runner = TaskRunner::builder(&url, "prod")
            .call_limit(CAP)
            .task(report(), move |context: &Context, key: String| {
                ran.send((is_duplicate(&prod, &key), key)).ok();
                context.sleep(HOUR)
            })
            .periodic("report", "periodic", Schedule::every(Duration::from_millis(50)))
            .start()
            .expect("it starts");
        let mut ran = [(); 2].map(|()| runs.recv_timeout(CAP).expect("it runs"));
        ran.sort();
        assert_eq!(ran, [(true, "delayed".to_owned()), (true, "periodic".to_owned())]);
        ["prod", "prod", "staging", "staging"]
            .into_iter()
            .for_each(|group| go_worker_finishes(&server, group));
    }
}

#[test]
fn a_requeued_task_takes_whichever_key_is_free_by_then() {
    for (server, url) in server_and_cluster() {
        let [staging, prod] = ["staging", "prod"].map(|group| connect(&url, group));
        let requeue = || prod.requeue(&DeadLetterFilter::all()).expect("an answer").tasks;
        let fail = || {
            let builder = TaskRunner::builder(&url, "prod")
                .call_limit(CAP)
                .task(report(), |_: &Context, _| Err("no luck"));
            let runner = builder.start().expect("it starts");
            eventually(CAP, || {
                (server.command(&["XLEN", "prod:queue"]).int() == 0).then_some(()).ok_or("it waits")
            });
            runner.stop(CAP).expect("it stops");
        };
        assert!(!is_duplicate(&prod, "a"));
        fail();
        assert!(!is_duplicate(&staging, "a"));
        assert_eq!((requeue(), is_duplicate(&prod, "a")), (1, true));
        fail();
        go_worker_finishes(&server, "staging");
        // The dead letter names the scoped key, and this task holds the shared one.
        assert_eq!((is_duplicate(&prod, "a"), requeue()), (false, 0));
        go_worker_finishes(&server, "prod");
        assert_eq!((requeue(), go_producer_locks(&server, "a")), (1, false));
        go_worker_finishes(&server, "prod");
        assert_eq!(locks(&server), 0);
    }
}
