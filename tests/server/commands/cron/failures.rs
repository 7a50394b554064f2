//! Retries, late runs, and how somebody learns of a failure.

use taskrunner::election::RunOutcome::{Failed, Skipped, Succeeded, TimedOut};

use super::*;

/// Copies its input to the file `input`, and then adds a line to the file `notified`.
const NOTIFY: [&str; 2] = [
    "--notify",
    "cat > input; echo \"$TASKRUNNER_GROUP|$TASKRUNNER_STATUS|$TASKRUNNER_DETAIL|$TASKRUNNER_DUE\" >> notified",
];

/// Waits for the only notification, and checks it.
#[track_caller]
fn assert_notified(job: &JobFixture, status: &str, detail: &str, due: SystemTime) {
    let lines = job.fleet.wait_for_lines("notified", 1);
    let fields = Vec::from_iter(lines.iter().flat_map(|line| line.split('|')));
    assert_eq!((&fields[..2], fields.len()), (&[job.group, status][..], 4), "{lines:?}");
    assert_has(fields[2], &[detail]);
    assert_eq!(time(fields[3]), due);
}

#[test]
#[ignore = "slow"]
fn the_output_of_a_failed_run_reaches_the_notification_as_data() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "", "cat output >&2; exit 2");
        let output = "$(touch ran) `touch ran`\n'; touch ran; '\"; touch ran; \"\n\0\u{1b}[2J%s\n";
        job.fleet.write("output", output);
        let due = job.miss(1)[0];
        let _machine = job.start("first", &NOTIFY);
        assert_notified(&job, "failed", "exit status 2", due);
        assert_eq!(job.fleet.read("input"), output);
        assert!(!job.fleet.dir.path().join("ran").exists());
        let history = job.fleet.exits(&["history", "--group", job.group], 0);
        assert!(history.contains("$(touch ran)") && !history.contains(['\0', '\u{1b}']), "{history:?}");
        let problems = job.fleet.exits(&["problems"], 3);
        assert!(problems.contains("%s") && !problems.contains(['\0', '\u{1b}']), "{problems:?}");
    });
}

#[test]
#[ignore = "slow"]
fn a_retry_that_keeps_later_due_times_waiting_is_critical_and_notified_once() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "retries=1 retry-delay=1h", "test -e fixed");
        let due = job.miss(2)[0];
        let mut first = job.start("first", &NOTIFY);
        assert_notified(&job, "failed", "has still not succeeded", due);
        let problems = job.fleet.exits(&["problems", "--critical"], 3);
        assert_has(
            &problems,
            &["It is retried in", "No run has succeeded since it was due", "taskrunner job run"],
        );

        first.signal(Signal::TERM);
        first.wait();
        let _second = job.start("second", &NOTIFY);
        job.fleet.wait_for_leader(job.group, "second");
        job.fleet.write("fixed", "");
        job.control("run");
        job.wait_until_idle();
        job.fleet.exits(&["problems", "--critical"], 0);
        assert_notified(&job, "failed", "exit status 1", due);
    });
}

#[test]
#[ignore = "slow"]
fn a_late_run_that_was_interrupted_once_is_repeated_without_a_notification() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "", "echo started >> out; test -e fixed || sleep 600");
        job.miss(2);
        let mut first = job.start("first", &["--finish", "0"]);
        job.fleet.wait_for_lines("out", 1);
        job.fleet.exits(&["problems", "--critical"], 0);
        first.signal(Signal::TERM);
        first.wait();

        job.fleet.write("fixed", "");
        let _second = job.start("second", &NOTIFY);
        job.wait_until_idle();
        assert_eq!(job.fleet.read("notified"), "");
    });
}

#[test]
#[ignore = "slow"]
fn a_run_that_an_operator_has_started_and_aborted_is_only_a_warning() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "", "echo started >> out; sleep 600");
        let _machine = job.lead(&[]);
        job.control("run");
        job.fleet.wait_for_lines("out", 1);
        job.control("abort");
        job.wait_for_runs(&[Failed]);
        assert_has(&job.fleet.exits(&["problems"], 3), &["warning: Job", "an operator aborted it"]);
        job.fleet.exits(&["problems", "--critical"], 0);
    });
}

#[test]
fn a_timeout_is_notified() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "timeout=200ms", "sleep 60");
        let due = job.miss(1)[0];
        let _machine = job.start("first", &NOTIFY);
        assert_notified(&job, "timed_out", "200ms", due);
        job.wait_for_runs(&[TimedOut]);
    });
}

#[test]
fn missed_times_that_are_skipped_are_recorded_and_notified_once() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "missed=skip", LOG_DUE);
        let first = job.miss(3)[0];
        let machine = job.start("first", &NOTIFY);
        job.wait_until_idle();
        assert_notified(&job, "skipped", "3 due times; no machine was free", first);
        machine.prints("skipping the runs missed since");
        assert_eq!((job.wait_for_runs(&[Skipped])[0].due, job.logged()), (Some(first), vec![]));
    });
}

#[test]
#[ignore = "slow"]
fn only_the_missed_times_beyond_the_limit_on_lateness_are_skipped() {
    in_both_modes(|mode| {
        let options = format!("missed=all max-late={}", rarely()[1]).leak();
        let job = JobFixture::new(mode, options, LOG_DUE);
        let missed = job.miss(3);
        let _machine = job.start("first", &NOTIFY);
        job.wait_for_runs(&[Skipped, Succeeded]);
        assert_notified(&job, "skipped", "2 due times; the run would have been too late", missed[0]);
        assert_eq!(job.logged(), missed[2..]);
    });
}

#[test]
#[ignore = "slow"]
fn a_notification_that_fails_is_reported_and_the_job_goes_on() {
    in_both_modes(|mode| {
        let job = JobFixture::every("300ms", mode, "", &format!("{LOG_DUE}; exit 2"));
        let machine = job.start("first", &["--notify", "exit 9"]);
        machine.prints("the --notify command failed: exit status 9");
        job.fleet.wait_for_lines("out", 2);
    });
}

#[test]
#[ignore = "slow"]
fn a_failed_run_keeps_the_end_of_its_output_and_its_problem_shows_the_last_line() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "", "seq 3000; echo disk full; echo; exit 2");
        job.miss(1);
        let machine = job.start("first", &[]);
        let output = job.wait_for_runs(&[Failed]).remove(0).output;
        assert!(output.len() == 4096 && output.ends_with("\n3000\ndisk full\n\n"), "{output}");
        assert_eq!(machine.stdout().lines().count(), 3002, "the log has all of it");
        let history = job.fleet.exits(&["history", "--group", job.group], 0);
        assert_has(&history, &["failed (exit status 2: disk full)", "\n  3000\n"]);
        assert_has(&job.fleet.exits(&["problems"], 3), &["exit status 2: disk full"]);
    });
}

#[test]
fn a_retry_waits_for_its_delay_and_its_success_is_not_notified() {
    in_both_modes(|mode| {
        let script = format!("{LOG_DUE}; test $(wc -l < out) -gt 1");
        let job = JobFixture::new(mode, "retries=5 retry-delay=500ms", &script);
        let due = job.miss(1)[0];
        let _machine = job.start("first", &NOTIFY);
        job.wait_until_idle();
        let runs = job.wait_for_runs(&[Failed, Succeeded]);
        assert!(runs[0].ended_at <= Some(runs[1].started_at - Duration::from_millis(500)), "{runs:?}");
        assert_eq!((job.logged(), job.fleet.read("notified")), (vec![due; 2], String::new()));
    });
}

#[test]
#[ignore = "slow"]
fn machines_share_the_count_of_retries_and_only_the_last_failure_is_notified() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "retries=2 retry-delay=500ms", &format!("{LOG_DUE}; exit 2"));
        let due = job.miss(1)[0];
        let _machines = ["first", "second"].map(|name| job.start(name, &NOTIFY));
        job.wait_until_idle();
        job.wait_for_runs(&[Failed; 3]);
        assert_notified(&job, "failed", "exit status 2", due);
        assert_eq!(job.logged(), [due; 3]);
    });
}

#[test]
#[ignore = "slow"]
fn a_failed_job_is_listed_while_it_is_handed_over() {
    let job = JobFixture::new(Mode::Cron, "", "exit 2");
    job.miss(1);
    let mut command = job.fleet.command(&["cron", "--group", "shop", "--wait", "1m", "crontab"]);
    let _machine = Process::capture(&mut command);
    job.wait_for_runs(&[Failed]);
    wait_until(|| job.status().lease.leader.is_none());
    assert_has(&job.fleet.exits(&["groups"], 0), &[job.group]);
}

#[test]
#[ignore = "slow"]
fn a_pause_that_ends_the_retries_of_a_run_is_notified() {
    let job = JobFixture::new(Mode::Cron, "retries=1 retry-delay=1h", "exit 2");
    job.miss(1);
    let machine = job.start("first", &["--notify", "echo $TASKRUNNER_STATUS >> told"]);
    job.wait_for_runs(&[Failed]);
    // The machine gives the job up after the failure, and takes it again.
    wait_until(|| {
        job.status().lease.leader.is_some_and(|it| it.token > job.status().last_run.map(|run| run.token))
    });
    job.fleet.wait_for_leader(job.group, "first");
    for action in ["pause", "resume"] {
        job.control(action);
    }
    assert_eq!(job.fleet.wait_for_lines("told", 1), ["skipped"]);
    job.wait_until_idle();
    assert!(!machine.printed().contains("clock"), "{}", machine.printed());
}

#[test]
#[ignore = "slow"]
fn a_restarted_command_goes_on_in_its_input() {
    let fleet = CronFixture::new();
    fleet.write("input", "a\nb\n");
    let mut command =
        fleet.command(&["run", "--group", "g", "--restart", "--", "sh", "-c", "read x; echo $x >> out"]);
    let _machine =
        Process::capture(command.stdin(fs::File::open(fleet.dir.path().join("input")).expect("a file")));
    assert_eq!(fleet.wait_for_lines("out", 2)[..2], ["a", "b"]);
}

#[test]
#[ignore = "slow"]
fn a_broken_machine_is_reported_and_rebalancing_brings_no_retry_back_to_it() {
    let (fleet, names) = (CronFixture::new(), ["a", "b", "c", "d"]);
    // The delay outlasts the ttl, after which a machine is owed its share.
    let line =
        |name| format!("# taskrunner: name={name} retries=1 retry-delay=4s\n@every 1s test -z \"$BROKEN\"\n");
    fleet.write("crontab", &names.map(line).concat());
    // Only the broken machine has a short ttl, so the healthy one stays a member under load.
    let _healthy = fleet.cron("healthy", &[]);
    fleet.wait_for_leader("shop/a", "healthy");
    let args = ["cron", "--group", "shop", "--wait", "100ms", "--ttl", "3s", "--name", "broken", "crontab"];
    let broken = Process::capture(fleet.command(&args).env("BROKEN", "1"));
    broken.prints("is retried in");
    let retry = eventually(CAP, || {
        let retries = names.into_iter().filter_map(|name| {
            fleet.runs(&format!("shop/{name}")).into_iter().skip_while(|run| run.outcome != Failed).nth(1)
        });
        Some(Vec::from_iter(retries)).filter(|it| it.len() >= 2).ok_or("too few retries")
    });
    assert!(retry.iter().all(|run| run.instance.starts_with("healthy")), "{retry:?}");
    let monitor = taskrunner::runner::Monitor::new(fleet.store());
    let is_reported = || {
        let problems = monitor.snapshot_of("shop").expect("the server answers").problems();
        problems.iter().any(|problem| problem.summary == "Jobs keep failing on broken in group shop")
    };
    wait_until(is_reported);
    assert_has(
        &fleet.exits(&["problems"], 3),
        &["in group shop (for ", "The first was shop/", "Error: exit status 1"],
    );
    fleet.write("crontab", "");
    broken.signal(Signal::HUP);
    wait_until(|| !is_reported());
}

#[test]
#[ignore = "slow"]
fn a_prompt_retry_runs_on_another_machine_too() {
    let job = JobFixture::new(
        Mode::Cron,
        "retries=1 retry-delay=350ms",
        &format!("{LOG_DUE}; {WAIT_FOR_GO}; exit 2"),
    );
    job.miss(1);
    let _first = job.lead(&[]);
    job.fleet.wait_for_lines("out", 1);
    // A job of its own shows when the second machine has joined.
    job.fleet.deploy(&(job.fleet.read("crontab") + "# taskrunner: name=other\n0 3 29 2 * true\n"));
    let _second = job.start("second", &[]);
    job.fleet.wait_for_leader("shop/other", "second");
    job.fleet.write("go", "");
    assert_has(&job.wait_for_runs(&[Failed; 2])[1].instance, &["second"]);
}

#[test]
#[ignore = "slow"]
fn a_hung_run_is_logged_notified_and_critical() {
    in_both_modes(|mode| {
        let job = JobFixture::every("300ms", mode, "", &format!("{LOG_DUE}; sleep 600"));
        let machine = job.start("first", &NOTIFY);
        job.fleet.wait_for_lines("out", 1);
        let (server, started) = (&job.fleet.server, job.status().last_run.expect("it runs").started_at);
        let stored = server.command(&["HGET", &job.key(), "last_run"]);
        let older = stored.text().replace(&micros(started), &micros(started - Duration::from_secs(36_000)));
        server.command(&["HSET", &job.key(), "last_run", &older]);
        assert_notified(&job, "hung", "still running after 10h", job.logged()[0]);
        machine.prints("seems to hang");
        assert_has(
            &job.fleet.exits(&["problems", "--critical"], 3),
            &["is still running on first", "job abort"],
        );
    });
}

#[test]
#[ignore = "slow"]
fn a_database_that_is_down_for_all_machines_is_no_fault_of_one() {
    let (fleet, names) = (CronFixture::new(), ["a", "b", "c", "d"]);
    fleet.write(
        "crontab",
        &names.map(|name| format!("# taskrunner: name={name}\n0 3 29 2 * test -e up # {name}\n")).concat(),
    );
    let _machines = ["first", "second"].map(|name| fleet.cron(name, &["--ttl", "4s"]));
    let groups = names.map(|name| format!("shop/{name}"));
    let holder = |group: &String| fleet.status(group).lease.leader.map(|leader| leader.id);
    let is_on_first = |group: &&String| holder(group).is_some_and(|id| id.starts_with("first"));
    wait_until(|| {
        groups.iter().all(|it| holder(it).is_some()) && groups.iter().filter(is_on_first).count() == 2
    });
    let (of_first, of_second): (Vec<_>, Vec<_>) = groups.iter().partition(is_on_first);

    let run = |group: &String, name, outcome| {
        fleet.wait_for_leader(group, name);
        fleet.exits(&["job", "run", "--group", group], 0);
        wait_until(|| fleet.status(group).last_run.is_some_and(|run| run.outcome == outcome));
    };
    of_first.iter().for_each(|group| run(group, "first", Failed));
    of_second.iter().for_each(|group| run(group, "", Failed));
    fleet.write("up", "");
    of_first.iter().for_each(|group| run(group, "second", Succeeded));

    // A request makes each machine read all its jobs, and its next heartbeat has the verdict.
    fleet.exits(&["job", "pause", "--group", of_first[0]], 0);
    let log = taskrunner::election::RunLog::open(&fleet.store(), "shop").expect("a valid name");
    let read = || eventually(CAP, || log.read_crontab(false));
    let later = read().now + Duration::from_secs(3);
    wait_until(|| read().machines.iter().all(|machine| machine.seen_at > later));
    let problems = fleet.exits(&["problems"], 3);
    assert!(!problems.contains("Jobs keep failing"), "{problems}");
}
