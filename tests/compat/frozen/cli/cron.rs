//! `cron`: its file, options, signals and exit statuses.

use std::fs;

use serde_json::json;
use taskrunner::election::group_status;

use crate::frozen::setup::jobs::{
    FAIL, FINISH, NOTIFY, attempts, cron, due_job, first_line, idle_job, job_on_request, notification,
};
use crate::harness::{Cli, NUMBER, Redis, STRING, wait_for, wait_until};

#[test]
fn a_check_lists_the_jobs_without_a_server() {
    let redis = Redis::start();
    let check = || redis.cli("cron --check crontab").env("REDIS_URL", &redis.unreachable_url());
    check().exits(2);
    fs::write(redis.file("crontab"), "61 * * * * true\n").expect("a writable directory");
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
    fs::write(redis.file("crontab"), crontab).expect("a writable directory");
    // The last job's program is missing.
    let listing = check().exits(3).stdout();
    // Alerts and records refer to an unnamed job by its generated name.
    assert!(["back_up.1", "report", "sync-stock-bb19b1"].iter().all(|name| listing.contains(name)));
}

#[test]
fn a_crontab_may_use_the_syntax_of_other_crons() {
    let redis = Redis::start();
    let crontab = "
        CRON_TZ=
        0 3 * January Monday echo names
        0 3 * * 6-0 echo weekend
        -0 3 * * * echo unlogged
        0 3 * * * -n echo quiet
        */90 * * * * echo hourly
    ";
    fs::write(redis.file("crontab"), crontab).expect("a writable directory");
    redis.cli("cron --check --commands-differ crontab").exits(0);
}

#[test]
fn a_check_warns_of_lines_that_debians_cron_reads_differently() {
    let redis = Redis::start();
    let warnings = |crontab: &str| cron(&redis, "--check", crontab).exits(0).stderr().lines().count();
    let usual = warnings("0 3 * * 5 echo a\n");
    for crontab in ["0 3 * * 5#2 echo a\n", "0 3 * * 6-0 echo a\n", "0 3 * * 5 echo a\\\\b\n"] {
        assert!(warnings(crontab) > usual, "{crontab}");
    }
}

#[test]
fn the_options_of_a_lease_are_accepted() {
    let redis = Redis::start();
    for options in [
        "--jitter 1ms --safety-margin 1m --on-renew-error retry --strict 0 --longest-ttl 2h",
        "--on-renew-error demote --name web-1",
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
    assert!(run["instance"].as_str().expect("a string").starts_with("web-1/"));
    redis.shows("groups", json!({"group": "example", "kind": "shards"}));
    redis.shows("groups", json!({"group": "example/backup", "kind": "job"}));
}

#[test]
fn a_job_gets_a_usable_shell_in_its_environment() {
    let redis = Redis::start();
    let _cron = cron(&redis, "", &due_job("", "echo $SHELL >>seen")).env("SHELL", "/no/such/shell").spawn();
    assert_eq!(first_line(&redis, "seen"), "/bin/sh");
}

#[test]
fn a_job_starts_in_its_home_and_its_background_process_may_finish() {
    let redis = Redis::start();
    let home = redis.file("home");
    fs::create_dir(&home).expect("a writable directory");
    // The process outlasts the default of `--linger`.
    let job = job_on_request("backup", "(sleep 3.5; echo >finished) & true");
    let _cron = cron(&redis, "", &format!("HOME={}\n{job}", home.display())).spawn();
    redis.shows("status --group example/backup", json!({"schedule": STRING}));
    redis.answers("job run --group example/backup", 0);
    wait_until(|| home.join("finished").exists());
    redis.shows("history --group example/backup", json!({"outcome": "succeeded"}));
}

#[test]
fn the_failure_of_a_command_before_a_final_ampersand_is_recorded() {
    let redis = Redis::start();
    let _cron = cron(&redis, "", &job_on_request("backup", "echo prepared; sh -c 'exit 7' &")).spawn();
    redis.shows("status --group example/backup", json!({"schedule": STRING}));
    redis.answers("job run --group example/backup", 0);
    redis.shows("history --group example/backup", json!({"type": "run", "outcome": "failed"}));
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
        assert_eq!(status["next_due_us"].as_u64().expect("a number") % 86_400_000_000, hour * 3_600_000_000);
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
fn a_crontab_passes_the_check_and_its_job_can_be_asked_to_resign() {
    let redis = Redis::start();
    fs::write(redis.file("crontab"), idle_job("backup")).expect("a writable directory");
    // A leader reads the request at its next renewal.
    let _cron = redis.cli("cron crontab --group example --ttl 4s --wait 20ms").spawn();
    redis.wait_for_status("status --group example --check", 0);

    let token = || wait_for(|| group_status(&redis.url(), "example/backup").ok()?.lease.leader?.token);
    let before = token();
    redis.answers("resign --group example/backup", 0);
    wait_until(|| token() > before);
}

#[test]
fn sighup_reloads_the_file() {
    let redis = Redis::start();
    let process = cron(&redis, "", &idle_job("backup")).spawn();
    redis.shows("status --group example/backup", json!({"schedule": STRING}));
    fs::write(redis.file("crontab"), idle_job("backup") + &idle_job("report")).expect("a writable directory");
    process.signal("HUP");
    redis.shows("status --group example/report", json!({"schedule": STRING}));
}

#[test]
fn a_job_may_finish_after_sigterm() {
    let redis = Redis::start();
    let process = cron(&redis, "", &due_job("", FINISH)).spawn();
    first_line(&redis, "started");
    process.signal("TERM");
    fs::write(redis.file("signalled"), "").expect("a writable directory");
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

#[test]
fn a_crontab_names_the_directory_of_its_jobs() {
    let redis = Redis::start();
    fs::create_dir(redis.file("jobs")).expect("a writable directory");
    let (job, directory) = (due_job("", "echo $HOME >ran"), redis.file("jobs"));
    cron(&redis, "--check", &job).env("HOME", "/").exits(2);
    cron(&redis, "--check", &format!("TASKRUNNER_DIRECTORY=.\n{job}")).env("HOME", "/").exits(0);

    let crontab = format!("TASKRUNNER_DIRECTORY={}\n{job}", directory.display());
    let _machine = cron(&redis, "", &crontab).env("HOME", "/").spawn();
    assert_eq!(first_line(&redis, "jobs/ran"), "/");
}

#[test]
fn a_saved_crontab_is_loaded_without_a_signal() {
    let redis = Redis::start();
    let _machine = cron(&redis, "", "# taskrunner: name=first\n@every 1h 30m true\n").spawn();
    redis.shows("status --group example/first", json!({"next_due_us": NUMBER}));
    fs::write(redis.file("crontab"), due_job("", "echo saved >ran")).expect("a writable directory");
    assert_eq!(first_line(&redis, "ran"), "saved");
}
