//! The leader's chores are done, or another instance gets to do them.

mod scripts;

use std::time::{Duration, SystemTime};

use crossbeam_channel::bounded;
use harness::electors::{builder, demotion, follows, leads, next, pose_as_runner};
use harness::{CAP, eventually, in_own_process};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use taskrunner::election::{self, Reason};
use taskrunner::runner::{ErrorKind, Load, Task};

use super::{QueueFixture, noting};

#[test]
fn a_leader_that_gets_no_descriptor_for_its_chores_steps_down_and_does_them_in_a_later_term() {
    in_own_process(|| steps_down_with(3));
}

#[track_caller]
fn steps_down_with(descriptors: u64) {
    let fixture = QueueFixture::new("descriptors");
    let first = builder(&fixture.server.url(), &fixture.group).start().expect("it starts");
    leads(&first);
    pose_as_runner(&fixture.server, &first);
    let (note, noted) = noting::<u32>();
    let election = |elector: election::Builder| elector.wait(Duration::from_millis(100));
    let runner = fixture.builder().task("note", note).election(election).start().expect("it starts");
    follows(runner.elector());
    runner.dispatch("note", &1).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((1, 1)));
    // Now there is the connection over which it is acknowledged, too.
    fixture.wait_until_empty();
    let events = runner.elector().events();

    let (mut monitor, mut admin, limit) =
        (fixture.server.monitor(CAP), fixture.server.admin(), getrlimit(Resource::Nofile));
    setrlimit(Resource::Nofile, Rlimit { current: Some(descriptors), ..limit }).expect("a lower limit");
    first.step_down(CAP * 2).expect("the lease is released");
    // Closes each connection that is used for the queue.
    while fixture.errors(ErrorKind::System).is_empty() {
        let line = monitor.next().expect("the election goes on");
        if let Some(address) = line.split([' ', ']']).nth(2).filter(|_| line.contains(super::STREAM)) {
            admin.command(&["CLIENT", "KILL", address]);
        }
    }
    assert_eq!(next(&events, "of a demotion", demotion).1, Reason::WorkFailed);
    setrlimit(Resource::Nofile, limit).expect("the old limit");
    runner.dispatch_at("note", &2, SystemTime::UNIX_EPOCH).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((2, 1)));
    fixture.wait_for_error(ErrorKind::System, "open files");
}

#[test]
#[ignore = "slow"]
fn a_capacity_policy_that_hangs_holds_up_no_delayed_task() {
    let fixture = QueueFixture::new("policy-hangs");
    let ((asked, of_asked), (go_on, hanging)) = (bounded(1), bounded::<()>(0));
    let (note, noted) = noting::<u32>();
    let policy = move |_: &Load| {
        asked.try_send(()).ok();
        hanging.recv().expect_err("nothing is sent");
        3
    };
    // The closure for its key must not wait for the policy either.
    let task = Task::new("note").unique_by(CAP, u32::to_string);
    let builder = fixture.builder().workers(1).max_workers(5).task(task, note).capacity(policy);
    let builder = builder.decide_every(Duration::from_millis(20));
    let runner = builder.start().expect("it starts");
    of_asked.recv_timeout(CAP).expect("the leader asks");
    runner.dispatch_at("note", &1, SystemTime::UNIX_EPOCH).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((1, 1)));
    assert_eq!(fixture.errors(ErrorKind::Overrun), [""; 0], "the leader waited for the policy");
    fixture.wait_for_error(ErrorKind::Overrun, "capacity policy");
    drop(go_on);
    eventually(CAP, || match runner.activity().workers {
        3 => Ok(()),
        workers => Err(workers),
    });
}

#[test]
#[ignore = "slow"]
fn a_unique_key_that_hangs_holds_up_only_the_delayed_tasks_that_need_one() {
    let fixture = QueueFixture::new("key-hangs");
    let (go_on, hanging) = bounded::<()>(0);
    let key = move |number: &u32| {
        hanging.recv().expect_err("nothing is sent");
        number.to_string()
    };
    let unique = Task::new("unique").unique_by(Duration::from_secs(60), key);
    let ((note, noted), (note_unique, noted_unique)) = (noting::<u32>(), noting::<u32>());
    let runner = fixture.builder().task("note", note).task(unique, note_unique).start().expect("it starts");
    runner.dispatch_at("unique", &1, SystemTime::UNIX_EPOCH).expect("it is dispatched");
    runner.dispatch_at("note", &2, SystemTime::UNIX_EPOCH).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((2, 1)));
    assert_eq!(fixture.errors(ErrorKind::Overrun), [""; 0], "the leader waited for the key");
    fixture.wait_for_error(ErrorKind::Overrun, "unique key");
    assert!(noted_unique.is_empty(), "its key is not known");
    drop(go_on);
    assert_eq!(noted_unique.recv_timeout(CAP), Ok((1, 1)));
}

#[test]
fn a_backlog_with_slow_unique_keys_is_moved_exactly_once() {
    const TASKS: u32 = 800;
    let fixture = QueueFixture::new("slow-keys");
    let script = r#"for i = 1, ARGV[1] do redis.call('ZADD', KEYS[1], i, '{"task":"note","payload":' .. i .. '}') end"#;
    let delayed = format!("taskrunner:{}:delayed_tasks", fixture.group);
    fixture.server.command(&["EVAL", script, "1", &delayed, &TASKS.to_string()]);
    let task = Task::new("note").unique_by(CAP, |number: &u32| {
        std::thread::sleep(Duration::from_micros(200));
        number.to_string()
    });
    let (note, noted) = noting::<u32>();
    let _runner = fixture.builder().task(task, note).start().expect("it starts");
    let mut found: Vec<_> = (0..TASKS).map(|_| noted.recv_timeout(CAP).expect("a run").0).collect();
    found.sort_unstable();
    assert!(found.into_iter().eq(1..=TASKS));
    assert_eq!(fixture.errors(ErrorKind::Duplicate), [""; 0]);
}
