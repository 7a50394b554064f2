//! The library in a program that turns on other features of its dependencies. `tests/scripts/check_features.sh` builds and runs this.

use std::io::Read;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Once, mpsc};
use std::time::{Duration, Instant, SystemTime};
use std::{env, fs, io, thread};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use taskrunner::election::Elector;
use taskrunner::runner::{Completion, Context, Schedule, Task, TaskRunner, TestClient};
use tempfile::TempDir;

const CAP: Duration = Duration::from_secs(30);
const HOUR: Duration = Duration::from_secs(3600);

/// Gives the machine two zones, both nine hours ahead of UTC.
fn write_zones() {
    let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    let zone = [&b"TZif"[..], &[0; 16], &counts, &(9 * 3600_u32).to_be_bytes(), b"\0\0JST\0"].concat();
    let directory = env::var("TZDIR").expect("tests/scripts/check_features.sh sets it");
    for name in ["Europe/Berlin", "Mars/Olympus"] {
        let path = Path::new(&directory).join(name);
        fs::create_dir_all(path.parent().expect("a region")).expect("a writable directory");
        fs::write(path, &zone).expect("a writable directory");
    }
}

/// The first due time after noon of 27 March 2027.
fn next_time(expression: &str, zone: &str) -> Option<String> {
    static ZONES: Once = Once::new();
    ZONES.call_once(write_zones);

    let from: Timestamp = "2027-03-27T12:00:00Z".parse().expect("a time");
    let from = SystemTime::try_from(from).expect("a time");
    let next = Schedule::cron(expression, zone).next_after(from)?;
    Some(Timestamp::try_from(next).expect("a time").to_string())
}

#[test]
fn a_built_in_zone_wins_over_the_machines() {
    assert_eq!(next_time("0 20 * * *", "Europe/Berlin").as_deref(), Some("2027-03-27T19:00:00Z"));
    let of_machine = TimeZone::get("Europe/Berlin").expect("it was written");
    assert_eq!(of_machine.to_offset(Timestamp::now()).seconds(), 9 * 3600);
}

#[test]
fn a_zone_that_the_machine_lacks_works() {
    assert_eq!(next_time("0 20 * * *", "US/Eastern").as_deref(), Some("2027-03-28T00:00:00Z"));
    assert_eq!(next_time("30 23 * * SAT", "America/Nuuk").as_deref(), Some("2027-03-28T01:00:00Z"));
}

#[test]
fn a_zone_that_only_the_machine_has_works() {
    assert_eq!(next_time("0 20 * * *", "Mars/Olympus").as_deref(), Some("2027-03-28T11:00:00Z"));
    assert_eq!(next_time("0 20 * * *", "Mars/Tharsis"), None);
}

#[test]
fn the_test_client_compares_numbers_by_value_and_members_in_any_order() {
    let client = TestClient::new();
    let payload = RawValue::from_string(r#"{"b":1.50,"a":2e3}"#.to_owned()).expect("JSON");
    client.dispatch("price", &payload).expect("it is dispatched");
    client.assert_dispatched("price", &json!({"a": 2000.0, "b": 1.5}));
}

#[test]
fn a_tls_handshake_starts_although_rustls_has_two_providers() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("rediss://{}/?ephemeral=true#insecure", listener.local_addr().expect("an address"));
    let (sender, first_byte) = mpsc::channel();
    thread::spawn(move || sender.send(listener.accept().ok().and_then(|(it, _)| it.bytes().next()?.ok())));

    let _elector = Elector::builder(&url, "tls").start().expect("it starts");
    const HANDSHAKE: u8 = 22;
    assert_eq!(first_byte.recv_timeout(CAP), Ok(Some(HANDSHAKE)));
}

struct Server {
    process: Child,
    url: String,
    _directory: TempDir,
}

impl Server {
    fn start() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let socket = directory.path().join("socket");
        let mut command = Command::new(env::var("REDIS_SERVER").expect("tests/scripts/check_features.sh sets it"));
        command.args(["--port", "0", "--save", "", "--unixsocket"]).arg(&socket);
        let process = command.current_dir(&directory).stdout(Stdio::null()).spawn().expect("it starts");
        let server = Self { process, url: format!("unix://{}?ephemeral=true", socket.display()), _directory: directory };

        let give_up_at = Instant::now() + CAP;
        while !socket.exists() {
            assert!(Instant::now() < give_up_at, "the server does not listen");
            thread::sleep(Duration::from_millis(10));
        }
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process.kill().expect("it is our child");
        self.process.wait().expect("it is our child");
    }
}

#[test]
fn a_payload_comes_back_unchanged_through_a_delay_a_limit_and_a_retry() {
    let server = Server::start();
    let task = Task::<Value>::new("echo").retries(1).backoff(|_| Duration::ZERO);
    let task = task.concurrency_by(1, |payload| payload["z"].to_string()).returning::<Value>(HOUR);
    let echo = |context: &Context, payload: Value| match context.attempt() {
        1 => Err(io::Error::other("the first attempt fails")),
        _ => Ok(payload),
    };
    let runner =
        TaskRunner::builder(&server.url, "shop").task_with_result(&task, echo).start().expect("it starts");

    let text = r#"{"z":123456789012345678901234567890,"a":[0.10,-1,null]}"#;
    let payload: Value = serde_json::from_str(text).expect("JSON");
    let dispatch = task.prepare(runner.client()).header("trace", "7").delay(Duration::from_millis(10));
    let sent = dispatch.send(&payload).expect("it is dispatched");
    match task.wait(runner.client(), sent.id(), CAP).expect("the server answers") {
        Some(Completion::Succeeded(result)) => assert_eq!(result.to_string(), text),
        other => panic!("{other:?}"),
    }
    runner.stats().expect("the server answers");
    assert_eq!(runner.client().inspector().queues().expect("the server answers").len(), 1);
    runner.stop(CAP).expect("it stops");
}

#[test]
fn an_idempotency_key_ignores_the_order_of_members() {
    let server = Server::start();
    let runner = TaskRunner::builder(&server.url, "shop").declare("order").start().expect("it starts");
    let ids = [json!({"a": 1, "b": 2}), json!({"b": 2, "a": 1})].map(|payload| {
        let dispatch = runner.client().prepare("order").idempotency_key("7", HOUR);
        dispatch.send(&payload).expect("it is the same task").id().to_owned()
    });
    assert_eq!(ids[0], ids[1]);
}

#[test]
fn a_periodic_task_runs() {
    let server = Server::start();
    let (sender, payloads) = mpsc::channel();
    let payload = json!({"z": 0.5, "a": 1});
    let _runner = TaskRunner::builder(&server.url, "shop")
        .task("tick", move |_: &Context, payload: Value| sender.send(payload))
        .periodic("tick", &payload, Schedule::every(Duration::from_millis(100)))
        .start()
        .expect("it starts");
    assert_eq!(payloads.recv_timeout(CAP), Ok(payload));
}
