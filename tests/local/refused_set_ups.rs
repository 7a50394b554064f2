//! A set-up in which a job could never run, or could run twice, is refused with its cause.

use std::thread;
use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::command_line::taskrunner;
use harness::electors::{idles, leads, steady};
use harness::{CAP, run};
use taskrunner::election::{Elector, Error, ErrorKind, MemoryStore, RedisStore, Shards, history, once_per};
use taskrunner::runner::TaskRunner;

#[track_caller]
fn expect_refusal(error: Option<Error>, cause: &str) {
    let error = error.expect("it is refused");
    assert_eq!(error.kind(), ErrorKind::Permanent);
    assert!(error.to_string().contains(cause), "{error}");
    assert!(!error.to_string().contains(char::is_control), "{error:?}");
}

#[test]
fn a_second_job_on_one_builder_is_refused() {
    let store = MemoryStore::new();
    expect_refusal(steady(&store).lead(idles).lead(idles).start().err(), "lead() is set more than once");
    let shards = Shards::builder(&store, "feeds", ["a"]).lead(|_, term| idles(term));
    expect_refusal(shards.lead(|_, term| idles(term)).start().err(), "lead() is set more than once");

    // One job may start another.
    leads(&steady(&store).lead(idles).on_promote(|term| term.spawn(idles)).start().expect("it starts"));
}

#[test]
fn run_is_refused_beside_other_leader_work_before_any_promotion() {
    let follower = || steady(&MemoryStore::new()).candidate(false);
    expect_refusal(follower().lead(idles).start().expect("it starts").run(idles).err(), "beside lead()");

    let directory = tempfile::tempdir().expect("a directory");
    let url = format!("unix://{}", directory.path().join("no-server").display());
    let runner = TaskRunner::builder(url, "shop").start().expect("it starts");
    expect_refusal(runner.elector().run(idles).err(), "beside the task runner's chores");

    let (elector, (ended, ends)) = (follower().start().expect("it starts"), unbounded());
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| ended.send(elector.run(idles)));
        }
        let first = ends.recv_timeout(CAP);
        elector.stop().expect("a clean stop");
        expect_refusal(first.expect("one call returns").err(), "beside another call of run()");
    });
}

#[test]
fn a_control_character_in_a_groups_name_is_refused() {
    let (store, cause) = (MemoryStore::new(), "has a control character");
    for name in ["backup\r", "backup\n", "back\tup", "\u{1b}[2J"] {
        expect_refusal(Elector::builder(&store, name).validate().err(), cause);
        expect_refusal(Elector::builder(&store, name).start().err(), cause);
        expect_refusal(Elector::builder(&store, name).observe().err(), cause);
        expect_refusal(Shards::builder(&store, name, ["a"]).start().err(), cause);
        expect_refusal(once_per(&store, name, Duration::from_secs(60), |_| Ok(())).err(), cause);
        history(&store, name).expect("what an earlier release has stored can still be read");
    }
    let prefixed = RedisStore::open("redis://127.0.0.1:1").expect("a good URL").with_lease_prefix("app:\r");
    expect_refusal(
        Elector::builder(prefixed, "backup").validate().err(),
        "lease prefix has a control character",
    );

    leads(&Elector::builder(&store, "the team's grüße 备份").start().expect("it starts"));
}

#[test]
fn the_command_line_refuses_a_control_character_in_a_groups_name() {
    for command in
        [&["run", "--", "true"][..], &["campaign"], &["cron", "/dev/null"], &["cron", "--check", "/dev/null"]]
    {
        let options = ["--group", "backup\r", "--redis", "redis://127.0.0.1:1"];
        let output = run(&mut taskrunner(&[&command[..1], &options, &command[1..]].concat()));
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("has a control character"), "{command:?}: {said}");
    }
}
