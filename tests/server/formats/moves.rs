//! What failed moves of stored schedules have left. `halfway` has only a claim and a trace. `arrived` is in its new queue, and
//! still has a trace in the old one.

use std::time::Duration;

use taskrunner::runner::{Missed, Schedule};

use super::Fixture;
use super::tasks::ship;

pub(super) fn a_repeated_move_continues_from_its_trace_and_clears_its_claim(fixture: Fixture) {
    // A move keeps only the occurrences of the last minute.
    let redis = fixture.load_just_after("halfway due");
    let client = redis.client("moves");
    assert_eq!(client.schedule("halfway").expect("a reply"), None);

    let schedule = Schedule::every(Duration::from_secs(1)).name("halfway").missed(Missed::All);
    client.set_schedule(ship(), "halfway", schedule).expect("a valid schedule");
    let moved = client.schedule("halfway").expect("a reply").expect("it is set");
    assert_eq!(moved.next, Some(redis.time("halfway due")));

    let hashes = redis.server.command(&["KEYS", "*:stored-schedules:moves"]);
    assert_eq!(hashes.list().len(), 2);
    for hash in hashes.list() {
        for field in ["claim:halfway", "trace:halfway"] {
            assert_eq!(redis.server.command(&["HEXISTS", hash.text(), field]).int(), 0, "{field}");
        }
    }
}

pub(super) fn a_removal_deletes_the_claims_and_traces_of_failed_moves(fixture: Fixture) {
    let redis = fixture.load();
    let client = redis.client("moves");
    assert!(client.remove_schedule("arrived").expect("a reply"));
    assert!(!client.remove_schedule("halfway").expect("a reply"));
    redis.expect_no_keys("*:stored-*:moves");
}
