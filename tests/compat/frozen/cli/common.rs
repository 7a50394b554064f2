//! What all commands share: help, the options that name the server, and exit statuses.

use serde_json::json;

use crate::frozen::setup::jobs::{cron, idle_job};
use crate::harness::{Redis, STRING, http, http_address, wait_until};

/// The commands that end by themselves, each with its exit status on an empty server without persistence.
const COMMANDS: [(&str, i32); 32] = [
    ("groups --format text", 0),
    ("status --group once --format text", 0),
    ("history --group once --format text", 0),
    ("resign --group once", 0),
    ("check --group once --format text", 3),
    ("forget --group once", 1),
    ("shards --group example --format text", 0),
    ("problems --critical --format text", 0),
    ("job abort --group example/backup", 2),
    ("job pause --group example/backup", 2),
    ("job resume --group example/backup", 2),
    ("job run --group example/backup", 2),
    ("queue list --group shop --format text", 1),
    ("queue show 1-0 --group shop --format text", 1),
    ("queue batches --group shop --format text", 1),
    ("queue workers --group shop --format text", 1),
    ("queue pause --group shop --format text", 1),
    ("queue resume --group shop --format text", 1),
    ("queue admit --group shop --all --format text", 1),
    ("queue hand-over --group shop --format text", 1),
    ("queue cancel 1-0 --group shop --format text", 1),
    ("queue purge --group shop --queue queue --yes --format text", 1),
    ("queue migrate --group shop --format text", 0),
    ("queue stats --group shop --format text", 0),
    ("queue failing --group shop --format text", 0),
    ("queue retry --all --group shop --format text", 0),
    ("queue delayed --group shop --format text", 0),
    ("queue schedules --group shop --format text", 0),
    ("queue dead list --group shop --format text", 0),
    ("queue dead requeue --all --group shop --format text", 0),
    ("queue dead delete --all --group shop --format text", 0),
    // The last, because the group exists afterwards.
    ("queue dispatch mail 7 --group shop --format text", 0),
];

#[test]
fn help_and_the_version_go_to_standard_output() {
    let redis = Redis::start();
    let others =
        ["", "campaign", "completions", "cron", "dashboard", "demo", "job", "queue", "queue dead", "run"];
    for command in COMMANDS.map(|(command, _)| command).into_iter().chain(others) {
        for flag in ["--help", "-h"] {
            assert_ne!(redis.cli(format!("{command} {flag}")).exits(0).stdout(), "");
        }
    }
    for flag in ["--version", "-V"] {
        assert!(redis.cli(flag).exits(0).stdout().starts_with("taskrunner "));
    }
    // The defaults cannot be tried: those ports are not the test's own.
    assert!(redis.cli("dashboard --help").exits(0).stdout().contains("127.0.0.1:8080"));
    assert!(redis.cli("status --help").exits(0).stdout().contains("redis://127.0.0.1:6379"));
}

#[test]
fn completions_go_to_standard_output() {
    let redis = Redis::start();
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        assert!(redis.cli(format!("completions {shell}")).exits(0).stdout().contains("campaign"));
    }
    redis.cli("completions nonsense").exits(2);
}

#[test]
fn the_exit_status_tells_an_outage_from_a_wrong_option() {
    let redis = Redis::start();
    let down = redis.unreachable_url();
    for (command, status) in COMMANDS {
        let cli = |options: &str| redis.cli(format!("{command} {options}"));
        cli("").env("REDIS_URL", &down).exits(1);
        cli(&format!("--redis {down}")).exits(1);
        cli("--redis nonsense://").exits(2);
        cli("--no-such-option").exits(2);
        redis.wait_for_status(command, status);
    }
}

#[test]
fn the_option_overrides_the_url_in_the_environment() {
    let redis = Redis::start();
    let groups = || redis.cli(format!("groups --redis {}", redis.url()));
    wait_until(|| groups().env("REDIS_URL", &redis.unreachable_url()).spawn().wait() == 0);
}

#[test]
fn every_command_connects_with_tls() {
    let Some(redis) = Redis::tls() else { return };
    let options = format!(
        "--redis {}?ephemeral=true --tls-ca ca.pem --tls-cert cert.pem --tls-key key.pem",
        redis.url()
    );

    // With a finished run, a job, a task to cancel and one to purge, every command has something to find.
    redis.cli(format!("run --group once --ttl 1h {options}")).script("exit 7").exits(7);
    let _cron = cron(&redis, &options, &idle_job("backup")).spawn();
    redis.shows(&format!("status --group example/backup {options}"), json!({"schedule": STRING}));
    let dispatch =
        || redis.shows(&format!("queue dispatch mail 7 --group shop {options}"), json!({"id": STRING}));
    let [task, _] = [dispatch(), dispatch()];
    for (command, _) in COMMANDS {
        // The server has no append-only file.
        let status = if command.starts_with("check ") { 3 } else { 0 };
        let command = command.replace("1-0", task["id"].as_str().expect("a string"));
        redis.wait_for_status(format!("{command} {options}"), status);
    }

    let mut campaign = redis.cli(format!("campaign --group other --format json {options}")).spawn();
    campaign.prints(json!({"event": "promoted"}));
    let address = http_address();
    let _dashboard = redis.cli(format!("dashboard --listen {address} {options}")).spawn();
    wait_until(|| http(&address, "GET /metrics").status == 200);
}

#[test]
fn the_environment_can_name_the_certificate_authority() {
    let Some(redis) = Redis::tls() else { return };
    let groups = || redis.cli("groups --tls-cert cert.pem --tls-key key.pem");
    groups().exits(1);
    wait_until(|| groups().env("SSL_CERT_FILE", "ca.pem").spawn().wait() == 0);
}

#[test]
fn a_url_can_turn_verification_off() {
    let Some(redis) = Redis::tls() else { return };
    for (end, status) in [
        ("#insecure", 0),
        ("?ssl_cert_reqs=none", 0),
        ("?ssl_cert_reqs=required", 1),
        ("?ssl_cert_reqs=optional", 1),
    ] {
        let line = format!("groups --redis {}{end} --tls-cert cert.pem --tls-key key.pem", redis.url());
        redis.wait_for_status(&line, status);
    }
}

#[test]
fn rust_log_sets_the_log_level() {
    let redis = Redis::start();
    let log = |level| redis.cli("run --group example -- true").env("RUST_LOG", level).exits(0).stderr();
    assert!(log("taskrunner=trace").len() > log("off").len());
}

#[test]
fn the_demo_needs_no_server() {
    let redis = Redis::start();
    assert_ne!(redis.cli("demo").env("REDIS_URL", &redis.unreachable_url()).exits(0).stdout(), "");
}
