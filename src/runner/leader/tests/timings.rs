//! Reporting and collecting timings.

use super::*;
use crate::runner::store::InstanceReport;

#[test]
#[ignore = "needs a server"]
fn timings_are_in_one_measurement_each_and_the_last_average_is_kept() {
    let server = Server::start();
    let (mut leader, mut collected) = (Leader::new(&server).holds(&server), CollectedTimings::default());
    let schedule = "taskrunner:group:delayed_tasks_schedule";
    server.command(&[
        "HSET",
        METRICS,
        "a_b_sum",
        "30",
        "a_b_count",
        "3",
        "c:_sum_sum",
        "8",
        "c:_sum_count",
        "1",
    ]);
    server.command(&["HSET", METRICS, &format!("{schedule}_sum"), "9", &format!("{schedule}_count"), "1"]);
    server.command(&["HSET", METRICS, "odd_sum", "x", "neither", "7"]);
    let expected = BTreeMap::from([("a_b".to_owned(), (30, 3)), ("c:_sum".to_owned(), (8, 1))]);
    let found = leader.measure(&mut collected).expect("it leads");
    assert_eq!(
        found
            .iter()
            .filter(|(task, _)| *task != "odd")
            .map(|(task, timing)| (task.clone(), *timing))
            .collect::<BTreeMap<_, _>>(),
        expected
    );
    assert_eq!(leader.measure(&mut collected).expect("it leads"), BTreeMap::new());
    let last = server.command(&["HMGET", &format!("{{{METRICS}}}:last"), "sum_ms", "count"]);
    assert_eq!((last.list()[0].text(), last.list()[1].text()), ("38", "4"));
    assert_eq!(server.command(&["EXISTS", METRICS, &format!("{{{METRICS}}}:taken")]).int(), 0);
}

#[test]
#[ignore = "needs a server"]
fn neither_a_lost_reply_of_the_taking_nor_one_of_the_deletion_loses_or_doubles_a_timing() {
    let server = Server::start();
    let (mut leader, mut collected) = (Leader::new(&server).holds(&server), CollectedTimings::default());
    let token = leader.leadership.token().to_string();
    let own = format!("{{{METRICS}}}:{token}");
    let expected = |sum, count| BTreeMap::from([("a".to_owned(), (sum, count))]);
    server.command(&["HSET", METRICS, "a_sum", "30", "a_count", "3"]);
    leader.with(|term| {
        term.session.timings().collect(&term.fence, collected.next).expect("an answer, that nobody reads");
        collected.next += 1;
    });
    server.command(&["HSET", METRICS, "a_sum", "5", "a_count", "1"]);
    let taken = server.command(&["DUMP", &own]);
    assert!(!matches!(taken, Reply::Nil));
    server.command(&["COPY", &own, "kept"]);
    assert_eq!(leader.measure(&mut collected), Some(expected(30, 3)));
    // As if the deletion had not been done.
    server.command(&["COPY", "kept", &own]);
    server.command(&["SADD", &format!("{{{METRICS}}}:taken"), &token]);
    assert_eq!(leader.measure(&mut collected), Some(BTreeMap::new()));
    assert_eq!(leader.measure(&mut collected), Some(expected(5, 1)));
}

#[test]
#[ignore = "needs a server"]
fn a_deletion_that_comes_late_takes_nothing_with_it_that_was_taken_since() {
    let server = Server::start();
    let (mut leader, mut collected) = (Leader::new(&server).holds(&server), CollectedTimings::default());
    server.command(&["HSET", METRICS, "a_sum", "30", "a_count", "3"]);
    let used = leader.with(|term| term.session.timings().collect(&term.fence, 0)).expect("it leads");
    assert_eq!(leader.measure(&mut collected), Some(BTreeMap::from([("a".to_owned(), (30, 3))])));
    server.command(&["HSET", METRICS, "a_sum", "5", "a_count", "1"]);
    leader.with(|term| {
        term.session.timings().collect(&term.fence, collected.next).expect("an answer, that nobody reads");
        collected.next += 1;
        term.session.timings().delete(&term.fence, &used, TaskTiming::default()).expect("an answer");
    });
    assert_eq!(leader.measure(&mut collected), Some(BTreeMap::from([("a".to_owned(), (5, 1))])));
}

#[test]
#[ignore = "needs a server"]
fn what_a_leader_that_died_had_taken_is_in_the_next_ones_measurement_once() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    server.command(&["HSET", &format!("{{{METRICS}}}:77"), "a_sum", "30", "a_count", "3", "taken", "5"]);
    server.command(&["SADD", &format!("{{{METRICS}}}:taken"), "77"]);
    server.command(&["HSET", METRICS, "a_sum", "5", "a_count", "1"]);
    let mut collected = CollectedTimings::default();
    assert_eq!(leader.measure(&mut collected), Some(BTreeMap::from([("a".to_owned(), (35, 4))])));
    assert!(
        format!("{collected:?}").contains("used_tokens: {}"),
        "deleted timings are forgotten: {collected:?}"
    );
    assert_eq!(leader.measure(&mut collected), Some(BTreeMap::new()));
    assert_eq!(server.command(&["EXISTS", &format!("{{{METRICS}}}:77")]).int(), 0);
}

/// An instance of the leader's group whose connections are those of this user.
fn instance(server: &Server, user: &str) -> TaskRunner {
    server.command(&["ACL", "SETUSER", user, "on", &format!(">{user}"), "~*", "&*", "+@all"]);
    let url = server.url().replace("redis://", &format!("redis://{user}:{user}@"));
    let builder = TaskRunner::builder(url, "group").queue(Queue::new("tests", "queue")).workers(1);
    builder.task("a", |_: &Context, (): ()| Ok::<(), std::io::Error>(())).start().expect("it starts")
}

#[test]
#[ignore = "slow, needs a server"]
fn of_a_million_increments_during_constant_taking_none_is_lost_and_none_counted_twice() {
    const INSTANCES: u64 = 4;
    const ROUNDS: u64 = 500;
    const AT_ONCE: u64 = 500;
    let server = Server::start();
    let (mut leader, mut collected) = (Leader::new(&server).holds(&server), CollectedTimings::default());
    let instances: Vec<_> = (0..INSTANCES).map(|_| instance(&server, "reporter")).collect();
    let (mut sum, mut count, mut takings, mut unanswered) = (0, 0, 0_u64, 0_u64);
    thread::scope(|scope| {
        let report = |runner: &TaskRunner| {
            let instance = &runner.instance;
            let mut connection = instance.store.connection(&instance.exiting, CAP);
            let mut unanswered = 0;
            for _ in 0..ROUNDS {
                (0..AT_ONCE).for_each(|_| instance.handlers["a"].times.add(Duration::from_millis(3)));
                match upkeep::report_timings(instance, &mut connection) {
                    Err(error) if error.kind() == ErrorKind::Unknown => unanswered += 1,
                    _ => {}
                }
            }
            unanswered
        };
        let threads: Vec<_> = instances.iter().map(|runner| scope.spawn(move || report(runner))).collect();
        let mut admin = server.admin();
        let mut is_last = false;
        while !is_last {
            is_last = threads.iter().all(|thread| thread.is_finished());
            // Some are killed between what they asked for and its answer.
            admin.command(&["CLIENT", "KILL", "USER", "reporter"]);
            if is_last {
                // What was not answered is reported still.
                for runner in &instances {
                    let instance = &runner.instance;
                    let mut connection = instance.store.connection(&instance.exiting, CAP);
                    let until = Instant::now() + CAP;
                    while let Err(error) = upkeep::report_timings(instance, &mut connection) {
                        assert!(Instant::now() < until, "{}", error.to_string());
                    }
                }
            }
            let found = leader.measure(&mut collected).expect("it leads");
            takings += u64::from(!found.is_empty());
            for (found_sum, found_count) in found.values() {
                (sum, count) = (sum + found_sum, count + found_count);
            }
        }
        unanswered = threads.into_iter().map(|thread| thread.join().expect("no panic")).sum();
    });
    let expected = INSTANCES * ROUNDS * AT_ONCE;
    assert_eq!((sum, count), (3 * expected, expected), "in {takings} takings, {unanswered} unanswered");
    assert!(takings > 10 && unanswered > 10, "{takings} takings, {unanswered} unanswered");
}

/// Else each sign of life costs the server as much as the group has instances.
#[test]
#[ignore = "needs a server"]
fn only_a_new_instance_looks_through_the_record_of_all_and_forgets_those_that_are_gone() {
    const INSTANCES: &str = "taskrunner:group:instances";
    let server = Server::start();
    server.command(&["HSET", INSTANCES, "gone", "1790000000000 10 host", "odd", "?"]);
    let runner = instance(&server, "new");
    let mut admin = server.admin();
    let until = Instant::now() + CAP;
    while admin.command(&["HKEYS", INSTANCES]).list() != [Reply::Text(runner.instance.id.clone())] {
        assert!(Instant::now() < until);
    }
    let looks = admin.calls("hgetall");
    let mut connection = runner.instance.store.connection(&runner.instance.exiting, CAP);
    for _ in 0..100 {
        runner
            .instance
            .store
            .session(&mut connection)
            .instances()
            .record(&InstanceReport {
                id: &runner.instance.id,
                host: "host",
                workers: 1,
                stalled: Duration::ZERO,
                served: &runner.instance.stores(),
            })
            .expect("an answer");
    }
    // The leader looks for schedules in the same way, but not a hundred times.
    assert!(admin.calls("hgetall") < looks + 100);
    assert_eq!(admin.command(&["HLEN", INSTANCES]).int(), 1);
}

#[test]
#[ignore = "needs a server"]
fn a_report_that_comes_twice_or_late_is_counted_once_and_what_is_refused_of_one_comes_again() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let (name, timing) = (Arc::<str>::from("a"), RunTimes::default());
    let stored = || {
        let values = server.command(&["HMGET", METRICS, "a_sum", "a_count"]);
        values.list().iter().map(|value| value.text().to_owned()).collect::<Vec<_>>()
    };
    let mut reporter = TimingReporter::new("id".to_owned());
    let mut report = |reporter: &mut TimingReporter| {
        leader.with(|term| reporter.report(&mut term.session, [(&name, &timing)].into_iter()))
    };
    timing.add(Duration::from_millis(5));
    // As if no answer had come: what is sent again is the same. (Nothing answers here.)
    server.command(&["ACL", "SETUSER", "default", "-hincrby"]);
    report(&mut reporter).expect_err("no right");
    server.command(&["ACL", "SETUSER", "default", "+hincrby"]);
    let before = reporter.clone();
    report(&mut reporter).expect("an answer");
    assert_eq!(stored(), ["5", "1"]);
    report(&mut before.clone()).expect("an answer");
    assert_eq!(stored(), ["5", "1"], "it came twice");
    timing.add(Duration::from_millis(2));
    report(&mut reporter).expect("an answer");
    report(&mut before.clone()).expect("an answer");
    assert_eq!(stored(), ["7", "2"], "it came late");
    // Somebody has written a text into a field.
    server.command(&["HSET", METRICS, "a_sum", "text"]);
    timing.add(Duration::from_millis(4));
    let error = report(&mut reporter).expect_err("no number");
    assert_eq!(error.kind(), ErrorKind::Permanent);
    assert!(error.to_string().contains("\"a_sum\""), "{}", error.to_string());
    assert_eq!(stored(), ["text", "3"]);
    server.command(&["HSET", METRICS, "a_sum", "0"]);
    timing.add(Duration::from_millis(1));
    report(&mut reporter).expect("an answer");
    assert_eq!(stored(), ["5", "4"]);
}
