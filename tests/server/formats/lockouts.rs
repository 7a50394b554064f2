//! The requests of leaders that were locked out, and the answers of their standbys.

use std::any::Any;
use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::command_line::taskrunner;
use harness::electors::side_by_side;
use harness::{Process, eventually, wait_until};
use taskrunner::election::{Builder, Elector, RenewErrorPolicy, group_status};
use taskrunner::runner::TaskRunner;

use super::fixture::Loaded;
use super::tasks::IDLE_CRONTAB;
use super::{CAP, Fixture, HOUR};

pub(super) fn a_standby_answers_a_stored_request(fixture: Fixture) {
    for group in ["asking-job", "asking-queue", "asking-crontab"] {
        // A request counts for a minute, and the writer has made it long before its dump.
        let redis = fixture.load_as_written_at(SystemTime::now() + age_of_request(fixture, group));
        let (_, key) = wait_for_field(&redis, group, "locked_out");
        assert_eq!(!key.is_empty(), fixture.is_cluster && group == "asking-queue", "{group}");

        let _standby = start(&redis, group, &redis.url);
        let (_, answer) = wait_for_field(&redis, group, "volunteer");
        assert!(answer.starts_with("current/") && answer.ends_with(&key), "{group}: {answer}");
        assert_eq!(redis.server.command(&["HSTRLEN", &redis.id(group), "locked_out"]).int(), 0, "{group}");
    }
}

pub(super) fn a_leader_makes_way_for_a_stored_volunteer(fixture: Fixture) {
    let redis = fixture.load();
    side_by_side(
        [("answered-job", "answered-job"), ("answered-crontab", "answered-crontab/job")],
        |(group, job)| {
            let leader = || eventually(CAP, || group_status(&redis.store(), job)).lease.leader;
            let (_, volunteer) = wait_for_field(&redis, group, "volunteer");
            redis.server.command(&["ACL", "SETUSER", group, "on", ">password", "~*", "&*", "+@all"]);
            let _leader = start(&redis, group, &redis.url.replace("//", &format!("//{group}:password@")));
            wait_until(|| leader().is_some());

            // The stored answer is older than this lockout, so the leader asks again. It gets the same answer with a new time.
            redis.server.command(&["ACL", "SETUSER", group, "-pttl"]);
            let (asked_at, _) = wait_for_field(&redis, group, "locked_out");
            assert!(leader().is_some(), "{group}");
            redis.server.command(&[
                "HSET",
                &redis.id(group),
                "volunteer",
                &format!("{asked_at} {volunteer}"),
            ]);

            // An answer must be 10 s old before it counts.
            eventually(2 * CAP, || leader().map_or(Ok(()), Err));
            if group == job {
                assert_eq!(wait_for_field(&redis, group, "successor").1, volunteer.trim_end());
            }
        },
    );
}

/// Starts an instance whose lease outlasts the test. It runs until the result is dropped.
fn start(redis: &Loaded, group: &str, url: &str) -> Box<dyn Any> {
    if group.ends_with("crontab") {
        let file = redis.server.dir().join(group);
        fs::write(&file, IDLE_CRONTAB).expect("a writable directory");
        let arguments =
            ["cron", "--name=current", "--ttl=1h", "--wait=100ms", "--group", group, "--redis", url];
        return Box::new(Process::capture(taskrunner(&arguments).arg(file)));
    }
    let options = |builder: Builder| {
        builder.name("current").ttl(HOUR).grace_period(CAP).renew_error(RenewErrorPolicy::Retry)
    };
    if group.ends_with("queue") {
        return Box::new(TaskRunner::builder(url, group).election(options).start().expect("valid options"));
    }
    let builder = options(Elector::builder(url, group));
    Box::new(builder.every(Duration::from_secs(1), |_| Ok(())).start().expect("valid options"))
}

/// Waits for a field of the group's record. Returns the time or token with which it begins, and the rest.
fn wait_for_field(redis: &Loaded, group: &str, field: &str) -> (u64, String) {
    let read = |command| redis.server.command(&[command, &redis.id(group), field]);
    eventually(CAP, || (read("HSTRLEN").int() > 0).then_some(()).ok_or((group, "lacks", field)));
    let value = read("HGET");
    let (number, rest) = value.text().split_once(' ').expect("two parts");
    (number.parse().expect("a number"), rest.to_owned())
}

/// How old the request was at the dump.
fn age_of_request(fixture: Fixture, group: &str) -> Duration {
    let now = SystemTime::now();
    let (asked_at, _) = wait_for_field(&fixture.load_as_written_at(now), group, "locked_out");
    now.duration_since(UNIX_EPOCH + Duration::from_micros(asked_at)).expect("it precedes the dump")
}
