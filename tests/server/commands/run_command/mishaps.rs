//! Schedules that meet crashes, wrong clocks and an operator's mistakes.

use std::fs::File;
use std::time::{SystemTime, UNIX_EPOCH};

use harness::command_line::taskrunner;
use harness::electors::term_of;
use taskrunner::election::history;

use super::schedule::{LOG_DUE, miss, rarely, set_due};
use super::*;

const HOUR: Duration = Duration::from_secs(60 * 60);

fn micros(time: SystemTime) -> String {
    time.duration_since(UNIX_EPOCH).expect("after 1970").as_micros().to_string()
}

fn this_second() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(UNIX_EPOCH.elapsed().expect("after 1970").as_secs())
}

/// A cron expression that is due every day at this time.
fn daily_at(time: SystemTime) -> String {
    let text = humantime::format_rfc3339_seconds(time).to_string();
    format!("{} {} {} * * *", &text[17..19], &text[14..16], &text[11..13])
}

/// Runs `taskrunner status --check`. Returns its exit status and what it has printed.
fn check(scene: &Scene, options: &[&str]) -> (i32, String) {
    let mut command = taskrunner(&["status", "--check", "--group", &scene.group]);
    let mut process = Process::capture(command.args(options).env("REDIS_URL", scene.server.url()));
    (process.exit_code(), process.printed())
}

fn set_field(scene: &Scene, name: &str, value: &str) {
    scene.server.command(&["HSET", &term_of(&key_of(&scene.group)), name, value]);
}

#[test]
fn each_run_reads_an_input_file_from_its_start_and_a_used_up_pipe_is_reported() {
    let scene = Scene::new();
    let (file, args) =
        (scene.dir.path().join("job.sql"), ["--every", "100ms", "--", "sh", "-c", "wc -c >> $OUT"]);
    fs::write(&file, "VACUUM;\n").expect("a writable directory");
    let _run = Process::capture(scene.command(&args).stdin(File::open(file).expect("it exists")));
    assert_eq!(scene.wait_for_lines(3), ["8"; 3]);

    let (scene, (reader, mut writer)) = (Scene::new(), std::io::pipe().expect("a pipe"));
    writer.write_all(b"VACUUM;\n").expect("there is room");
    drop(writer);
    Process::capture(scene.command(&args).stdin(reader)).prints("redirect it from a file");
}

#[test]
fn a_success_while_the_clock_was_a_year_ahead_does_not_hide_failures() {
    let scene = Scene::new();
    miss(&scene, 1);
    let ahead = micros(SystemTime::now() + HOUR * 24 * 365);
    for field in ["last_success", "last_due", "next_due", "announced", "run", "run_seen"] {
        set_field(&scene, field, &ahead);
    }
    let run = scene.start(&["--every", "200ms"], "exit 1");
    run.prints("failed: ");
    let (code, printed) = check(&scene, &["--max-age", "1h"]);
    assert!(code == 3 && printed.contains("has succeeded within"), "{code}: {printed}");
}

#[test]
fn a_due_time_fails_after_five_runs_have_lost_their_machine() {
    let scene = Scene::new();
    let (due, script) = (miss(&scene, 1)[0], format!("{LOG_DUE}; sleep 60"));
    for count in 1..=5 {
        let mut machine = scene.start(&rarely(), &script);
        scene.wait_for_lines(count);
        machine.kill();
        // Saves the wait for its expiry.
        scene.server.command(&["DEL", &key_of(&scene.group)]);
    }
    let machine = scene.start(&[&rarely()[..], &["--notify", "echo $TASKRUNNER_STATUS"]].concat(), &script);
    machine.prints("the next run is due");
    assert_eq!((machine.stdout().as_str(), scene.written().lines().count()), ("failed\n", 5));
    let last = history(&scene.store(), &scene.group).expect("the server answers").runs.remove(0);
    assert_eq!((last.outcome, last.due), (RunOutcome::Failed, Some(due)));
}

#[test]
fn once_per_neither_waits_for_a_schedule_nor_repeats_its_run() {
    let scene = Scene::new();
    let scheduled = scene.start(&rarely(), LOG_DUE);
    scheduled.prints("the next run is due");
    let once_per = || scene.start(&["--once-per", "1d"], "echo again >> $OUT");
    ends_with(once_per(), 0, "runs this job on a schedule");
    scheduled.signal(Signal::TERM);
    end(scheduled);

    miss(&scene, 1);
    let scheduled = scene.start(&rarely(), LOG_DUE);
    scheduled.prints("the next run is due");
    scheduled.signal(Signal::TERM);
    end(scheduled);
    ends_with(once_per(), 0, "has done the run");
    assert_eq!(scene.written().lines().count(), 1);
}

#[test]
fn a_standby_with_another_zone_or_command_is_reported() {
    let berlin = ["--cron", "0 3 29 2 *", "--zone", "Europe/Berlin"];
    for (options, script, text) in
        [(&berlin[..2], "true", "has the schedule \"0 3 29 2 * UTC\""), (&berlin, "false", "another command")]
    {
        let scene = Scene::new();
        let leader = scene.start(&berlin, "true");
        leader.prints("the next run is due");
        let standby = scene.start(options, script);
        standby.prints(text);
        let (since, found) = eventually(CAP, || scene.status().disagreement.ok_or("no disagreement"));
        let (code, printed) = check(&scene, &[]);
        assert_eq!(code, 0, "it may be a deploy");
        assert!(
            printed.contains(text) && printed.contains("schedule   0 3 29 2 * Europe/Berlin"),
            "{printed}"
        );
        // The standby would overwrite the field.
        drop(standby);
        set_field(
            &scene,
            "disagreement",
            &format!("{} {} {found}", micros(since - HOUR), micros(SystemTime::now())),
        );
        let (code, printed) = check(&scene, &[]);
        assert!(code == 3 && printed.contains("disagree"), "{code}: {printed}");
    }
}

#[test]
fn a_job_that_is_run_by_hand_and_moved_to_an_earlier_hour_than_now_waits_for_tomorrow() {
    let (scene, now) = (Scene::new(), this_second());
    let (old, new) = (now - HOUR * 11, now - HOUR * 9);
    set_due(&scene, old, old + HOUR * 24);
    // A success would cover the new time by itself.
    assert_eq!(end(scene.start(&[], "exit 1")).0, 1);
    let run = scene.start(&["--cron", &daily_at(new), "--zone", "UTC"], LOG_DUE);
    run.prints("the next run is due");
    assert_eq!((scene.status().next_due, scene.written().as_str()), (Some(new + HOUR * 24), ""));
}

#[test]
fn a_misspelt_command_is_reported_at_the_start() {
    let scene = Scene::new();
    let run = Process::capture(scene.command(&rarely()).args(["--", "there-is-no-such-program"]));
    run.prints("the command is not an executable file");
}

#[test]
fn a_daily_run_is_not_repeated_after_the_clock_is_set_back() {
    let (scene, due) = (Scene::new(), this_second() + Duration::from_secs(90));
    set_due(&scene, due, due + HOUR * 24);
    let run = scene.start(&["--cron", &daily_at(due), "--zone", "UTC"], LOG_DUE);
    run.prints("the next run is due");
    assert_eq!((scene.status().last_due, scene.status().next_due), (Some(due), Some(due + HOUR * 24)));
}

#[test]
fn an_interval_with_a_zone_gets_a_warning() {
    let scene = Scene::new();
    scene.start(&["--cron", "@every 1d", "--zone", "Asia/Tokyo"], "true").prints("ignores Asia/Tokyo");
}

#[test]
fn commands_can_differ_on_purpose() {
    let scene = Scene::new();
    let leader = scene.start(&rarely(), "true");
    leader.prints("the next run is due");
    let intended = scene.start(&[&rarely()[..], &["--commands-differ"]].concat(), "echo second");
    intended.prints("waiting for");
    scene.start(&rarely(), "echo third").prints("add --commands-differ");
    assert!(!intended.printed().contains("another command"), "{}", intended.printed());
}
