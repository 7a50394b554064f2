//! Jobs that lose Redis, its data, or all their machines.

use harness::Proxy;
use taskrunner::election::RunLog;

use super::*;

/// Short enough to wait for, and long enough that a stall of two seconds does not end the term.
const SHORT_LEASE: [&str; 2] = ["--ttl", "5s"];

#[test]
fn a_run_goes_on_if_redis_restarts_empty_during_it() {
    in_both_modes(|mode| {
        let mut job = JobFixture::new(mode, "", &format!("{LOG_DUE}; {WAIT_FOR_GO}"));
        let due = job.miss(1)[0];
        let machine = job.start("first", &["--ttl", "20s"]);
        job.fleet.wait_for_lines("out", 1);
        job.fleet.server.restart();
        machine.prints("has put it back");
        job.fleet.write("go", "");
        job.fleet.wait_for_leader(job.group, "first");
        job.wait_for_runs(&[RunOutcome::Succeeded]);
        assert_eq!(job.logged(), [due]);
    });
}

#[test]
#[ignore = "slow"]
fn times_that_pass_while_redis_is_down_follow_the_policy_even_if_it_returns_empty() {
    in_both_modes(|mode| {
        let (mut job, interval) =
            (JobFixture::every("500ms", mode, "missed=all", LOG_DUE), Duration::from_millis(500));
        let _machine = job.start("first", &SHORT_LEASE);
        job.fleet.wait_for_lines("out", 1);
        job.fleet.server.kill();
        let missed = SystemTime::now() + interval * 2;
        wait_until(|| SystemTime::now() > missed);
        job.fleet.server.restart();
        wait_until(|| job.logged().last() > Some(&missed));
        let mut times = job.logged();
        // The outage may have interrupted a run.
        times.dedup();
        assert!(times.windows(2).all(|pair| pair[1] == pair[0] + interval), "{times:?}");
        job.fleet.wait_for_leader(job.group, "first");
    });
}

#[test]
#[ignore = "slow"]
fn times_that_pass_during_an_outage_within_the_ttl_get_one_late_run() {
    in_both_modes(|mode| {
        let (job, interval) = (JobFixture::every("1s", mode, "", LOG_DUE), Duration::from_secs(1));
        let proxy = Proxy::to(&job.fleet.server);
        let machine = job.start("first", &["--ttl", "1h", "--redis", &proxy.url()]);
        job.fleet.wait_for_lines("out", 1);
        wait_until(|| job.status().last_due >= job.logged().last().copied());
        // The leader is then most likely waiting for the next due time.
        thread::sleep(interval / 4);

        proxy.refuse(true);
        proxy.reset_all();
        let began = SystemTime::now();
        wait_until(|| SystemTime::now() > began + interval * 3);
        let ended = SystemTime::now();
        proxy.refuse(false);

        wait_until(|| job.logged().last() > Some(&ended));
        let late = job.logged().into_iter().filter(|due| (began..ended).contains(due));
        assert!(late.count() <= 1, "{:?}: {}", job.logged(), machine.printed());
    });
}

#[test]
#[ignore = "slow"]
fn a_job_whose_machines_have_all_stopped_becomes_overdue() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "", LOG_DUE);
        job.miss(1);
        assert_has(&job.fleet.exits(&["groups"], 0), &[job.group, "overdue by"]);
    });
}

#[test]
#[ignore = "slow"]
fn a_machine_with_many_runs_stops_although_redis_hangs() {
    let fleet = CronFixture::new();
    let line = |number| format!("@every 300ms echo {number} >> out; sleep 600\n");
    fleet.write("crontab", &String::from_iter((0..30).map(line)));
    let mut machine = fleet.cron("first", &["--ttl", "8s"]);
    fleet.wait_for_lines("out", 30);
    fleet.server.freeze();
    machine.signal(Signal::INT);
    assert_eq!(machine.exit_code(), 130);
}

#[test]
#[ignore = "slow"]
fn a_pause_survives_a_redis_that_restarts_empty() {
    in_both_modes(|mode| {
        let mut job = JobFixture::new(mode, "", LOG_DUE);
        job.miss(1);
        job.control("pause");
        let (since, _machine) = (job.status().paused_since, job.lead(&["--ttl", "6s"]));
        job.control("run");
        job.wait_for_runs(&[RunOutcome::Succeeded]);
        job.fleet.server.restart();
        job.fleet.wait_for_leader(job.group, "first");
        assert_eq!((job.status().paused_since, job.fleet.read("out").as_str()), (since, "\n"));
    });
}

#[test]
#[ignore = "slow"]
fn jobs_that_end_during_an_outage_share_one_warning_and_record_their_results_afterwards() {
    let fleet = CronFixture::new();
    let line = |job| format!("# taskrunner: name={job}\n0 3 29 2 * echo >> out; {WAIT_FOR_GO} # {job}\n");
    fleet.write("crontab", &String::from_iter((0..8).map(line)));
    let proxy = Proxy::to(&fleet.server);
    let mut command = fleet.command(&["cron", "--group", "shop", "--ttl", "1h", "crontab"]);
    let machine = Process::capture(
        command.env("REDIS_URL", proxy.url()).env("RUST_LOG", "taskrunner::cli::output=debug"),
    );
    let groups = Vec::from_iter((0..8).map(|job| format!("shop/{job}")));
    for group in &groups {
        fleet.wait_for_leader(group, "");
        fleet.exits(&["job", "run", "--group", group], 0);
    }
    fleet.wait_for_lines("out", 8);

    proxy.refuse(true);
    proxy.reset_all();
    fleet.write("go", "");
    let warnings = wait_for_errors(&machine, "the schedule is waiting for Redis", 8);
    assert!(warnings < 4, "{}", machine.printed());

    proxy.refuse(false);
    for group in &groups {
        wait_until(|| fleet.runs(group).iter().map(|run| run.outcome).eq([RunOutcome::Succeeded]));
    }
}

#[test]
#[ignore = "slow"]
fn the_jobs_of_a_crontab_share_their_attempts_to_reconnect() {
    let mut server = Server::start();
    let proxy = Proxy::to(&server);
    let log = RunLog::open(&proxy.url(), "shop").expect("a good URL");
    server.kill();
    for job in 0..1000 {
        log.of_job(&job.to_string()).status().expect_err("the server is unreachable");
    }
    let connections = proxy.traffic().connections;
    assert!((1..500).contains(&connections), "{connections}");

    server.restart();
    eventually(CAP, || log.of_job("backup").status());
}

#[test]
#[ignore = "slow"]
fn jobs_that_the_system_refuses_to_start_share_one_warning_and_record_the_reason() {
    let fleet = CronFixture::new();
    // With a stack of 8 MiB, a program's environment can have 2 MiB.
    let variables = (0..40).map(|number| format!("VARIABLE_{number}={}\n", "x".repeat(60_000)));
    let jobs = (0..8).map(|job| format!("# taskrunner: name=job-{job}\n@every 1s echo {job}\n"));
    fleet.write("crontab", &String::from_iter(variables.chain(jobs)));
    let script = "ulimit -S -s 8192; exec \"$0\" cron --group shop --zone UTC --commands-differ crontab";
    let mut command = Command::new("sh");
    command.args(["-c", script, env!("CARGO_BIN_EXE_taskrunner")]).envs([AT_HOME]).current_dir(&fleet.dir);
    command.env("REDIS_URL", fleet.server.url()).env("RUST_LOG", "taskrunner::cli::output=debug");
    let machine = Process::capture(&mut command);

    let warnings = wait_for_errors(&machine, "running the command failed", 8);
    assert!(warnings < 4, "{}", machine.printed());

    let interrupted =
        || fleet.runs("shop/job-0").into_iter().find(|run| run.outcome == RunOutcome::Interrupted);
    let run = eventually(CAP, || interrupted().ok_or("no interrupted run"));
    assert_has(&run.detail, &["running the command failed", "Argument list too long"]);
}

/// Waits until the debug log has an error this often. Returns how many of them are printed at the default level, which on
/// a busy machine can be more than one.
fn wait_for_errors(machine: &Process, error: &str, count: usize) -> usize {
    wait_until(|| machine.stderr().matches(error).count() >= count);
    machine.stderr().lines().filter(|line| line.starts_with("taskrunner: ") && line.contains(error)).count()
}
