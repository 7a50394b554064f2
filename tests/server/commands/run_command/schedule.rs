//! `--cron` and `--every`.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};

use harness::command_line::taskrunner;
use harness::electors::expire;
use taskrunner::election::{Elector, RunLog};

use super::*;

pub(super) const LOG_DUE: &str = "echo $TASKRUNNER_DUE >> $OUT";

const DAY: u64 = 24 * 60 * 60;

/// An interval of about a year that has no due time within a day of the present.
static INTERVAL: LazyLock<Duration> = LazyLock::new(|| {
    let now = UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
    let mut intervals = (300..366).map(|days| days * DAY);
    Duration::from_secs(intervals.find(|it| (DAY..it - DAY).contains(&(now % it))).expect("most have none"))
});

/// The options of a schedule whose next due time never arrives during a test.
pub(crate) fn rarely() -> [&'static str; 2] {
    static TEXT: LazyLock<String> = LazyLock::new(|| format!("{}s", INTERVAL.as_secs()));
    ["--every", &TEXT]
}

fn time(line: &str) -> SystemTime {
    humantime::parse_rfc3339(line).expect(line)
}

/// Leaves the group as if its last leader had stopped some due times of [`rarely`] ago. Returns those times.
pub(super) fn miss(scene: &Scene, count: u32) -> Vec<SystemTime> {
    let passed = UNIX_EPOCH.elapsed().expect("after 1970").div_duration_f64(*INTERVAL) as u32;
    let done = UNIX_EPOCH + *INTERVAL * (passed - count);
    set_due(scene, done, done + *INTERVAL);
    (1..=count).map(|index| done + *INTERVAL * index).collect()
}

/// Leaves the group as if its last leader had got this far.
pub(super) fn set_due(scene: &Scene, done: SystemTime, next: SystemTime) {
    let elector = Elector::builder(scene.store(), &scene.group).start().expect("good options");
    let leadership = elector.wait_for_leadership(Some(CAP)).expect("it is alone");
    let log = RunLog::open(&scene.store(), &scene.group).expect("a good name");
    log.set_due(&leadership, Some(done), Some(next)).expect("it leads");
}

#[test]
fn each_due_time_runs_once_in_order_even_if_runs_outlast_the_interval() {
    let scene = Scene::new();
    let script = format!("{LOG_DUE}; sleep 0.15; {LOG_DUE}");
    let _machines =
        [(); 3].map(|()| scene.start(&["--every", "100ms", "--missed", "all", "--ttl", "1h"], &script));
    let times: Vec<_> = scene.wait_for_lines(8).iter().map(|line| time(line)).collect();
    assert_eq!(times, [0, 0, 100, 100, 200, 200, 300, 300].map(|ms| times[0] + Duration::from_millis(ms)));
}

#[test]
fn a_cron_schedule_waits_for_its_time_in_its_zone() {
    let scene = Scene::new();
    // A winter day that is not today.
    let is_february = humantime::format_rfc3339(SystemTime::now()).to_string().contains("-02-");
    let (cron, day) = if is_february { ("0 3 24 12 *", "12-24") } else { ("0 3 29 2 *", "02-29") };
    for (zone, hour) in [(&["--zone", "Europe/Berlin"][..], 2), (&["--zone", "UTC"], 3)] {
        let due = &format!("-{day}T0{hour}:00:00Z");
        let run = scene.start(&[&["--cron", cron], zone].concat(), LOG_DUE);
        run.prints(due);
        let next = humantime::format_rfc3339(scene.status().next_due.expect("it is recorded")).to_string();
        assert!(next.ends_with(due), "{next}");
        run.signal(Signal::HUP);
        run.signal(Signal::TERM);
        assert_eq!((end(run).0, scene.written().as_str()), (128 + 15, ""));
    }
    let _run = scene.start(&["--cron", "* * * * * *", "--zone", "UTC"], LOG_DUE);
    assert!(time(&scene.wait_for_lines(1)[0]) <= scene.status().now, "no run is early");
}

#[test]
fn a_schedule_that_has_had_its_last_time_stays_up_with_a_warning() {
    let scene = Scene::new();
    let run = scene.start(&["--cron", "0 0 9 1 6 * 2020", "--zone", "UTC"], LOG_DUE);
    run.prints("has had its last due time");
    run.prints("no further due time");
    run.signal(Signal::TERM);
    assert_eq!((end(run).0, scene.written().as_str()), (128 + 15, ""));
}

#[test]
fn times_missed_without_a_leader_follow_the_policy() {
    for (policy, count) in [(&[][..], 1), (&["--missed", "skip"], 0), (&["--missed", "all"], 3)] {
        let scene = Scene::new();
        let missed = miss(&scene, 3);
        let run = scene.start(&[&rarely(), policy].concat(), LOG_DUE);
        run.prints("the next run is due");
        assert_eq!(scene.written().lines().map(time).collect::<Vec<_>>(), missed[..count], "{policy:?}");
        assert_eq!(run.stderr().contains("skipping"), count == 0);
        assert_eq!(scene.status().last_success.is_some(), count > 0);
    }
}

#[test]
fn times_that_pass_during_a_run_count_as_missed() {
    let scene = Scene::new();
    let _run = scene.start(&["--every", "100ms", "--missed", "skip"], &format!("{LOG_DUE}; sleep 0.3"));
    let lines = scene.wait_for_lines(2);
    assert!(time(&lines[1]) > time(&lines[0]) + Duration::from_millis(300), "{lines:?}");
}

#[test]
fn an_interrupted_run_is_repeated_elsewhere_even_if_missed_times_are_skipped() {
    for signal in [Signal::KILL, Signal::INT] {
        let scene = Scene::new();
        let options = ["--every", "100ms", "--missed", "skip", "--ttl", "1h", "--wait", "100ms"];
        let mut first = scene.start(&options, &format!("trap 'exit 0' INT; {LOG_DUE}; sleep 60"));
        scene.wait_for_lines(1);
        let _second = scene.start(&options, LOG_DUE);
        first.signal(signal);
        first.wait();
        if signal == Signal::KILL {
            expire(&mut scene.server.admin(), &key_of(&scene.group));
        }
        let lines = scene.wait_for_lines(2);
        assert_eq!(lines[0], lines[1]);
    }
}

#[test]
fn a_failed_run_is_not_repeated_and_another_machine_takes_over() {
    for (script, timeout, outcome) in
        [("exit 3", "1h", RunOutcome::Failed), ("sleep 60", "50ms", RunOutcome::TimedOut)]
    {
        let scene = Scene::new();
        miss(&scene, 1);
        let mut broken =
            scene.start(&[&rarely()[..], &["--timeout", timeout, "--wait", "1m"]].concat(), script);
        broken.prints("failed: ");
        scene.start(&rarely(), LOG_DUE).prints("this instance leads");
        assert_eq!((scene.last_outcome(), scene.written().as_str()), (Some(outcome), ""));
        assert!(broken.try_wait().is_none(), "it stays up");
    }
}

#[test]
fn a_schedule_survives_an_outage_and_the_loss_of_its_record() {
    let mut scene = Scene::new();
    let run = scene.start(&["--every", "100ms", "--ttl", "5s", "--wait", "100ms"], LOG_DUE);
    scene.wait_for_lines(1);
    scene.server.kill();
    run.prints("demoted");
    let before = scene.written().lines().count();
    scene.server.restart();
    scene.wait_for_lines(before + 2);
}

#[test]
fn a_broken_machine_leaves_the_backlog_to_a_healthy_one() {
    for (script, used_up) in [("exit 3", 1), ("kill -KILL $PPID; sleep 60", 0)] {
        let scene = Scene::new();
        let missed = miss(&scene, 3);
        let options = [&rarely()[..], &["--missed", "all", "--wait", "1m"]].concat();
        let broken = scene.start(&options, script);
        broken.prints("the run due at");
        scene.start(&options, LOG_DUE).prints("the next run is due");
        assert_eq!(scene.written().lines().map(time).collect::<Vec<_>>(), missed[used_up..], "{script}");
    }
}

#[test]
fn a_run_that_keeps_killing_its_keeper_fails_after_three_attempts() {
    let scene = Scene::new();
    miss(&scene, 1);
    let script = format!("{LOG_DUE}; kill -KILL $PPID; sleep 60");
    scene.start(&[&rarely()[..], &["--wait", "100ms"]].concat(), &script).prints("the next run is due");
    assert_eq!((scene.last_outcome(), scene.written().lines().count()), (Some(RunOutcome::Failed), 3));
}

#[test]
fn a_catch_up_run_that_is_repeated_after_resigning_covers_all_missed_times() {
    let scene = Scene::new();
    let missed = miss(&scene, 3);
    let options = [&rarely()[..], &["--ttl", "1m", "--wait", "1m"]].concat();
    let _first = scene.start(&options, &format!("{LOG_DUE}; sleep 60"));
    scene.wait_for_lines(1);
    scene.resign();
    scene.start(&rarely(), LOG_DUE).prints("the next run is due");
    assert_eq!(scene.written().lines().map(time).collect::<Vec<_>>(), [missed[0]; 2]);
}

#[test]
fn a_result_that_redis_rejects_is_recorded_in_the_next_term_without_another_run() {
    let scene = Scene::new();
    miss(&scene, 1);
    let script = format!("{LOG_DUE}; until [ -e $OUT.go ]; do sleep 0.02; done");
    let run = scene.start(&[&rarely()[..], &["--ttl", "5s", "--wait", "100ms"]].concat(), &script);
    scene.wait_for_lines(1);
    scene.server.command(&["ACL", "SETUSER", "default", "-hset"]);
    fs::write(scene.out().with_extension("go"), "").expect("a writable directory");
    run.prints("could not be recorded");
    scene.server.command(&["ACL", "SETUSER", "default", "+hset"]);
    run.prints("the next run is due");
    assert_eq!((scene.last_outcome(), scene.written().lines().count()), (Some(RunOutcome::Succeeded), 1));
}

#[test]
fn a_revoked_permission_is_fatal_at_startup_but_not_for_a_standby() {
    let scene = Scene::new();
    let leader = scene.start(&["--ttl", "1h"], SERVE);
    scene.wait_for("leads");
    let standby = scene.start(&[&rarely()[..], &["--wait", "100ms"]].concat(), LOG_DUE);
    standby.prints("waiting for");
    scene.server.command(&["ACL", "SETUSER", "default", "-@scripting"]);
    standby.prints("NOPERM");
    ends_with(scene.start(&rarely(), LOG_DUE), 69, "NOPERM");
    scene.server.command(&["ACL", "SETUSER", "default", "+@scripting"]);
    leader.signal(Signal::TERM);
    standby.prints("this instance leads");
}

#[test]
fn the_next_due_time_advances_through_a_backlog() {
    let scene = Scene::new();
    let missed = miss(&scene, 3);
    let script = format!("{LOG_DUE}; test $(wc -l < $OUT) -lt 2 || sleep 60");
    let _run = scene.start(&[&rarely()[..], &["--missed", "all"]].concat(), &script);
    scene.wait_for_lines(2);
    assert_eq!(scene.status().next_due, Some(missed[1]));
}

#[test]
fn reports_tell_an_overdue_run_from_a_running_one_in_a_single_write() {
    let scene = Scene::new();
    let shows = |arguments: &[&str], text: &str| {
        // Each write is a datagram. A second one could fail in `taskrunner history | head`.
        let (ours, theirs) = UnixDatagram::pair().expect("sockets");
        let mut command = taskrunner(arguments);
        command.env("REDIS_URL", scene.server.url());
        assert_eq!(end(Process::capture_through(&mut command, OwnedFd::from(theirs)).0).0, 0);
        let mut buffer = [0; 4096];
        ours.set_nonblocking(true).expect("a socket");
        let length = ours.recv(&mut buffer).expect("output");
        let printed = String::from_utf8_lossy(&buffer[..length]);
        assert!(printed.contains(text), "{printed}");
    };
    miss(&scene, 1);
    shows(&["groups"], "overdue by");
    let _run = scene.start(&rarely(), SERVE);
    scene.wait_for("leads");
    shows(&["status", "--group", &scene.group], "(running now)");
    shows(&["history", "--group", &scene.group], "stopped");
}
