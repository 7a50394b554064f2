//! The options of `taskrunner queue`, as people mistype them.

use std::time::{SystemTime, UNIX_EPOCH};

use harness::command_line::{queue, queue_fails};
use harness::{Server, run};

const DEAD: &str = "shop:queue:dead";

fn server_with_a_letter_of_20_days() -> Server {
    let server = Server::start();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    let id = format!("{}000-0", now - 20 * 24 * 3600);
    server.command(&["XADD", DEAD, &id, "payload", r#"{"task_name":"mail"}"#, "error", "no luck"]);
    server
}

#[test]
fn an_ambiguous_age_is_refused() {
    let server = server_with_a_letter_of_20_days();
    for (age, cause) in [("30M", "m for minutes"), ("1h30M", "or months"), ("2 1d", "a unit is missing")] {
        let said = queue_fails(&server.url(), &["dead", "delete", "--group=shop", "--newer-than", age], 2);
        assert!(said.contains(cause), "{said}");
    }
    for (action, option, left) in [
        ("delete", "--older-than=1000y", 1),
        ("delete", "--newer-than=1h 30m", 1),
        ("delete", "--newer-than=30months", 0),
    ] {
        let output = run(&mut queue(&server.url(), &["dead", action, "--group=shop", option]));
        assert!(output.status.success(), "{output:?}");
        assert_eq!(server.command(&["XLEN", DEAD]).int(), left, "{action} {option}");
    }
}

#[test]
fn zero_empty_and_padded_values_are_explained_and_delete_nothing() {
    let server = server_with_a_letter_of_20_days();
    for (command, status, message) in [
        (&["dead", "delete", "--task="][..], 0, "--task is empty"),
        (&["dead", "delete", "--task=mail\r"], 0, "whitespace or a quote"),
        (&["dead", "delete", "--newer-than=0s"], 0, "--newer-than is zero"),
        (&["dead", "delete", "--newer-than=1d", "--older-than=30d"], 0, "no dead letter matches"),
        (&["dead", "delete", "--older-than="], 2, "--older-than"),
        (&["dead", "delete", ""], 2, "queue dead list"),
        (&["dead", "delete", "99999999999999999999-0"], 2, "queue dead list"),
        (&["dead", "delete", "0-0"], 1, "was not found"),
        (&["dead", "list", "--older-than=0s"], 0, "any age"),
        (&["retry", "--task="], 0, "--task is empty"),
        (&["cancel", ""], 1, "the id is empty"),
        (&["schedules", "pause", ""], 1, "no schedule \"\""),
        (&["stats", "--prefix='shop'"], 0, "quotes"),
        (&["stats", "--queue=queue "], 0, "whitespace"),
    ] {
        let output = run(queue(&server.url(), command).arg("--group=shop"));
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(status) && said.contains(message), "{command:?}: {output:?}");
    }
    assert_eq!(server.command(&["XLEN", DEAD]).int(), 1);
}
