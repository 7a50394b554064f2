//! `run` without a schedule.

use std::fs;

use serde_json::json;
use taskrunner::election::group_status;

use crate::frozen::setup::KEY;
use crate::frozen::setup::jobs::{FAIL, FINISH, NOTIFY, RUN, STATUS, first_line, notification};
use crate::harness::{NUMBER, Redis, wait_for, wait_until};

/// Prints what it finds in its environment, and runs until it is ended.
const SERVICE: &str = r#"
    echo "{\"group\": \"$TASKRUNNER_GROUP\", \"token\": $TASKRUNNER_TOKEN}"
    while :; do sleep 0.05; done
"#;

#[test]
fn the_command_gets_its_token_and_the_signals() {
    let redis = Redis::start();
    for options in ["--name web --on-renew-error retry", "--name web --on-renew-error demote"] {
        let mut run = redis
            .cli(format!("{RUN} --jitter 1ms --safety-margin 5m --grace 1m {options}"))
            .script(&format!("trap 'echo 1' USR1; trap 'echo 2' USR2; trap 'exit 9' TERM {SERVICE}"))
            .spawn();
        let seen = run.prints(json!({"group": "example", "token": NUMBER}));
        let status = redis.cli("status --group example --format json").exits(0).json();
        assert!(
            status["token"] == seen["token"]
                && status["holder"].as_str().expect("a string").starts_with("web/")
        );
        for number in [1, 2] {
            run.signal(&format!("USR{number}"));
            run.prints(json!(number));
        }
        run.signal("TERM");
        run.exits(9);
        redis.cli("status --group example --check").exits(3);
    }
}

#[test]
fn the_command_keeps_its_environment_and_its_streams() {
    let redis = Redis::start();
    fs::write(redis.file("input"), "in\n").expect("a writable directory");
    let run = redis.cli(RUN).env("OWN", "out").stdin(&redis.file("input"));
    let run = run.script("cat; echo $OWN; echo complaint >&2").exits(0);
    assert!(run.stdout() == "in\nout\n" && run.stderr().contains("complaint\n"));
}

#[test]
fn the_exit_status_says_what_became_of_the_command() {
    let redis = Redis::start();
    redis.cli(format!("{RUN} --try")).script("exit 7").exits(7);
    redis.cli(RUN).script("kill -KILL $$").exits(128 + 9);
    fs::write(redis.file("not-executable"), "").expect("a writable directory");
    redis.cli(format!("{RUN} -- ./not-executable")).exits(126);
    redis.cli(format!("{RUN} -- ./missing")).exits(127);
    for wrong in ["--no-such-option", "--redis nonsense://", "--safety-margin 2h"] {
        redis.cli(format!("{RUN} {wrong} -- true")).exits(64);
    }
    redis.cli(format!("{RUN} --try --redis {} -- true", redis.unreachable_url())).exits(69);
    redis.command(&format!("SET {KEY} other EX 3600"));
    for option in ["--try", "--try-for 100ms"] {
        assert_eq!(redis.cli(format!("{RUN} {option} -- echo ran")).exits(75).stdout(), "");
    }
}

#[test]
fn a_lost_lease_ends_the_command() {
    let redis = Redis::start();
    let run = redis.cli("run --group example --ttl 5s").script(SERVICE).spawn();
    wait_until(|| !run.stdout().is_empty());
    redis.command(&format!("SET {KEY} other EX 3600"));
    run.exits(76);
}

#[test]
fn the_command_is_killed_after_the_grace_period() {
    let redis = Redis::start();
    let mut run = redis.cli(format!("{RUN} --grace 50ms")).script(&format!("trap '' TERM {SERVICE}")).spawn();
    run.prints(json!({"token": NUMBER}));
    run.signal("TERM");
    run.exits(128 + 9);
}

#[test]
fn a_command_may_finish_after_sigterm() {
    let redis = Redis::start();
    let run = redis.cli(format!("{RUN} --finish 10m")).script(FINISH).spawn();
    first_line(&redis, "started");
    run.signal("TERM");
    fs::write(redis.file("signalled"), "").expect("a writable directory");
    run.exits(0);
    redis.shows(STATUS, json!({"last_run": {"outcome": "succeeded"}}));
}

#[test]
fn a_timeout_stops_the_command() {
    let redis = Redis::start();
    redis.cli(format!("{RUN} --timeout 20ms -- sleep 600")).exits(124);
    redis.shows(STATUS, json!({"last_run": {"outcome": "timed_out"}}));
}

#[test]
fn leftover_processes_may_linger() {
    let redis = Redis::start();
    let script = "(while kill -0 $$; do sleep 0.01; done; echo late) & exit 7";
    assert_eq!(redis.cli(format!("{RUN} --linger 10m")).script(script).exits(7).stdout(), "late\n");
    redis.cli(format!("{RUN} --linger 20ms")).script("sleep 600 & exit 7").exits(7);
}

#[test]
#[cfg(target_os = "linux")]
fn a_prompt_stops_the_command() {
    Redis::start().terminal(&format!("{RUN} -- cat /dev/tty"), "").exits(74);
}

#[test]
fn restart_runs_the_command_again() {
    let redis = Redis::start();
    let mut run = redis.cli(format!("{RUN} --restart -- echo ran")).spawn();
    wait_until(|| run.stdout().starts_with("ran\nran\n"));
    run.signal("TERM");
    run.wait();
}

#[test]
fn once_per_skips_a_run_that_is_done() {
    for (policy, second_output) in [("", "ran\n"), ("--on-failure retry", "ran\n"), ("--on-failure skip", "")]
    {
        let redis = Redis::start();
        let run = |script| redis.cli(format!("{RUN} --once-per 1d {policy}")).script(script);
        run("exit 7").exits(7);
        assert_eq!(run("echo ran").exits(0).stdout(), second_output);
        assert_eq!(run("echo ran").exits(0).stdout(), "");
    }
}

#[test]
fn the_output_of_a_failure_is_kept_and_sent() {
    let redis = Redis::start();
    let run = redis.cli(format!("{RUN} --capture")).option("--notify", NOTIFY).script(FAIL).exits(7);
    assert!(run.stdout().contains("disk full"));
    assert_eq!(notification(&redis, "failed"), ["example", "", "disk full"]);
    let output = wait_for(|| group_status(&redis.url(), "example").ok()?.last_run).output;
    assert_eq!(output.trim_end(), "disk full");
    redis.shows("history --group example", json!({"type": "run", "output": output}));
    redis.shows(STATUS, json!({"last_run": {"output": output}}));
}

#[test]
#[cfg(target_os = "linux")]
fn captured_output_that_cannot_be_passed_on_fails_the_run() {
    let redis = Redis::start();
    let run = |script: &str| redis.shell(&format!("{RUN} --capture -- sh -c {script}"));
    run("'echo data' >/dev/full").exits(74);
    redis.shows(STATUS, json!({"last_run": {"outcome": "failed"}}));

    // A command that fails keeps its own status, and standard error is only a log.
    run("'echo data; exit 7' >/dev/full").exits(7);
    run("'echo note >&2' 2>/dev/full").exits(0);
}

#[test]
#[cfg(target_os = "linux")]
fn leftover_processes_fail_the_run_unless_they_may_linger() {
    let redis = Redis::start();
    for (options, status) in [("", 70), ("--linger 100ms", 0)] {
        redis.cli(format!("{RUN} {options}")).script("tail -f /dev/null & true").exits(status);
    }
}

#[test]
fn a_url_may_name_an_address_family() {
    let redis = Redis::start();
    for family in [0, 4, 6] {
        redis.cli(format!("{RUN} --redis {}&family={family}", redis.url())).script("exit 9").exits(9);
    }
}
