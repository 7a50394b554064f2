//! `taskrunner resign`: the leader steps down, wherever it runs.

use crate::support::candidates::{next_leader, wait_until_following};
use crate::support::command_line::{fails, taskrunner};
use crate::support::electors::key_of;
use crate::support::{CAP, Campaign, Server, run, unique_group};

#[test]
fn the_leader_steps_down_and_another_instance_leads() {
    let (server, group) = (Server::start(), unique_group("resign"));
    let resign = || {
        let mut command = taskrunner(&["resign", "--group", &group, "--redis", &server.url()]);
        let output = run(&mut command);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("text")
    };
    assert_eq!(resign(), format!("nobody leads group {group:?}\n"));
    let start =
        |name| Campaign::start(&group, &server.url(), &["--ttl", "1s", "--wait", "2s", "--name", name]);
    let first = start("first");
    let led = next_leader(std::slice::from_ref(&first), 0);
    let second = start("second");
    wait_until_following(&second);

    let said = resign();
    let lines: Vec<_> = said.lines().collect();
    assert!(
        matches!(lines[..], [asked, leads] if asked.starts_with("asked first/") && leads.starts_with("second/")),
        "{said}"
    );
    let demoted = first.wait_event(0, "demoted", CAP);
    assert_eq!((demoted.token(), demoted.text("reason")), (Some(led.token), "resigned"));

    // It contends again after its pause.
    let mark = first.mark();
    assert!(resign().contains("asked second/"));
    first.wait_event(mark, "promoted", CAP);
}

#[test]
fn a_go_instance_cannot_be_asked() {
    let (server, group) = (Server::start(), unique_group("resign"));
    server.command(&["SET", &key_of(&group), "an-id-of-go", "PX", "60000"]);
    let message = fails(taskrunner(&["resign", "--group", &group, "--redis", &server.url()]), 1);
    assert!(message.contains("an-id-of-go") && message.contains("Go version"), "{message}");
}

#[test]
fn the_wait_for_a_leader_with_a_long_lease_can_be_limited() {
    let (server, group) = (Server::start(), unique_group("resign"));
    let leader = Campaign::start(&group, &server.url(), &["--ttl", "1h"]);
    leader.wait_event(0, "promoted", CAP);
    let output =
        run(&mut taskrunner(&["resign", "--group", &group, "--redis", &server.url(), "--timeout", "100ms"]));
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("within 100ms"), "{output:?}");
}
