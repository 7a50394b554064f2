//! Programs that store a dispatch in their own database, and send it after the commit.

use std::cell::RefCell;
use std::io;

use taskrunner::election::Leadership;
use taskrunner::runner::{ErrorKind, Task, TaskState, TestClient};

use super::in_2020;
use super::shop::{find, producer};
use crate::harness::Redis;

/// Texts in this release's format, each with its idempotency key and the state in which its task begins.
const STORED: [(&str, TaskState, &str); 4] = [
    (
        "result",
        TaskState::Delayed,
        r#"{"taskrunner":1,"group":"example","task":{"name":"result","queue":"queue","result_kept_for":{"secs":3600,"nanos":0},"reservation_timeout":{"secs":3600,"nanos":0}},"idempotency_key":"result","window":{"secs":3600,"nanos":0},"due":{"at":{"secs":4817836800,"nanos":0}},"expires_at":5177836800000,"headers":{"tenant":"acme"},"payload":7}"#,
    ),
    (
        "unique",
        TaskState::Delayed,
        r#"{"taskrunner":1,"group":"example","task":{"name":"unique","queue":"queue","unique":[{"secs":3600,"nanos":0},"acme"]},"idempotency_key":"unique","window":{"secs":3600,"nanos":0},"due":{"after":{"secs":3600,"nanos":0}},"expires_at":5177836800000,"headers":{"tenant":"acme"},"payload":7}"#,
    ),
    (
        "limits",
        TaskState::Waiting,
        r#"{"taskrunner":1,"group":"example","task":{"name":"limits","queue":"queue","limits":{"all":[{"count":2,"period":null,"burst":null,"key":null},{"count":1,"period":null,"burst":null,"key":"acme"},{"count":9,"period":{"secs":3600,"nanos":0},"burst":null,"key":null},{"count":3,"period":{"secs":3600,"nanos":0},"burst":null,"key":"acme"}],"coalesces":false,"debounce":null}},"idempotency_key":"limits","window":{"secs":3600,"nanos":0},"expires_at":5177836800000,"headers":{"tenant":"acme"},"payload":7}"#,
    ),
    (
        "debounce",
        TaskState::Limited,
        r#"{"taskrunner":1,"group":"example","task":{"name":"debounce","queue":"queue","limits":{"all":[{"count":1,"period":null,"burst":null,"key":"acme"}],"coalesces":true,"debounce":[{"secs":3600,"nanos":0},{"secs":7200,"nanos":0}]}},"idempotency_key":"debounce","window":{"secs":3600,"nanos":0},"expires_at":5177836800000,"headers":{"tenant":"acme"},"payload":7}"#,
    ),
];

#[test]
fn the_texts_of_this_release_stay_readable() {
    let redis = Redis::start();
    let client = producer(&redis);
    for (key, state, text) in STORED {
        let [first, again] = [text; 2].map(|text| client.send_text(text).unwrap());
        assert_eq!(first.id(), again.id());
        let task = find(&client, first.id());
        assert_eq!((task.idempotency_key.as_deref(), task.state), (Some(key), state));
        assert_eq!((task.payload.as_deref(), &*task.headers["tenant"]), (Some("7"), "acme"));
        assert_eq!(task.expires_at, Some(in_2020(1_000_000)));
    }
    assert_eq!(client.send_text("nonsense").unwrap_err().kind(), ErrorKind::Payload);
}

#[test]
fn a_relay_sends_each_text_once_and_deletes_its_row() {
    let (client, mail, leadership) = (TestClient::new(), Task::<u32>::new("mail"), Leadership::for_test(1));
    let (first, second) =
        (mail.prepare(&client).to_text(&1).unwrap(), client.prepare("mail").to_text(&2).unwrap());
    let table = RefCell::new(vec![(1, first.clone()), (2, first), (3, second)]);
    let mut reads = 0..100;
    let select = |limit| {
        if table.borrow().is_empty() {
            leadership.step_down();
        }
        reads.next().map(|_| table.borrow().iter().take(limit).cloned().collect()).ok_or("rows are left")
    };
    let delete = |ids: &[u8]| {
        table.borrow_mut().retain(|(id, _)| !ids.contains(id));
        io::Result::Ok(())
    };
    client.relay(&leadership, select, delete).unwrap();
    assert_eq!(client.dispatched(&mail), [1, 2]);
}
