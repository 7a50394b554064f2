//! What the new commands share with the old ones: help, the options that name the server, and exit statuses.

use serde_json::json;

use crate::harness::{Redis, STRING, http, http_address, wait_until};

/// The commands that end by themselves, each with its exit status on an empty server.
const COMMANDS: [(&str, i32); 13] = [
    ("groups", 0),
    ("history --group example", 0),
    ("shards --group example", 0),
    ("queue list --group example", 1),
    ("queue show 1-0 --group example", 1),
    ("queue batches --group example", 1),
    ("queue workers --group example", 1),
    ("queue pause --group example", 1),
    ("queue resume --group example", 1),
    ("queue admit --group example --all", 1),
    ("queue purge --group example --queue queue --yes", 1),
    ("queue migrate --group example", 0),
    // The last, because the group exists afterwards.
    ("queue dispatch mail 7 --group example", 0),
];

#[test]
fn help_and_completions_go_to_standard_output() {
    let redis = Redis::start();
    for command in COMMANDS.map(|(command, _)| command).into_iter().chain(["dashboard", "completions"]) {
        for flag in ["--help", "-h"] {
            assert_ne!(redis.cli(format!("{command} {flag}")).exits(0).stdout(), "");
        }
    }
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        assert!(redis.cli(format!("completions {shell}")).exits(0).stdout().contains("campaign"));
    }
    redis.cli("completions nonsense").exits(2);
    // The default cannot be tried: the port is not the test's own.
    assert!(redis.cli("dashboard --help").exits(0).stdout().contains("127.0.0.1:8080"));
}

#[test]
fn the_exit_status_tells_an_outage_from_a_wrong_option() {
    let redis = Redis::start();
    for (command, status) in COMMANDS {
        redis.cli(format!("{command} --redis {}", redis.unreachable_url())).exits(1);
        redis.cli(format!("{command} --redis nonsense://")).exits(2);
        wait_until(|| redis.cli(format!("{command} --format text")).spawn().wait() == status);
    }
}

#[test]
fn every_command_connects_with_tls() {
    let Some(redis) = Redis::tls() else { return };
    let options = format!("--redis {} --tls-ca ca.pem --tls-cert cert.pem --tls-key key.pem", redis.url());
    let succeeds =
        |command: &str| wait_until(|| redis.cli(format!("{command} {options}")).spawn().wait() == 0);
    // With a task in the queue, every command has something to find.
    succeeds("queue dispatch mail 7 --group example");
    let task = redis.shows(&format!("queue list --group example {options}"), json!({"id": STRING}));
    for (command, _) in COMMANDS {
        succeeds(&command.replace("1-0", task["id"].as_str().unwrap()));
    }
    let address = http_address();
    let _dashboard = redis.cli(format!("dashboard --listen {address} {options}")).spawn();
    wait_until(|| http(&address, "GET /metrics").status == 200);
}
