//! The leader's chores are done, or another instance gets to do them.

use std::time::{Duration, Instant, SystemTime};

use crossbeam_channel::bounded;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use taskrunner::election::{self, Reason};
use taskrunner::runner::{ErrorKind, Load, Task};

use super::{Bench, CAP, noting};
use crate::support::electors::{builder, demotion, follows, leads, next};
use crate::support::{eventually, in_own_process};

#[test]
fn a_leader_that_gets_no_descriptor_for_its_chores_steps_down_and_does_them_in_a_later_term() {
    in_own_process(|| steps_down_with(3));
}

#[track_caller]
fn steps_down_with(descriptors: u64) {
    let bench = Bench::new("descriptors");
    let first = builder(&bench.server.url(), &bench.group).start().expect("it starts");
    leads(&first);
    let (note, noted) = noting::<u32>();
    let election = |elector: election::Builder| elector.wait(Duration::from_millis(100));
    let runner = bench.builder().task("note", note).election(election).start().expect("it starts");
    follows(runner.elector());
    runner.dispatch("note", &1).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((1, 1)));
    // Now there is the connection over which it is acknowledged, too.
    bench.is_emptied();
    let events = runner.elector().events();

    let (mut monitor, mut admin, limit) =
        (bench.server.admin_within(CAP), bench.server.admin(), getrlimit(Resource::Nofile));
    monitor.command(&["MONITOR"]);
    setrlimit(Resource::Nofile, Rlimit { current: Some(descriptors), ..limit }).expect("a lower limit");
    first.step_down(CAP * 2).expect("the lease is released");
    // Closes each connection that is used for the queue.
    let end = Instant::now() + CAP;
    while bench.told(ErrorKind::System).is_empty() && Instant::now() < end {
        let line = monitor.read().expect("the election goes on");
        if let Some(address) =
            line.text().split([' ', ']']).nth(2).filter(|_| line.text().contains(super::STREAM))
        {
            admin.command(&["CLIENT", "KILL", address]);
        }
    }
    assert_eq!(next(&events, "of a demotion", demotion).1, Reason::SteppedDown);
    setrlimit(Resource::Nofile, limit).expect("the old limit");
    runner.dispatch_at("note", &2, SystemTime::UNIX_EPOCH).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((2, 1)));
    bench.tells(ErrorKind::System, "open files");
}

#[test]
fn a_capacity_policy_that_hangs_holds_up_no_delayed_task() {
    let bench = Bench::new("policy-hangs");
    let ((asked, of_asked), (go_on, hanging)) = (bounded(1), bounded::<()>(0));
    let (note, noted) = noting::<u32>();
    let policy = move |_: &Load| {
        asked.try_send(()).ok();
        hanging.recv().expect_err("nothing is sent");
        3
    };
    let builder = bench.builder().workers(1).max_workers(5).task("note", note).capacity(policy);
    let builder = builder.decide_every(Duration::from_millis(20));
    let runner = builder.start().expect("it starts");
    of_asked.recv_timeout(CAP).expect("the leader asks");
    runner.dispatch_at("note", &1, SystemTime::UNIX_EPOCH).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((1, 1)));
    bench.tells(ErrorKind::Overrun, "capacity policy");
    drop(go_on);
    eventually(CAP, || match runner.activity().workers {
        3 => Ok(()),
        workers => Err(workers),
    });
}

#[test]
fn a_unique_key_that_hangs_holds_up_only_the_delayed_tasks_that_need_one() {
    let bench = Bench::new("key-hangs");
    let (go_on, hanging) = bounded::<()>(0);
    let key = move |number: &u32| {
        hanging.recv().expect_err("nothing is sent");
        number.to_string()
    };
    let unique = Task::new("unique").unique_by(Duration::from_secs(60), key);
    let ((note, noted), (note_unique, noted_unique)) = (noting::<u32>(), noting::<u32>());
    let runner = bench.builder().task("note", note).task(unique, note_unique).start().expect("it starts");
    runner.dispatch_at("unique", &1, SystemTime::UNIX_EPOCH).expect("it is dispatched");
    runner.dispatch_at("note", &2, SystemTime::UNIX_EPOCH).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((2, 1)));
    bench.tells(ErrorKind::Overrun, "unique key");
    assert!(noted_unique.is_empty(), "its key is not known");
    drop(go_on);
    assert_eq!(noted_unique.recv_timeout(CAP), Ok((1, 1)));
}
