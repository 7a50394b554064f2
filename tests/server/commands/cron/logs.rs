//! The log as a record of the runs.

use harness::Proxy;

use super::*;

fn start_at_info(job: &JobFixture, name: &str) -> Process {
    Process::capture(job.command(name, &[]).env("RUST_LOG", "info").env("MACHINE", name))
}

/// The lines about runs, without their times and durations. Checks that all lines have one format.
fn run_lines(machine: &Process) -> Vec<String> {
    let mut lines = Vec::new();
    for line in machine.stderr().lines() {
        let (time_of_day, rest) = line.split_once(' ').expect(line);
        assert!(humantime::parse_rfc3339(&format!("2000-01-01T{time_of_day}")).is_ok(), "{line}");
        if rest.contains("(attempt ") {
            lines.push(
                rest.split_once(", took ").map_or(rest.to_owned(), |(start, _)| format!("{start}, took _)")),
            );
        }
    }
    lines
}

#[test]
#[ignore = "slow"]
fn the_logs_say_which_machine_ran_each_due_time_of_a_night_with_a_deploy_a_failure_and_a_dead_machine() {
    // The second run lasts until the deploy, the fourth until its machine dies, and the sixth fails.
    let script = "echo $TASKRUNNER_DUE $MACHINE >> out; case $(grep -c . out) in 2|4) exec sleep 600;; 6) exit 3;; esac";
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "missed=all retries=1 retry-delay=1s", script);
        let dues = job.miss(4);

        let mut old = start_at_info(&job, "old");
        job.fleet.wait_for_lines("out", 2);
        old.signal(Signal::INT);
        old.wait();

        let mut new = start_at_info(&job, "new");
        job.fleet.wait_for_lines("out", 4);
        new.prints("started (attempt 1 on new)");
        new.kill();
        // Saves the wait for its expiry.
        job.fleet.server.command(&["DEL", &job.status().lease.key]);

        let spare = start_at_info(&job, "spare");
        wait_until(|| spare.stderr().matches(" succeeded (").count() == 2);

        let stopped = "was interrupted and will be repeated: taskrunner received a stop signal";
        let expected = [
            ("info", 0, "started (attempt 1 on old)"),
            ("info", 0, "succeeded (attempt 1 on old, took _)"),
            ("info", 1, "started (attempt 1 on old)"),
            ("warning", 1, &format!("{stopped} (attempt 1 on old, took _)")),
            ("info", 1, "started (attempt 2 on new)"),
            ("info", 1, "succeeded (attempt 2 on new, took _)"),
            ("info", 2, "started (attempt 1 on new)"),
            ("warning", 2, "started again, because new crashed or lost Redis (attempt 2 on spare)"),
            ("info", 2, "succeeded (attempt 2 on spare, took _)"),
            ("info", 3, "started (attempt 1 on spare)"),
            ("warning", 3, "failed, and is retried in 1s: exit status 3 (attempt 1 on spare, took _)"),
            ("info", 3, "started (attempt 2 on spare)"),
            ("info", 3, "succeeded (attempt 2 on spare, took _)"),
        ]
        .map(|(level, due, event)| {
            format!(
                "{level:9} backup: the run due at {} {event}",
                humantime::format_rfc3339_seconds(dues[due])
            )
        });
        let logged = [&old, &new, &spare].map(run_lines).concat();
        assert_eq!(logged, expected);

        // The job itself has noted where it ran.
        let starts = logged.iter().filter(|line| line.contains(" started"));
        for (line, noted) in starts.zip(job.fleet.wait_for_lines("out", 7)) {
            let (due, machine) = noted.split_once(' ').expect("two words");
            assert_has(line, &[due, &format!(" on {machine})")]);
        }
    });
}

#[test]
fn at_the_default_level_only_a_failure_has_a_line_and_it_has_no_details() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "missed=all", "test ! -e out && touch out");
        let due = humantime::format_rfc3339_seconds(job.miss(2)[1]);
        let machine = job.start("first", &[]);

        let prefix = if mode == Mode::Cron { "backup: " } else { "" };
        machine.prints(&format!("taskrunner: {prefix}the run due at {due} failed: exit status 1\n"));
        assert_eq!(machine.stderr().matches("the run due at").count(), 1, "{}", machine.stderr());
    });
}

#[test]
#[ignore = "slow"]
fn the_log_says_when_redis_is_back() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "", "true");
        let proxy = Proxy::to(&job.fleet.server);
        proxy.refuse(true);
        let mut command = job.command("first", &[]);
        let machine = Process::capture(command.env("RUST_LOG", "info").env("REDIS_URL", proxy.url()));
        machine.prints("warning ");
        proxy.refuse(false);
        machine.prints("Redis is back after");
    });
}

#[test]
#[ignore = "slow"]
fn a_schedule_that_has_waited_for_redis_says_when_it_continues() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "", "true");
        let proxy = Proxy::to(&job.fleet.server);
        let machine = Process::capture(job.command("first", &["--ttl", "1h"]).env("REDIS_URL", proxy.url()));
        job.fleet.wait_for_leader(job.group, "first");

        proxy.refuse(true);
        proxy.reset_all();
        machine.prints("waiting for Redis");
        proxy.refuse(false);
        machine.prints("Redis is back, so the schedule continues");
    });
}

#[test]
#[ignore = "slow"]
fn a_schedule_says_that_it_continues_after_an_outage_that_has_ended_its_term() {
    let job = JobFixture::new(Mode::Run, "", "true");
    let proxy = Proxy::to(&job.fleet.server);
    let machine = Process::capture(job.command("first", &["--ttl", "5s"]).env("REDIS_URL", proxy.url()));

    // On a stalled machine, a term can end before the schedule has noticed the outage.
    wait_until(|| {
        job.fleet.wait_for_leader(job.group, "first");
        proxy.refuse(true);
        proxy.reset_all();
        wait_until(|| job.status().lease.leader.is_none());
        proxy.refuse(false);
        machine.stderr().contains("the schedule is waiting for Redis")
    });
    machine.prints("Redis is back, so the schedule continues");
}

#[test]
#[ignore = "slow"]
fn the_end_of_an_outage_has_a_line_only_if_its_start_had_one() {
    let job = JobFixture::new(Mode::Run, "", "true");
    let proxy = Proxy::to(&job.fleet.server);
    let mut command = job.command("first", &["--ttl", "1h"]);
    command.env("RUST_LOG", "taskrunner::runs=info,taskrunner::cli::output=debug");
    let machine = Process::capture(command.env("REDIS_URL", proxy.url()));
    job.fleet.wait_for_leader(job.group, "first");
    let count = |text: &str| machine.stderr().matches(text).count();

    for outages in 1..=2 {
        let before = count("is waiting for Redis");
        proxy.refuse(true);
        proxy.reset_all();
        wait_until(|| count("is waiting for Redis") > before);
        proxy.refuse(false);
        job.control("run");
        wait_until(|| count(" succeeded (") >= outages);
    }
    let log = machine.stderr();
    let warnings =
        log.lines().filter(|line| line.contains(" warning ") && line.contains("is waiting for Redis"));
    assert!(log.matches("the schedule continues").count() <= warnings.count(), "{log}");
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn the_logged_duration_leaves_out_a_helper_that_had_to_be_stopped() {
    let job = JobFixture::new(Mode::Cron, "", "sleep 600 &");
    let machine = Process::capture(job.command("first", &["--ttl", "1h"]).env("RUST_LOG", "info"));
    job.fleet.wait_for_leader(job.group, "first");
    job.control("run");
    machine.prints("its background processes go on");
    let run = job.status().last_run.expect("it has run");
    let recorded = run.ended_at.expect("it has ended").duration_since(run.started_at).expect("in order");

    job.control("run");
    let logged = eventually(CAP, || {
        let log = machine.stderr();
        let took = log.split_once(", took ").and_then(|(_, rest)| rest.split_once(')'));
        took.and_then(|(took, _)| humantime::parse_duration(took).ok()).ok_or(log)
    });
    // The log rounds down.
    assert!(logged <= recorded, "{logged:?} against {recorded:?}");
}
