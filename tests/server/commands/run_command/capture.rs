//! With `--capture`, standard output may be data. A run that cannot pass it on has not succeeded.

use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::OwnedFd;
use std::thread;

use rustix::io::ioctl_fionbio;

use super::*;

const LOSS: &str = "cannot pass the command's standard output on";
const WAITING: &str = "waiting up to a minute for the reader";
/// Less than a pipe holds, so the command ends although nobody reads.
const DUMP: &str = "echo dump; echo dumped >> $OUT";

fn start(scene: &Scene, options: &[&str], script: &str, stdout: impl Into<OwnedFd>) -> Process {
    let mut command = scene.command(&["--capture"]);
    Process::capture_through(command.args(options).args(["--", "sh", "-c", script]), stdout.into()).0
}

/// A pipe that has no room, and whose writer does not block.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = io::pipe().expect("a pipe");
    ioctl_fionbio(&writer, true).expect("a pipe has that mode");
    while writer.write(&[b' '; 4096]).is_ok() {}
    (reader, writer)
}

fn full_blocking_pipe() -> (PipeReader, PipeWriter) {
    let (reader, writer) = full_pipe();
    ioctl_fionbio(&writer, false).expect("a pipe has that mode");
    (reader, writer)
}

fn closed_pipe() -> PipeWriter {
    io::pipe().expect("a pipe").1
}

#[test]
fn a_run_whose_reader_has_died_fails_and_its_command_is_not_disturbed() {
    let scene = Scene::new();
    let notify = "echo \"$TASKRUNNER_STATUS: $TASKRUNNER_DETAIL\" >> $OUT";
    let script = "head -c 1000000 /dev/zero && echo dumped >> $OUT";
    ends_with(start(&scene, &["--notify", notify], script, closed_pipe()), 74, LOSS);

    let run = scene.status().last_run.expect("it is recorded");
    assert_eq!(run.outcome, RunOutcome::Failed);
    assert!(run.detail.contains("Broken pipe"), "{run:?}");
    assert_eq!(scene.written(), format!("dumped\nfailed: {}\n", run.detail));
}

#[test]
#[cfg(target_os = "linux")]
fn a_run_into_a_full_disk_fails_and_leaves_its_period_open() {
    let scene = Scene::new();
    let full = || fs::File::options().write(true).open("/dev/full").expect("Linux has it");
    ends_with(start(&scene, &["--once-per", "1h"], DUMP, full()), 74, "No space left");
    ends_with(start(&scene, &["--once-per", "1h"], "echo dump; exit 7", full()), 7, "No space left");
}

#[test]
fn a_stopped_run_that_has_lost_output_does_not_exit_with_its_commands_zero() {
    let scene = Scene::new();
    let run = start(&scene, &[], &format!("trap 'exit 0' TERM; echo dump; {SERVE}"), closed_pipe());
    run.prints(LOSS);
    run.signal(Signal::TERM);
    assert_eq!(end(run).0, 128 + 15);
    assert_eq!(scene.last_outcome(), Some(RunOutcome::Interrupted));
}

#[test]
fn standard_error_and_the_output_of_notify_are_logs() {
    let scene = Scene::new();
    let mut command = scene.command(&["--capture", "--", "sh", "-c", "echo log >&2"]);
    assert_eq!(Process::spawn(command.stderr(closed_pipe())).exit_code(), 0);
    let run = scene.status().last_run.expect("it is recorded");
    assert!(run.outcome == RunOutcome::Succeeded && run.detail.contains("standard error"), "{run:?}");

    let (status, said) = end(start(&scene, &["--notify", "echo sent"], "exit 7", closed_pipe()));
    assert!(status == 7 && !said.contains("--notify") && !said.contains(LOSS), "{status}: {said}");
}

#[test]
#[ignore = "slow"]
fn a_slow_reader_gets_all_of_the_output() {
    side_by_side([full_pipe, full_blocking_pipe], |pipe| {
        let (scene, (mut reader, writer)) = (Scene::new(), pipe());
        let mut run = start(&scene, &[], DUMP, writer);
        scene.wait_for("dumped");
        run.prints(WAITING);

        let read = thread::spawn(move || {
            let mut text = String::new();
            reader.read_to_string(&mut text).map(|_| text)
        });
        assert_eq!(run.exit_code(), 0);
        assert_eq!(read.join().expect("no panic").expect("text").trim_start(), "dump\n");
    });
}

#[test]
#[ignore = "slow"]
fn a_stop_or_a_timeout_ends_the_wait_for_a_reader_that_hangs() {
    let cases = [
        ("stop", &[][..], 128 + 15, RunOutcome::Interrupted),
        ("stop", &["--finish", "1s"], 128 + 15, RunOutcome::Interrupted),
        ("resign", &["--try"], 76, RunOutcome::Interrupted),
        ("timeout", &["--timeout", "7s"], 124, RunOutcome::TimedOut),
    ];
    side_by_side(cases, |(ending, options, status, outcome)| {
        let (scene, (_reader, writer)) = (Scene::new(), full_blocking_pipe());
        let run = start(&scene, options, DUMP, writer);
        scene.wait_for("dumped");
        // The command has usually ended by then. Otherwise it is stopped itself, with the same result.
        thread::sleep(Duration::from_secs(1));
        match ending {
            "stop" => run.signal(Signal::TERM),
            "resign" => scene.resign(),
            _ => {}
        }
        ends_with(run, status, LOSS);
        assert_eq!(scene.last_outcome(), Some(outcome), "{ending}");
    });
}

#[test]
#[ignore = "slow"]
fn a_failed_command_does_not_wait_for_a_reader_that_hangs() {
    let (scene, (_reader, writer)) = (Scene::new(), full_blocking_pipe());
    let (status, said) = end(start(&scene, &[], "echo dump; exit 7", writer));
    assert!(status == 7 && said.contains(LOSS) && !said.contains(WAITING), "{status}: {said}");
}

#[test]
#[ignore = "slow"]
fn a_schedule_goes_on_while_its_reader_pauses_and_loses_nothing() {
    let (scene, (reader, writer)) = (Scene::new(), full_blocking_pipe());
    // The first run writes more than one piece, and the later ones write nothing.
    let script = "grep -qs dumped $OUT && echo again >> $OUT || { seq 5000; echo dumped >> $OUT; }";
    let options = ["--every", "1s", "--timeout", "4s", "--notify", "echo failed >> $OUT"];
    let run = start(&scene, &options, script, writer);
    run.prints("still waiting for its reader");
    scene.wait_for("again");
    assert!(scene.written().starts_with("dumped\nagain"), "{}", scene.written());

    let read = thread::spawn(move || {
        let lines = io::BufRead::lines(io::BufReader::new(reader));
        lines.map_while(Result::ok).take(5000).last()
    });
    wait_until(|| read.is_finished());
    assert_eq!(read.join().expect("no panic").as_deref(), Some("5000"));
}
