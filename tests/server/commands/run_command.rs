//! `taskrunner run`: what the command gets, how it ends, and what the program's exit status says.

mod capture;
mod deploys;
mod failures;
#[cfg(target_os = "linux")]
mod leftovers;
mod mishaps;
mod records;
pub(crate) mod schedule;
mod signals;
#[cfg(target_os = "linux")]
mod terminal;
mod waiting;

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use harness::command_line::{fails, with_default_signals};
use harness::electors::{key_of, prompt_renewal, side_by_side};
use harness::http::get;
use harness::process::signal;
use harness::server::free_port;
use harness::{CAP, Process, Server, eventually, run, unique_group, wait_until};
use rustix::process::Signal;
use taskrunner::election::{GroupStatus, RedisStore, RunOutcome, group_status, resign};
use tempfile::TempDir;

/// The end of a script that runs until it is stopped.
const SERVE: &str = "echo leads >> $OUT; while :; do sleep 1 & wait; done";

/// A group on a server, and a file for what the commands write.
struct Scene {
    server: Server,
    group: String,
    dir: TempDir,
}

impl Scene {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        Self { server: Server::start(), group: unique_group("run"), dir }
    }

    /// Runs a shell script, in which `$OUT` is the scene's file.
    fn start(&self, options: &[&str], script: &str) -> Process {
        Process::capture(self.command(options).args(["--", "sh", "-c", script]))
    }

    fn command(&self, options: &[&str]) -> Command {
        let mut command = with_default_signals();
        command.args(["run", "--group", &self.group]).args(options);
        command.env("REDIS_URL", self.server.url()).env("OUT", self.out()).env_remove("RUST_LOG");
        command.stdin(Stdio::null());
        command
    }

    fn store(&self) -> RedisStore {
        RedisStore::open(&self.server.url()).expect("a good URL")
    }

    fn status(&self) -> GroupStatus {
        group_status(&self.store(), &self.group).expect("the server answers")
    }

    fn last_outcome(&self) -> Option<RunOutcome> {
        self.status().last_run.map(|run| run.outcome)
    }

    fn resign(&self) {
        resign(&self.store(), &self.group).expect("the server answers").expect("somebody leads");
        self.prompt_renewal();
    }

    /// Makes the only instance renew at once.
    fn prompt_renewal(&self) {
        prompt_renewal(&mut self.server.admin(), &key_of(&self.group), 1);
    }

    #[track_caller]
    fn wait_for_lines(&self, count: usize) -> Vec<String> {
        eventually(CAP, || {
            let lines: Vec<_> = self.written().lines().take(count).map(str::to_owned).collect();
            if lines.len() == count { Ok(lines) } else { Err(lines) }
        })
    }

    fn out(&self) -> PathBuf {
        self.dir.path().join("out")
    }

    fn written(&self) -> String {
        fs::read_to_string(self.out()).unwrap_or_default()
    }

    #[track_caller]
    fn wait_for(&self, text: &str) {
        eventually(CAP, || if self.written().contains(text) { Ok(()) } else { Err(self.written()) });
    }
}

/// Waits for the end of a `taskrunner run`. Returns the status as a shell shows it, and standard error.
#[track_caller]
fn end(mut run: Process) -> (i32, String) {
    (run.exit_code(), run.stderr())
}

#[track_caller]
fn ends_with(run: Process, status: i32, text: &str) {
    let (found, said) = end(run);
    assert!(found == status && said.contains(text), "{found}: {said}");
}

#[test]
fn the_command_gets_its_input_its_group_and_its_token_and_its_status_is_passed_on() {
    let scene = Scene::new();
    let mut command = scene.command(&[
        "--",
        "sh",
        "-c",
        "cat; echo $TASKRUNNER_GROUP $TASKRUNNER_TOKEN \"$0\"; exit 7",
        "two words",
    ]);
    let mut run = Process::capture(command.stdin(Stdio::piped()));
    run.stdin().write_all(b"input\n").expect("the command reads");
    run.close_stdin();
    assert_eq!(run.exit_code(), 7);
    let recorded = scene.status().last_run.expect("a record");
    assert_eq!((recorded.outcome, recorded.detail.as_str()), (RunOutcome::Failed, "exit status 7"));
    let printed = run.stdout();
    let (group, rest) =
        printed.strip_prefix("input\n").and_then(|rest| rest.split_once(' ')).expect(&printed);
    let (token, name) = rest.split_once(' ').expect("a token");
    assert_eq!((group, name), (scene.group.as_str(), "two words\n"));
    assert!(token.parse::<u64>().is_ok_and(|token| token > 0), "{token}");
}

#[test]
#[cfg(target_os = "linux")]
fn the_command_inherits_no_second_copy_of_its_input() {
    let scene = Scene::new();
    let script = "for file in /proc/self/fd/*; do if [ $file -ef /dev/stdin ]; then echo $file; fi; done";
    let output = run(scene.command(&["--", "sh", "-c", script]).stdin(Stdio::piped()));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "/proc/self/fd/0\n");
}

#[test]
fn a_script_without_a_shebang_runs_in_the_shell() {
    let scene = Scene::new();
    // If this process wrote the file, another test's child could hold it open, which makes it "busy".
    let write = r#"mkdir bin; echo 'echo "$1"; exit 7' > bin/job; chmod +x bin/job"#;
    assert!(run(Command::new("sh").args(["-ec", write]).current_dir(&scene.dir)).status.success());

    let path = format!("{}/bin:/usr/bin:/bin", scene.dir.path().display());
    for program in ["bin/job", "job"] {
        let mut command = scene.command(&["--", program, "two $words"]);
        let mut run = Process::capture(command.current_dir(&scene.dir).env("PATH", &path));
        assert_eq!((run.exit_code(), run.stdout().as_str()), (7, "two $words\n"));
    }
}

#[test]
fn each_way_not_to_run_has_a_status_and_a_message() {
    let scene = Scene::new();
    let leader = scene.start(&[], "echo leads > $OUT; exec sleep 60");
    scene.wait_for("leads");
    for (options, script, status, part) in [
        (&["--try"][..], "true", 75, "leads, so the command did not run"),
        (&["--try-for", "100ms"], "true", 75, "leads, so the command did not run"),
        (&["--ttl", "1ms"], "true", 64, "ttl (1ms) must be from 100ms"),
        (&["--cron", "@daily", "--zone", "Berlin"], "true", 64, "--zone: there is no time zone"),
        (&["--restart", "--every", "1s"], "true", 64, "cannot be used with '--every <DURATION>'"),
        (&["--once-per", "1s", "--missed", "all"], "true", 64, "cannot be used with '--missed <POLICY>'"),
        (&["--nonsense"], "true", 64, "--nonsense"),
        (&["--try", "--redis", "redis://127.0.0.1:1"], "true", 69, "does a Redis server run there?"),
    ] {
        let (found, said) = end(scene.start(options, script));
        assert_eq!((found, said.contains(part)), (status, true), "{options:?}: {said}");
    }
    leader.signal(Signal::TERM);
    assert_eq!(end(leader).0, 128 + 15);
    let mut command = scene.command(&["--", "there-is-no-such-program"]);
    let output = run(&mut command);
    assert_eq!(output.status.code(), Some(127));
    assert!(String::from_utf8_lossy(&output.stderr).contains("cannot run there-is-no-such-program"));
}

#[test]
#[cfg(target_os = "linux")]
fn a_command_begins_when_the_one_before_and_all_that_it_started_have_ended() {
    let scene = Scene::new();
    let first = scene.start(
        &["--grace", "1h"],
        // One child is in a session of its own, and ignores SIGTERM.
        "trap 'echo first ended >> $OUT; exit 3' TERM; \
         setsid sh -c 'trap \"\" TERM; echo first began >> $OUT; \
         until [ -e $OUT.go ] || [ ! -e $OUT ]; do sleep 0.05; done; echo child ended >> $OUT' & wait",
    );
    scene.wait_for("first began");
    first.signal(Signal::TERM);
    scene.wait_for("first ended");
    let second = scene.start(&[], "echo second >> $OUT");
    second.prints("waiting for");
    fs::write(scene.out().with_extension("go"), "").expect("a writable directory");
    assert_eq!((end(first).0, end(second).0), (3, 0));
    assert_eq!(scene.written(), "first began\nfirst ended\nchild ended\nsecond\n");
}

#[test]
fn with_restart_a_command_that_ends_is_run_again_until_a_signal_comes() {
    let scene = Scene::new();
    let run = scene.start(&["--restart"], "echo begins >> $OUT; test $(wc -l < $OUT) -lt 3 || exec sleep 60");
    eventually(CAP, || if scene.written().lines().count() == 3 { Ok(()) } else { Err(scene.written()) });
    run.signal(Signal::TERM);
    let (status, said) = end(run);
    assert_eq!(status, 128 + 15);
    assert_eq!(said.matches("is run again").count(), 2, "{said}");
    assert_eq!(scene.last_outcome(), Some(RunOutcome::Interrupted));
    assert!(scene.status().last_success.is_some());
}

#[test]
fn of_the_machines_that_ask_in_one_period_one_runs_the_command_and_the_others_say_who_did() {
    let scene = Scene::new();
    let start = |name: &str, script| scene.start(&["--once-per", "1h", "--name", name], script);
    // A failure does not count, so one that waits runs it, too.
    let failing = start("web-1", "echo fails >> $OUT; sleep 0.3; exit 5");
    scene.wait_for("fails");
    let others = ["web-2", "web-3", "web-4"].map(|name| start(name, "echo runs >> $OUT; sleep 0.1"));
    assert_eq!(end(failing).0, 5);
    let said = others.map(|run| {
        let (status, said) = end(run);
        assert_eq!(status, 0, "{said}");
        said
    });
    assert_eq!(said.iter().filter(|said| said.contains("skipped: web-")).count(), 2, "{said:?}");
    assert_eq!(scene.written(), "fails\nruns\n");
    let (status, said) = end(scene.start(&["--once-per", "1h"], "echo again >> $OUT"));
    assert_eq!((status, said.contains("skipped: web-")), (0, true), "{said}");
    // Half a period later another run is due.
    let (status, said) = end(scene.start(&["--once-per", "1ms"], "echo next >> $OUT"));
    assert_eq!((status, said.as_str()), (0, ""));
    assert_eq!(scene.written(), "fails\nruns\nnext\n");
}

#[test]
fn a_machine_that_must_resign_lets_its_command_end_and_waits_again() {
    let scene = Scene::new();
    let port = free_port();
    let options =
        ["--ttl", "5s", "--wait", "200ms", "--grace", "60s", "--http", &format!("127.0.0.1:{port}")];
    // The first time, it takes longer than the ttl to stop.
    let script = format!("trap 'grep -q ended $OUT || sleep 5; echo ended >> $OUT; exit 0' TERM; {SERVE}");
    let run = scene.start(&options, &script);
    scene.wait_for("leads");
    assert_eq!(get(port, "/leader").expect("it answers").0, 200);
    scene.resign();
    scene.wait_for("leads\nended\nleads\n");
    run.signal(Signal::TERM);
    assert_eq!(end(run).0, 0);
}

/// Starts [`SERVE`], and waits until it runs. Returns `None` if the machine was too slow for this ttl.
fn serving(scene: &Scene, ttl: &str) -> Option<Process> {
    fs::write(scene.out(), "").expect("a writable directory");
    let mut run = scene.start(&["--ttl", ttl], SERVE);
    wait_until(|| scene.written().contains("leads") || run.try_wait().is_some());
    if run.try_wait().is_none() {
        return Some(run);
    }
    ends_with(run, 76, "the command was stopped");
    None
}

#[test]
fn a_machine_that_is_cut_off_ends_its_command_and_says_so() {
    let scene = Scene::new();
    // The ttl must pass, so it is the shortest whose term lasts until the command has started.
    let run = ["1s", "4s", "16s"].into_iter().find_map(|ttl| serving(&scene, ttl));
    let run = run.expect("a term outlasts the command's start");
    scene.server.freeze();
    let (status, said) = end(run);
    assert_eq!((status, said.contains("no longer leads (")), (76, true), "{said}");

    scene.server.thaw();
}

/// A shell leaves the processes of `exec > >(tee log)` to the program that it becomes.
#[test]
#[cfg(target_os = "linux")]
fn what_the_command_starts_is_ended_whatever_its_name_and_what_was_there_before_is_not() {
    let scene = Scene::new();
    // The kernel cuts this name in the middle of a character.
    let script = "cp $(command -v sleep) $DIR/наблюдатель; setsid $DIR/наблюдатель 60 & echo below $! >> $OUT; \
        until [ /proc/$!/exe -ef $DIR/наблюдатель ]; do sleep 0.01; done";
    let before = "sleep 60 > /dev/null & echo before $! > $OUT; exec \"$0\" run --group \"$1\" --linger 0 -- sh -c \"$2\"";
    let output = run(Command::new("sh")
        .args(["-c", before, env!("CARGO_BIN_EXE_taskrunner"), &scene.group, script])
        .env("REDIS_URL", scene.server.url())
        .env("OUT", scene.out())
        .env("DIR", scene.dir.path())
        .stdin(Stdio::null()));
    assert!(output.status.success(), "{output:?}");
    let written = scene.written();
    let pids: Vec<u32> = written.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    let [before, below] = pids[..] else { panic!("{written}") };
    let lives = |pid| fs::exists(format!("/proc/{pid}")).expect("/proc can be read");
    assert_eq!((lives(before), lives(below)), (true, false));
    signal(before, Signal::KILL);
}

/// A log collector that hangs must not keep the lease from the other machines.
#[test]
fn nobody_has_to_read_standard_error() {
    let scene = Scene::new();
    let (_unread, mut stderr) = std::io::pipe().expect("a pipe can be made");
    // As much as a pipe holds.
    stderr.write_all(&[0; 1 << 16]).expect("there is room");
    let mut command = scene.command(&["--restart", "--", "sh", "-c", "echo runs >> $OUT"]);
    let mut run = Process::spawn(command.stdin(Stdio::null()).stderr(stderr));
    eventually(CAP, || if scene.written().lines().count() >= 3 { Ok(()) } else { Err(scene.written()) });
    run.signal(Signal::TERM);
    run.wait();
}

#[test]
fn zero_and_huge_durations_still_run_the_command() {
    let scene = Scene::new();
    for option in ["--grace", "--linger", "--try-for"] {
        for value in ["0", "1000y", "18446744073709551615s"] {
            assert_eq!(end(scene.start(&[option, value], "exit 7")), (7, String::new()), "{option} {value}");
        }
    }
    let (status, said) = end(scene.start(&["--once-per", "15M"], "exit 7"));
    assert!(status == 64 && said.contains("write m for minutes"), "{status}: {said}");

    let _leader = scene.start(&[], "echo leads >$OUT; exec sleep 600");
    scene.wait_for("leads");
    assert_eq!(end(scene.start(&["--try-for", "0"], "exit 7")).0, 75);
}

#[test]
fn a_command_that_is_not_found_is_explained_without_its_secrets() {
    let scene = Scene::new();
    // Another process writes the script: a file that this one had open could still be busy in a forked child.
    assert_eq!(end(scene.start(&[], r"printf '#!/bin/sh\r\n' >$OUT; chmod +x $OUT")).0, 0);
    for (typed, cause) in [
        ("./out", "#! line"),
        ("out", "write ./"),
        ("true\r", "CRLF"),
        ("", "empty"),
        ("backup -p hunter2", "sh -c"),
        ("TOKEN=hunter2", "sh -c"),
        ("redis://:hunter2@cache", "cannot run ***"),
    ] {
        let mut command = scene.command(&["--", typed]);
        command.current_dir(&scene.dir).stdin(Stdio::null());
        let said = fails(command, 127);
        assert!(said.contains(cause), "{typed:?}: {said}");
    }
}
