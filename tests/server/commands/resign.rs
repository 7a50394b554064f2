//! `taskrunner resign`: the leader steps down, wherever it runs.

use harness::candidates::{next_leader, wait_until_following};
use harness::command_line::{fails, taskrunner};
use harness::electors::{key_of, prompt_renewal, term_of};
use harness::{CAP, Campaign, Process, Server, run, unique_group, wait_until};

#[test]
fn the_leader_steps_down_and_another_instance_leads() {
    let (server, group) = (Server::start(), unique_group("resign"));
    let command = || taskrunner(&["resign", "--group", &group, "--redis", &server.url()]);
    let output = run(&mut command());
    assert!(output.status.success(), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("nobody leads group {group:?}\n"));
    let resign = || {
        let (key, mut admin) = (key_of(&group), server.admin());
        let field = |name| server.command(&["HGET", &term_of(&key), name]);
        let mut process = Process::capture(&mut command());
        wait_until(|| field("resign") == field("token"));
        // A leader learns of the request when it renews.
        prompt_renewal(&mut admin, &key, 2);
        process.finish();
        process.stdout()
    };
    let start =
        |name| Campaign::start(&group, &server.url(), &["--ttl", "60s", "--wait", "2s", "--name", name]);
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
