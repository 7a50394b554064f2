//! Stored schedules that change between the leader's read and its script, and the bounds of that read.

use super::*;
use crate::runner::model::ScheduleRecord;

const UNIQUE: &str =
    r#"{"unique":true,"unique_for":600,"unique_key":"unique:a","task_name":"unique","payload":1}"#;

fn set(term: &mut LeaderTerm<'_>, name: &str, message: &str) {
    let schedule = DeclaredSchedule {
        name: name.into(),
        timing: "every 10s".into(),
        missed: "once",
        message: message.into(),
        warning: None,
    };
    term.session.schedules().set_in_group(&schedule, 0).expect("it is set");
}

/// The first schedules, whenever they are due.
fn read(term: &mut LeaderTerm<'_>) -> Vec<ScheduleRecord> {
    term.session.schedules().read_stored_due(u64::MAX).expect("an answer").schedules
}

#[test]
#[ignore = "needs a server"]
fn a_schedule_that_has_changed_since_it_was_read_adds_no_task_and_keeps_no_lock() {
    let server = Server::start();
    for is_cluster in [false, true] {
        for change in ["none", "remove", "remove and set", "payload", "pause", "declare"] {
            server.command(&["FLUSHALL"]);
            Leader::new(&server).holds(&server).with_term(is_cluster, |term| {
                let keys = &term.store().keys;
                set(term, "name", UNIQUE);
                server.command(&["HSET", &keys.stored_schedules(), "done:name", "0"]);
                let schedules = read(term);

                if change.starts_with("remove") {
                    term.session.schedules().remove_stored(&["name"], 0).expect("an answer");
                }
                match change {
                    "remove and set" => set(term, "name", UNIQUE),
                    "payload" => set(term, "name", &UNIQUE.replace(":1}", ":2}")),
                    "pause" => {
                        term.session.schedules().set_stored_paused("name", true).expect("an answer");
                    }
                    "declare" => {
                        server.command(&["HSET", &keys.schedules(), "declared:name", "1"]);
                    }
                    _ => {}
                }
                // The second call is as after a lost reply.
                for _ in 0..2 {
                    PeriodicScheduler::default()
                        .planner
                        .run_schedules(term, &schedules, 0, 10_000)
                        .expect("it leads");
                }
            });

            let found = [["XLEN", STREAM], ["EXISTS", "taskrunner:unique:unique:a"]]
                .map(|it| server.command(&it).int());
            assert_eq!(found, [i64::from(change == "none"); 2], "{change}, cluster: {is_cluster}");
        }
    }
}

#[test]
#[ignore = "needs a server"]
fn a_stored_and_a_retired_schedule_of_one_name_share_their_progress() {
    let server = Server::start();
    Leader::new(&server).holds(&server).with(|term| {
        let keys = &term.store().keys;
        set(term, "name", r#"{"task_name":"plain","payload":1}"#);
        server.command(&["HSET", &keys.stored_schedules(), "done:name", "0"]);
        server.command(&["HSET", &keys.schedules(), "done:name", "20000", "retired:name", "25000"]);
        for _ in 0..2 {
            let schedules = read(term);
            PeriodicScheduler::default()
                .planner
                .run_schedules(term, &schedules, 0, 30_000)
                .expect("it leads");
        }
        assert_eq!(server.command(&["XLEN", STREAM]).int(), 1);
        assert_eq!(server.command(&["HGET", &keys.schedules(), "done:name"]).text(), "30000");
    });
}

#[test]
#[ignore = "needs a server"]
fn a_long_catch_up_takes_several_reads_and_loses_nothing() {
    let server = Server::start();
    Leader::new(&server).holds(&server).with(|term| {
        let hash = term.store().keys.stored_schedules();
        for name in 0..25 {
            set(term, &name.to_string(), r#"{"task_name":"plain","payload":1}"#);
            server.command(&["HSET", &hash, &format!("done:{name}"), "0", &format!("missed:{name}"), "all"]);
        }
        // Each has missed 100 occurrences.
        for expected in [2000, 2500] {
            let schedules = read(term);
            PeriodicScheduler::default()
                .planner
                .run_schedules(term, &schedules, 0, 1_000_000)
                .expect("it leads");
            assert_eq!(server.command(&["XLEN", STREAM]).int(), expected);
        }
    });
}

#[test]
#[ignore = "needs a server"]
fn forgetting_a_group_fails_if_a_schedule_was_stored_after_its_check() {
    let server = Server::start();
    Leader::new(&server).with(|term| {
        set(term, "name", UNIQUE);
        let error = term.session.inspection().forget_group().expect_err("it has a schedule");
        assert!(error.to_string().contains("still has stored schedules"), "{error}");
        assert_eq!(server.command(&["HEXISTS", &term.store().keys.schedules(), "stored"]).int(), 1);
    });
}

#[test]
#[ignore = "needs a server"]
fn a_read_is_bounded_in_bytes_and_a_listing_goes_on() {
    let server = Server::start();
    Leader::new(&server).with(|term| {
        for name in 0..12 {
            set(term, &name.to_string(), &"x".repeat(64 << 10));
        }
        // A read stops at 512 KiB.
        assert_eq!(read(term).len(), 8);
        assert_eq!(term.session.schedules().list("", 11).expect("an answer").len(), 11);
    });
}
