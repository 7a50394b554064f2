//! `taskrunner job`.

use harness::electors::expire;
use taskrunner::election::RunOutcome::{Abandoned, Failed, Interrupted, Running, Skipped, Succeeded};

use super::*;

#[test]
fn a_requested_run_waits_for_a_machine_and_leaves_the_schedule_alone() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "", "echo \"due=$TASKRUNNER_DUE\" >> out");
        let mut first = job.lead(&[]);
        let next = job.status().next_due;
        assert_eq!(job.control("run"), "asked for a run\n");
        job.wait_for_runs(&[Succeeded]);
        first.signal(Signal::TERM);
        first.wait();
        assert_has(&job.control("run"), &["no machine has this job now"]);
        assert_has(&job.control("run"), &["asked for already"]);
        let _second = job.start("second", &[]);
        job.wait_for_runs(&[Succeeded; 2]);
        job.wait_until_idle();
        assert_eq!((job.status().next_due, job.fleet.read("out").as_str()), (next, "due=\ndue=\n"));
    });
}

#[test]
#[ignore = "slow"]
fn a_requested_run_that_a_restart_cuts_off_is_repeated_once() {
    for (signal, outcome) in [(Signal::INT, Interrupted), (Signal::KILL, Abandoned)] {
        in_both_modes(|mode| {
            let job = JobFixture::new(mode, "", "test ! -e out || exit 0; echo began > out; sleep 600");
            let mut first = job.lead(&[]);
            job.control("run");
            job.fleet.wait_for_lines("out", 1);
            first.signal(signal);
            first.wait();
            if signal == Signal::KILL {
                expire(&mut job.fleet.server.admin(), &job.status().lease.key);
            }

            let _second = job.start("second", &[]);
            assert_eq!(job.wait_for_runs(&[outcome, Succeeded])[1].due, None);
            assert!(!job.status().job.is_run_requested);
        });
    }
}

/// Leaves the job without a machine, and with a requested run that Ctrl-C has cut off.
fn with_cut_off_request(mode: Mode) -> JobFixture {
    let job = JobFixture::new(mode, "", "echo began >> out; sleep 600");
    let mut first = job.lead(&[]);
    job.control("run");
    job.fleet.wait_for_lines("out", 1);
    first.signal(Signal::INT);
    first.wait();
    job
}

#[track_caller]
fn assert_next_machine_starts_no_run(job: &JobFixture) {
    let _second = job.start("second", &[]);
    // A leader asks for the repeat before it declares the schedule.
    job.fleet.wait_for_leader(job.group, "second");
    assert!(!job.status().job.is_run_requested);
    job.wait_for_runs(&[Interrupted]);
}

#[test]
fn an_abort_withdraws_a_requested_run_that_is_cut_off_or_has_not_started() {
    in_both_modes(|mode| {
        let job = with_cut_off_request(mode);
        assert_eq!(job.control("abort"), "withdrew the requested run\n");
        assert_has(&job.control("abort"), &["not running"]);
        job.control("run");
        assert_eq!(job.control("abort"), "withdrew the requested run\n");
        assert_next_machine_starts_no_run(&job);
    });
}

#[test]
fn a_requested_run_that_was_cut_off_over_a_day_ago_is_not_repeated() {
    let job = with_cut_off_request(Mode::Run);
    let run = job.status().last_run.expect("it has started");
    let then = micros(run.started_at - Duration::from_hours(25));
    let entry = format!("1 {} - {then} {then} interrupted {}\n", run.token, run.instance);
    job.fleet.server.command(&["HSET", &job.key(), "last_run", &entry]);
    assert_eq!(job.status().last_run.map(|run| run.outcome), Some(Interrupted));
    assert_next_machine_starts_no_run(&job);
}

#[test]
#[ignore = "slow"]
fn a_requested_run_that_keeps_losing_its_machine_fails_and_is_notified() {
    const ATTEMPTS: usize = 5;
    let job = JobFixture::new(Mode::Run, "", "echo began >> out; sleep 600");
    let flags = ["--notify", "echo $TASKRUNNER_DETAIL >> notified"];
    let mut machine = job.lead(&flags);
    job.control("run");
    for attempt in 1..=ATTEMPTS {
        job.fleet.wait_for_lines("out", attempt);
        machine.kill();
        expire(&mut job.fleet.server.admin(), &job.status().lease.key);
        machine = job.start("next", &flags);
    }

    assert_has(&job.fleet.wait_for_lines("notified", 1)[0], &["not started again"]);
    job.wait_for_runs(&[&[Abandoned; ATTEMPTS][..], &[Failed]].concat());
    assert_eq!(job.fleet.read("out").lines().count(), ATTEMPTS);
}

#[test]
fn a_schedule_does_not_repeat_the_interrupted_run_of_a_plain_command() {
    let job = JobFixture::new(Mode::Run, "", "true");
    job.miss(0);
    let arguments = ["run", "--group", job.group, "--", "sh", "-c", "echo began > out; sleep 600"];
    let mut plain = Process::capture(&mut job.fleet.command(&arguments));
    job.fleet.wait_for_lines("out", 1);
    plain.signal(Signal::TERM);
    plain.wait();

    job.start("second", &[]).prints("the next run is due");
    assert!(!job.status().job.is_run_requested);
    job.wait_for_runs(&[Interrupted]);
}

#[test]
#[ignore = "slow"]
fn a_paused_job_runs_only_on_request_and_does_not_catch_up_when_it_is_resumed() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "missed=all", "echo \"due=$TASKRUNNER_DUE\" >> out");
        let missed = job.miss(2);
        assert_has(&job.control("pause"), &["paused the job"]);
        assert_has(&job.control("pause"), &["paused already"]);
        let _machine = job.start("second", &["--notify", "echo >> notified"]);
        job.fleet.wait_for_leader(job.group, "second");
        assert_has(&job.fleet.exits(&["problems"], 3), &["is paused", "job resume"]);
        job.control("run");
        job.wait_for_runs(&[Succeeded]);
        assert_has(&job.control("resume"), &["resumed the job"]);
        job.wait_until_idle();
        let skipped = job.wait_for_runs(&[Succeeded, Skipped]).remove(1);
        assert_eq!((skipped.due, &*skipped.detail), (Some(missed[0]), "2 due times; the job was paused"));
        assert_eq!(["out", "notified"].map(|file| job.fleet.read(file)), ["due=\n", ""]);
        assert_has(&job.control("resume"), &["not paused"]);
    });
}

#[test]
fn an_aborted_run_fails_and_is_neither_retried_nor_notified() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "retries=3 retry-delay=100ms", &format!("{LOG_DUE}; {WAIT_FOR_GO}"));
        let missed = job.miss(1);
        let _machine = job.start("first", &["--notify", "echo >> notified"]);
        job.fleet.wait_for_lines("out", 1);
        assert_has(&job.control("abort"), &["asked the run to stop"]);
        job.wait_until_idle();
        assert_eq!(job.wait_for_runs(&[Failed])[0].detail, "an operator aborted it");
        assert_eq!((job.logged(), job.fleet.read("notified")), (missed, String::new()));
        assert_has(&job.control("abort"), &["not running"]);

        job.control("run");
        job.wait_for_runs(&[Failed, Running]);
        assert!(!job.status().job.is_abort_requested, "the request was for one run");
    });
}

#[test]
fn a_request_to_something_that_is_not_a_job_is_refused() {
    let job = JobFixture::new(Mode::Cron, "", "true");
    let _machine = job.lead(&[]);
    for group in ["shop", "shop/misspelt", "backup"] {
        assert_has(&job.fleet.exits(&["job", "pause", "--group", group], 2), &["GROUP/JOB"]);
    }
}

#[test]
fn status_lists_the_jobs_of_a_stopped_crontab_until_they_are_forgotten() {
    let job = JobFixture::new(Mode::Cron, "", "true");
    let mut machine = job.lead(&[]);
    machine.signal(Signal::TERM);
    machine.wait();

    let text = job.fleet.exits(&["status", "--group", "shop"], 0);
    assert_has(&text, &["holder     nobody", "\nbackup "]);
    assert!(!text.contains("no such group") && !text.contains("JOBS"), "{text}");

    job.fleet.exits(&["forget", "--group", job.group], 0);
    assert_has(&job.fleet.exits(&["status", "--group", "shop"], 0), &["no such group"]);
}

#[test]
#[ignore = "slow"]
fn resign_and_status_know_who_holds_the_jobs_of_a_crontab() {
    let job = JobFixture::new(Mode::Cron, "", "true");
    let mut machine = job.lead(&["--ttl", "4s"]);
    job.fleet.exits(&["status", "--group", "shop", "--check"], 0);
    let before = job.status().lease.leader;
    assert_has(&job.fleet.exits(&["resign", "--group", "shop"], 0), &["GROUP/JOB"]);
    assert_has(&job.fleet.exits(&["resign", "--group", job.group], 0), &["asked first"]);
    assert_ne!(job.status().lease.leader, before);
    job.fleet.wait_for_leader(job.group, "first");
    machine.kill();
    wait_until(|| job.status().lease.leader.is_none());
    job.fleet.exits(&["status", "--group", "shop", "--check"], 3);
}

#[test]
fn status_describes_a_crontab_a_job_and_a_service_in_their_own_words() {
    let job = JobFixture::new(Mode::Cron, "", "true");
    let _machine = job.lead(&[]);
    let _service = Process::capture(&mut job.fleet.command(&["run", "--group", "api", "--", "sleep", "600"]));
    wait_until(|| job.fleet.status("api").last_run.is_some());
    let status = |line: &str, code| job.fleet.exits(&Vec::from_iter(line.split(' ')), code);

    let crontab = status("status --group shop", 0)
        + &status("status --group shop --check --max-age 1h --min-standbys 1", 3);
    assert_has(&crontab, &["is a crontab"]);
    assert!(!crontab.replace("`taskrunner shards`", "").contains("shard"), "{crontab}");

    assert_has(&status("status --group shop/backup", 0), &["succeeded  never"]);
    let service = status("status --group api --check --min-standbys 1", 3);
    assert_has(&service, &["running for", "standbys   0\n"]);
    assert!(!service.contains("never") && !service.contains("Go "), "{service}");
}
