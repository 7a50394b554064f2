//! A dispatch that is stored as text, and the relay that sends it. tests/soak has the same on SQLite, with kills.

use std::time::{SystemTime, UNIX_EPOCH};

use harness::warnings::warnings;
use harness::{Proxy, in_own_process, in_own_process_within};
use serde_json::value::RawValue;
use taskrunner::election::{Elector, MemoryStore};
use taskrunner::runner::{Task, TestClient};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// Every field of format 1. Programs have such texts in their databases.
const FORMAT_1: [&str; 2] = [
    r#"{"taskrunner":1,"group":"g","task":{"name":"a","queue":"queue","result_kept_for":{"secs":3600,"nanos":0},"reservation_timeout":{"secs":1,"nanos":0},"unique":[{"secs":3600,"nanos":0},"7"]},"idempotency_key":"k","window":{"secs":3600,"nanos":0},"due":{"after":{"secs":3600,"nanos":0}},"expires_at":1000,"headers":{"h":"1"},"payload":7}"#,
    r#"{"taskrunner":1,"group":"g","task":{"name":"b","queue":"other","limits":{"all":[{"count":1,"period":null,"burst":null,"key":"7"},{"count":5,"period":{"secs":1,"nanos":0},"burst":2,"key":null}],"coalesces":true,"debounce":[{"secs":3600,"nanos":0},{"secs":3600,"nanos":0}]}},"idempotency_key":"k","window":{"secs":3600,"nanos":0},"due":{"at":{"secs":0,"nanos":0}},"payload":7}"#,
];

#[test]
fn a_text_has_a_fixed_format_and_is_sent_once() {
    on_server_and_cluster(|_, url| {
        let (client, second) = (client_at(url), Duration::from_secs(1));
        let a =
            Task::new("a").unique_by(HOUR, u32::to_string).reservation_timeout(second).returning::<()>(HOUR);
        let b = Task::new("b").queue("other").coalesce_by(u32::to_string).debounce(HOUR, HOUR);
        let a = a.prepare(&client).delay(HOUR).expires_at(UNIX_EPOCH + second).header("h", "1");
        let b = b.rate_limit(5, second).burst(2).prepare(&client).at(UNIX_EPOCH);
        for (dispatch, text) in [a, b].into_iter().zip(FORMAT_1) {
            let dispatch = dispatch.idempotency_key("k", HOUR);
            assert_eq!(dispatch.to_text(&7)?, text);
            let sent = client.send_text(text)?;
            assert_eq!([client.send_text(text)?, dispatch.send(&7)?], [sent.clone(), sent]);
        }
        assert_eq!(client.stats()?.delayed, 1);
        Ok(())
    });
}

#[test]
fn a_text_keeps_the_options_of_its_task_and_the_headers_of_its_request() -> TaskResult {
    let client =
        TestClient::new().on_dispatch(|task, headers| *headers.entry("trace".into()).or_default() += task);
    let sync = Task::new("sync").coalesce_by(|number: &u32| "k".repeat(200) + &(number / 100).to_string());
    let unique = Task::<u32>::new("unique").unique(HOUR);
    let texts = [sync.prepare(&client).to_text(&1)?, unique.prepare(&client).to_text(&1)?];
    assert!(client.dispatched(&sync).is_empty());
    sync.dispatch(&client, &2).and(unique.dispatch(&client, &2))?;
    client.send_text(&texts[0])?;
    assert_eq!(client.dispatched(&sync), [1]);
    assert_eq!(client.dispatched_headers(&sync)[0]["trace"], "sync");
    assert_eq!(client.send_text(&texts[1]).expect_err("refused").kind(), ErrorKind::Duplicate);

    // Two equal texts are two tasks.
    let raw = RawValue::from_string("[1,\n2]".to_owned())?;
    for text in [client.prepare("raw").to_text(&raw)?, client.prepare("raw").to_text(&raw)?] {
        assert_eq!(text.lines().count(), 1);
        client.send_text(&text)?;
    }
    assert_eq!(client.dispatched::<Vec<u32>>("raw"), [[1, 2], [1, 2]]);
    Ok(())
}

#[test]
fn what_could_not_be_sent_fails_before_the_commit() {
    let (client, task) = (TestClient::new(), Task::<u32>::new("job"));
    for dispatch in [
        task.prepare(&client).queue(""),
        task.prepare(&client).delay(Duration::MAX),
        task.prepare(&client).header("", ""),
        task.clone().coalesce_by(|_| String::new()).prepare(&client),
    ] {
        assert!(dispatch.to_text(&1).is_err(), "{dispatch:?}");
    }
    let text = task.prepare(&client).expires_at(SystemTime::now()).to_text(&1).expect("valid");
    for (from, to) in [
        ("\"test\"", "\"g\""),
        (":1,", ":2,"),
        ("expires_at", "later"),
        (":1,", ":\"hunter2\","),
        ("job", ""),
    ] {
        let error = client.send_text(&text.replacen(from, to, 1)).expect_err("refused");
        assert!(error.kind() == ErrorKind::Payload && !error.to_string().contains("hunter2"), "{error}");
    }
}

#[test]
fn a_text_past_the_limit_is_refused_unread() -> TaskResult {
    let client = TestClient::new();
    let text = Task::<u32>::new("job").prepare(&client).to_text(&1)? + &" ".repeat(128 << 20);
    let error = client.send_text(&text).expect_err("refused");
    assert!(error.to_string().contains("longer than 134217728 bytes"), "{error}");
    Ok(())
}

type Table = Arc<Mutex<Vec<(usize, String)>>>;

/// The channel gets a message for each `select`.
fn start_relay(client: &Client, table: &Table) -> (Elector, Receiver<()>) {
    let (client, table, (selected, selects)) = (client.clone(), Arc::clone(table), unbounded());
    let elector = Elector::builder(MemoryStore::new(), "relay").lead(move |leadership| {
        let table = || table.lock().expect("no panic with it");
        client.relay(
            &leadership,
            |limit| selected.send(()).map(|()| table().iter().take(limit).cloned().collect()),
            |ids| -> TaskResult {
                table().retain(|(id, _)| !ids.contains(id));
                Ok(())
            },
        )
    });
    (elector.start().expect("it starts"), selects)
}

#[test]
fn a_relay_deletes_a_row_only_once_the_replica_has_its_task() -> TaskResult {
    let servers = harness::Replicas::start(1);
    let client = client_at(&servers.master.url());
    let table = Table::new(Mutex::new(vec![(1, Task::<u32>::new("job").prepare(&client).to_text(&1)?)]));
    let rows = || table.lock().expect("no panic with it").len();
    Task::<u32>::new("job").dispatch(&client, &0)?;

    servers.cut(0);
    let _relay = start_relay(&client, &table);
    confirmed::wait_until_blocked(&servers.master);
    assert_eq!(rows(), 1);

    servers.heal(0);
    wait_until(|| rows() == 0);
    assert_eq!(servers.replica(0).command(&["XLEN", "g:queue"]).int(), 2);
    Ok(())
}

#[test]
fn a_relay_keeps_the_rows_that_it_cannot_send_and_sends_the_others() -> TaskResult {
    let server = Server::start();
    let (client, task) = (client_at(&server.url()), Task::<usize>::new("job"));
    let text = |number: usize| match number % 3 {
        0 => Ok(format!("damaged {number}")),
        1 => task.prepare(&client).queue("refused").to_text(&number),
        _ => task.prepare(&client).to_text(&number),
    };
    let table =
        Arc::new(Mutex::new((0..270).map(|it| Ok((it, text(it)?))).collect::<Result<Vec<_>, Error>>()?));
    let rows = || table.lock().expect("no panic with it").len();
    server.command(&["SET", "g:refused", ""]);
    server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    let (_elector, selects) = start_relay(&client, &table);
    selects.recv_timeout(CAP).and(selects.recv_timeout(CAP))?;
    assert_eq!(rows(), 270);
    server.command(&["CONFIG", "SET", "maxmemory", "0"]);
    wait_until(|| rows() == 180);
    assert_eq!(
        payloads(&client, TaskState::Waiting),
        Vec::from_iter((2..270).step_by(3).map(|it| it.to_string()))
    );
    server.command(&["DEL", "g:refused"]);
    wait_until(|| rows() == 90);
    assert_eq!(client.for_queue("refused")?.stats()?.waiting, 90);
    Ok(())
}

const SIZE_LIMITS: [&str; 2] = ["proto-max-bulk-len", "client-query-buffer-limit"];

#[test]
#[ignore = "slow"]
fn a_task_that_is_too_large_for_the_server_does_not_fail_the_delayed_tasks_before_it() -> TaskResult {
    let server = Server::start();
    server.command(&["CONFIG", "SET", SIZE_LIMITS[0], "1mb"]);
    let client = client_at(&server.url());
    let payloads = [1, 1, 1_100_000].map(|bytes| "x".repeat(bytes));

    let results = Task::<String>::new("job").prepare(&client).delay(HOUR).send_many(&payloads);
    assert_eq!(Vec::from_iter(results.iter().map(Result::is_ok)), [true, true, false]);
    assert_eq!(client.stats()?.delayed, 2);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_task_that_is_too_large_for_the_server_is_a_permanent_error() {
    on_server_and_cluster(|server, url| {
        let (client, task) = (client_at(url), Task::<String>::new("job"));
        for setting in SIZE_LIMITS {
            server.command(&["CONFIG", "SET", setting, "1mb"]);
            for (dispatch, bytes) in [
                (task.prepare(&client), 1_100_000),
                // The server closes the connection before this one is written.
                (task.prepare(&client), 8_000_000),
                (task.prepare(&client).delay(HOUR), 1_100_000),
                (task.clone().unique(HOUR).prepare(&client).idempotency_key("k", HOUR), 1_100_000),
            ] {
                let error = dispatch.send(&"x".repeat(bytes)).expect_err("refused");
                assert!(
                    error.kind() == ErrorKind::Permanent && error.to_string().contains(setting),
                    "{error}"
                );
                task.dispatch(&client, "small")?;
            }
            server.command(&["CONFIG", "SET", setting, "512mb"]);
        }
        assert_eq!(payloads(&client, TaskState::Waiting), ["\"small\""; 8]);
        Ok(())
    });
}

#[test]
fn a_large_task_whose_reply_is_lost_is_not_called_too_large() -> TaskResult {
    let server = Server::start();
    let proxy = Proxy::to(&server);
    let (client, task) = (client_at(&proxy.url()), Task::<String>::new("job"));
    task.dispatch(&client, "small")?;
    proxy.hold_replies();
    let sent = std::thread::spawn(move || task.dispatch(&client, &"x".repeat(1_100_000)));
    let length = || server.command(&["XLEN", "g:queue"]).int();
    wait_until(|| length() == 2);
    proxy.reset_all();
    proxy.pass();
    assert_eq!(sent.join().expect("no panic").expect_err("no reply").kind(), ErrorKind::Unknown);
    assert_eq!(length(), 2);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_relay_gets_past_a_row_that_is_too_large_and_sends_it_once_it_fits() {
    in_own_process_within(16 * CAP, || {
        let warnings = warnings();
        for setting in SIZE_LIMITS {
            let server = Server::with(&[&format!("--{setting}"), "1mb"]);
            let (client, task) = (client_at(&server.url()), Task::<String>::new("job"));
            let text = |key, payload: &str| {
                task.prepare(&client).idempotency_key(key, HOUR).to_text(payload).expect("a text")
            };
            // The relay needs 30 passes to reach the last row.
            let mut texts = vec!["damaged".to_owned(); 3000];
            (texts[1], texts[2999]) = (text(setting, &"x".repeat(1_100_000)), text("last", "small"));
            let table = Arc::new(Mutex::new(Vec::from_iter(texts.into_iter().enumerate())));
            let rows = || table.lock().expect("no panic with it").len();
            // Each pass parses the large row, and the pause between its attempts grows to a minute.
            let wait_for_rows =
                |count: usize| eventually(4 * CAP, || (rows() == count).then_some(()).ok_or(count));
            let connections = || {
                let info = server.command(&["INFO", "stats"]);
                let count =
                    info.text().lines().find_map(|line| line.strip_prefix("total_connections_received:"));
                count.and_then(|count| count.parse::<u32>().ok()).expect("a count")
            };
            let before = connections();
            let _relay = start_relay(&client, &table);
            wait_for_rows(2999);
            assert!(connections() - before < 25, "the row was sent in every pass");
            assert_eq!(payloads(&client, TaskState::Waiting), ["\"small\""]);
            server.command(&["CONFIG", "SET", setting, "512mb"]);
            wait_for_rows(2998);
            assert_eq!(server.command(&["XLEN", "g:queue"]).int(), 2);
        }
        let warnings = warnings.lock().expect("no panic").clone();
        for setting in SIZE_LIMITS {
            let row = format!("the row at position 2 (idempotency key {setting:?})");
            let count = warnings.iter().filter(|it| it.contains(&row) && it.contains("too large")).count();
            assert_eq!(count, 1, "{warnings:?}");
        }
    });
}

#[test]
fn a_relay_names_the_row_that_an_acl_refuses_and_keeps_the_order_of_its_queue() {
    in_own_process(|| {
        let (warnings, server) = (warnings(), Server::start());
        server.command(&["ACL", "SETUSER", "default", "resetkeys", "~*taskrunner:*", "~g:other*"]);
        let (client, task) = (client_at(&server.url()), Task::<usize>::new("job"));
        let rows = ["queue", "queue", "other"].into_iter().enumerate().map(|(id, queue)| {
            let dispatch = task.prepare(&client).queue(queue).idempotency_key(format!("k{id}"), HOUR);
            (id, dispatch.to_text(&id).expect("a text"))
        });
        let table = Arc::new(Mutex::new(Vec::from_iter(rows)));
        let rows = || table.lock().expect("no panic with it").len();
        let relay = start_relay(&client, &table);
        wait_until(|| rows() == 2);
        server.command(&["ACL", "SETUSER", "default", "allkeys"]);
        wait_until(|| rows() == 0);
        assert_eq!(payloads(&client, TaskState::Waiting), ["0", "1"]);
        drop(relay);
        let warnings = warnings.lock().expect("no panic").clone();
        let expected = "the row at position 1 (idempotency key \"k0\"); the relay leaves 2 rows";
        assert!(warnings.iter().any(|it| it.contains(expected) && it.contains("NOPERM")), "{warnings:?}");
    });
}

#[test]
fn a_relay_warns_when_it_deletes_the_rows_of_duplicates() {
    in_own_process(|| {
        let (warnings, client, (sender, deleted)) = (warnings(), TestClient::new(), unbounded());
        let dispatch = Task::<u32>::new("job").unique(HOUR).prepare(&client);
        let rows = Vec::from_iter((0..3).map(|id| (id, dispatch.to_text(&id).expect("a text"))));
        let elector = Elector::builder(MemoryStore::new(), "relay").lead(move |leadership| {
            client.relay(&leadership, |_| Ok::<_, Error>(rows.clone()), |ids| sender.send(ids.to_vec()))
        });
        let _elector = elector.start().expect("it starts");
        (0..3).for_each(|_| assert_eq!(deleted.recv_timeout(CAP), Ok(vec![0, 1, 2])));
        let warnings = warnings.lock().expect("no panic").clone();
        assert_eq!(
            warnings.iter().filter(|it| it.contains("the relay has deleted its row")).count(),
            1,
            "{warnings:?}"
        );
    });
}
