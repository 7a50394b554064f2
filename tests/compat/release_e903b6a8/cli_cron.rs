//! `cron`: its file, options, signals and exit statuses.

use std::fs;

use serde_json::json;

use super::cli_run::{FAIL, FINISH, NOTIFY, attempts, first_line, notification};
use crate::harness::{Cli, NUMBER, Redis, STRING, distant_interval, wait_until};

pub(super) const CRON: &str = "cron crontab --group example --ttl 1h --wait 20ms";

/// The lines of a job that is not due during a test.
pub(super) fn idle_job(name: &str) -> String {
    format!("# taskrunner: name={name}\n@every {}s echo {name}\n", distant_interval().as_secs())
}

/// The lines of the job `backup`, which is due soon.
fn due_job(options: &str, command: &str) -> String {
    format!("# taskrunner: name=backup {options}\n@every 200ms {command}\n")
}

fn cron(redis: &Redis, options: &str, crontab: &str) -> Cli {
    fs::write(redis.file("crontab"), crontab).unwrap();
    redis.cli(format!("{CRON} {options}"))
}

#[test]
fn a_check_lists_the_jobs_without_a_server() {
    let redis = Redis::start();
    let check = || redis.cli("cron --check crontab").env("REDIS_URL", &redis.unreachable_url());
    check().exits(2);
    fs::write(redis.file("crontab"), "61 * * * * true\n").unwrap();
    check().exits(2);
    let crontab = "
        # A comment.
        MAILTO=ops
        SHELL = /bin/sh
        # taskrunner: name=back_up.1 timeout=1h retries=20 retry-delay=5m
        # taskrunner: missed=skip max-late=2h
        0,30 1-5 * jan mon-fri true
        # taskrunner: name=report missed=all
        @daily true
        # taskrunner: missed=once
        */15 * * * * /usr/local/bin/sync-stock
    ";
    fs::write(redis.file("crontab"), crontab).unwrap();
    let listing = check().exits(0).stdout();
    // Alerts and records refer to an unnamed job by its generated name.
    assert!(["back_up.1", "report", "sync-stock-bb19b1"].iter().all(|name| listing.contains(name)));
}

#[test]
fn the_options_of_a_lease_are_accepted() {
    let redis = Redis::start();
    for options in [
        "--jitter 1ms --safety-margin 1m --on-renew-error retry --strict 0 --longest-ttl 2h",
        "--stop-margin 1m --on-renew-error demote --id web-1",
    ] {
        cron(&redis, &format!("--check {options}"), &idle_job("backup")).exits(0);
    }
}

#[test]
fn the_exit_status_tells_a_refused_login_from_a_wrong_option() {
    let redis = Redis::start();
    let start = |url: &str| cron(&redis, &format!("--redis {url}"), &idle_job("backup"));
    start("nonsense://").exits(2);
    let url = format!("redis://nobody:wrong@{}", redis.address());
    Cli::exits_at_start(|| start(&url), 1);
}

#[test]
fn a_job_gets_its_variables_and_its_input() {
    let redis = Redis::start();
    let command = r#"echo "$TASKRUNNER_GROUP ${TASKRUNNER_TOKEN:+token} ${TASKRUNNER_DUE:+due} $DB $OWN ${REDIS_URL-hidden} $(cat) 5\%" | tee -a seen%input"#;
    let crontab = format!("DB='the shop'\n{}", due_job("", command));
    let process = cron(&redis, "--name web-1 --linger 1m", &crontab).env("OWN", "inherited").spawn();
    let expected = "example/backup token due the shop inherited hidden input 5%";
    assert_eq!(first_line(&redis, "seen"), expected);
    wait_until(|| process.stdout().contains(expected));
    let run =
        redis.shows("history --group example/backup", json!({"outcome": "succeeded", "due_us": NUMBER}));
    assert!(run["instance"].as_str().unwrap().starts_with("web-1/"));
    redis.shows("groups", json!({"group": "example", "kind": "shards"}));
    redis.shows("groups", json!({"group": "example/backup", "kind": "job"}));
}

#[test]
fn the_zone_comes_from_the_file_or_else_from_the_option() {
    let redis = Redis::start();
    let job = |name| format!("# taskrunner: name={name}\n0 3 * * * echo {name}\n");
    let crontab = format!("{}CRON_TZ=Etc/GMT-2\n{}", job("above"), job("below"));
    let _cron = cron(&redis, "--zone Etc/GMT-5", &crontab).spawn();
    // Etc/GMT-5 is five hours ahead of UTC.
    for (name, schedule, hour) in [("above", "0 3 * * * Etc/GMT-5", 22), ("below", "0 3 * * * Etc/GMT-2", 1)]
    {
        let status = redis.shows(
            &format!("status --group example/{name}"),
            json!({"next_due_us": NUMBER, "schedule": schedule}),
        );
        assert_eq!(status["next_due_us"].as_u64().unwrap() % 86_400_000_000, hour * 3_600_000_000);
    }
}

#[test]
fn a_failed_job_is_retried_before_the_notification() {
    let (redis, crontab) = (Redis::start(), due_job("retries=1 retry-delay=20ms", FAIL));
    let _cron = cron(&redis, "", &crontab).option("--notify", NOTIFY).spawn();
    let [group, due, output] = notification(&redis, "failed");
    assert_eq!((&*group, attempts(&redis, &due), &*output), ("example/backup", 2, "disk full"));
}

#[test]
fn a_timeout_stops_a_job() {
    let (redis, crontab) = (Redis::start(), due_job("timeout=20ms", "exec sleep 600"));
    let _cron = cron(&redis, "", &crontab).option("--notify", NOTIFY).spawn();
    assert_eq!(notification(&redis, "timed_out")[0], "example/backup");
}

#[test]
fn sighup_reloads_the_file() {
    let redis = Redis::start();
    let process = cron(&redis, "", &idle_job("backup")).spawn();
    redis.shows("status --group example/backup", json!({"schedule": STRING}));
    fs::write(redis.file("crontab"), idle_job("backup") + &idle_job("report")).unwrap();
    process.signal("HUP");
    redis.shows("status --group example/report", json!({"schedule": STRING}));
}

#[test]
fn a_job_may_finish_after_sigterm() {
    let redis = Redis::start();
    let process = cron(&redis, "", &due_job("", FINISH)).spawn();
    first_line(&redis, "started");
    process.signal("TERM");
    fs::write(redis.file("signalled"), "").unwrap();
    process.exits(143);
    redis.shows("history --group example/backup", json!({"outcome": "succeeded"}));
}

#[test]
fn sigint_or_the_end_of_the_time_to_finish_interrupts_a_job() {
    for (options, signal, status) in [("", "INT", 130), ("--finish 20ms", "TERM", 143)] {
        let (redis, crontab) =
            (Redis::start(), due_job("", "trap '' INT TERM; echo >started; exec sleep 600"));
        let process = cron(&redis, &format!("--grace 20ms {options}"), &crontab).spawn();
        first_line(&redis, "started");
        process.signal(signal);
        process.exits(status);
        redis.shows("history --group example/backup", json!({"outcome": "interrupted"}));
    }
}
