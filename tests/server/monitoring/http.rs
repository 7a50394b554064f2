//! `--http`: what programs in other languages, load balancers, probes and Prometheus get.

use std::io::Write;
use std::net::{Ipv4Addr, TcpStream};

use harness::candidates::{next_leader, wait_until_following};
use harness::command_line::{refused, taskrunner};
use harness::http::{get, read_answer};
use harness::server::free_port;
use harness::{CAP, Campaign, Server, eventually, rounds, unique_group};
use serde_json::Value;

/// Starts a candidate, and returns it with its HTTP port.
fn start(server: &Server, group: &str, args: &[&str]) -> (Campaign, u16) {
    let port = free_port();
    let address = format!("127.0.0.1:{port}");
    (Campaign::start(group, &server.url(), &[&["--http", &address], args].concat()), port)
}

fn state(port: u16) -> Value {
    let (status, body) = get(port, "/").expect("it answers");
    assert_eq!(status, 200);
    serde_json::from_str(&body).expect("JSON")
}

#[test]
fn the_leader_alone_has_status_200_and_everybody_knows_who_it_is() {
    let (server, group) = (Server::start(), unique_group("http"));
    let (mut first, leader) = start(&server, &group, &["--name", "web-1"]);
    let token = next_leader(std::slice::from_ref(&first), 0).token;
    let (second, follower) = start(&server, &group, &["--name", "web-2"]);
    wait_until_following(&second);

    assert_eq!(get(leader, "/leader").expect("it answers"), (200, format!("{token}\n")));
    assert_eq!(get(follower, "/leader").expect("it answers").0, 503);
    let (leads, follows) = (state(leader), state(follower));
    for (state, role) in [(&leads, "leader"), (&follows, "follower")] {
        assert_eq!(state["role"], role);
        assert_eq!((&state["leader_name"], &state["token"]), (&Value::from("web-1"), &Value::from(token)));
        assert_eq!((&state["failing_since_us"], &state["error"]), (&Value::Null, &Value::Null));
    }
    assert_eq!((&leads["leader"], &follows["leader"]), (&leads["id"], &leads["id"]));
    assert!(leads["leads_for_ms"].as_u64().is_some_and(|left| left > 0 && left < 5_000), "{leads}");
    assert_eq!(follows["leads_for_ms"], Value::Null);
    let metric = |port, value| {
        let line = format!("leader_election_master_status{{name=\"{group}\"}} {value}");
        let (status, text) = get(port, "/metrics").expect("it answers");
        assert!(status == 200 && text.lines().any(|it| it == line), "{line} is not in {text}");
    };
    metric(leader, 1);
    metric(follower, 0);

    first.terminate();
    first.wait_exit(CAP);
    second.wait_event(0, "promoted", CAP);
    assert_eq!(get(follower, "/leader?from=proxy").expect("it answers").0, 200);
    get(leader, "/leader").expect_err("it has ended");
}

#[test]
fn an_outage_of_redis_is_shown_but_no_reason_to_start_the_process_again() {
    let (server, group) = (Server::start(), unique_group("outage"));
    let (candidate, port) = start(&server, &group, &["--ttl", "500ms", "--wait", "100ms"]);
    candidate.wait_event(0, "promoted", CAP);
    server.freeze();
    candidate.wait_event(0, "demoted", CAP);
    let state = eventually(CAP, || {
        let state = state(port);
        if state["role"] == "follower" && state["error"] != Value::Null { Ok(state) } else { Err(state) }
    });
    assert!(state["failing_since_us"].as_u64().is_some(), "{state}");
    assert_eq!(state["leader"], Value::Null, "{state}");
    assert_eq!(get(port, "/livez").expect("it answers"), (200, "ok\n".to_owned()));
    assert_eq!(get(port, "/leader").expect("it answers").0, 503);
    let mark = candidate.mark();
    server.thaw();
    candidate.wait_event(mark, "promoted", CAP);
    eventually(CAP, || {
        Some(self::state(port)).filter(|it| it["failing_since_us"].is_null()).ok_or("it fails")
    });
}

/// Half requests, garbage and endless headers, from more clients than the server keeps.
#[test]
fn bad_clients_hold_up_neither_the_election_nor_other_clients() {
    let (server, group) = (Server::start(), unique_group("hostile"));
    let (candidate, port) = start(&server, &group, &[]);
    let token = candidate.wait_event(0, "promoted", CAP).token().expect("a token");
    let connect = || TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("it listens");
    let send = |bytes: &[u8]| {
        let mut stream = connect();
        // It may answer and close before everything is sent.
        stream.write_all(bytes).ok();
        stream
    };
    let mut clients: Vec<TcpStream> = (0..rounds(1_000, 100))
        .map(|number| match number % 3 {
            0 => connect(),
            1 => send(b"GET /leader HTTP/1.1\r\nHost: "),
            _ => send(&[number as u8; 100]),
        })
        .collect();
    for (bytes, expected) in [
        (&b"\x16\x03\x01 no HTTP\r\n\r\n"[..], 400),
        (&[b"GET / HTTP/1.1\r\nCookie: ".to_vec(), vec![b'x'; 20_000]].concat(), 431),
        (&[b"GET / HTTP/1.1\r\n".to_vec(), b"A: b\r\n".repeat(101)].concat(), 431),
        (b"POST /leader HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc", 405),
        (b"GET /nothing HTTP/1.1\r\n\r\n", 404),
    ] {
        assert_eq!(read_answer(send(bytes)).expect("an answer").0, expected);
    }
    for _ in 0..rounds(300, 10) {
        assert_eq!(get(port, "/leader").expect("it answers"), (200, format!("{token}\n")));

        // Slow clients come again and again.
        clients.extend((0..10).map(|_| connect()));
    }

    let events = candidate.events();
    assert!(!events.iter().any(|line| line.is("demoted") || line.is("error")), "{events:?}");
}

#[test]
fn an_address_that_cannot_be_used_prevents_the_start() {
    let (server, group) = (Server::start(), unique_group("address"));
    let taken = format!("127.0.0.1:{}", server.port());
    for address in [taken.as_str(), "9300"] {
        let args = ["campaign", "--group", &group, "--redis", &server.url(), "--http", address];
        let message = refused(taskrunner(&args));
        assert!(message.contains("--http") && message.contains(address), "{message}");
    }
}
