//! What parks a lost lease. The stored ttl is an hour, and the new electors have one of seconds.

use std::time::SystemTime;

use harness::wait_until;
use taskrunner::election::{Elector, group_status};

use super::fixture::Loaded;
use super::{CAP, Fixture, HOUR};

pub(super) fn a_lease_stays_parked_for_its_stored_time(fixture: Fixture) {
    let (at_once, hours_later) = (fixture.load_as_written_at(SystemTime::now()), fixture.load());
    for group in ["lost-lease", "lost-record"] {
        expect_parked(&at_once, group);
        start(&hours_later, group).wait_for_leadership(CAP).expect("no earlier lease is valid");
    }
}

pub(super) fn a_record_from_another_server_parks_the_lease(fixture: Fixture) {
    // The stored lease has expired, but this server may lack a later one.
    let redis = fixture.load_from_another_server(SystemTime::now() - fixture.age);
    expect_parked(&redis, "invoices");
}

fn start(redis: &Loaded, group: &str) -> Elector {
    Elector::builder(redis.store(), group).name("next").start().expect("valid options")
}

#[track_caller]
fn expect_parked(redis: &Loaded, group: &str) {
    let status = || group_status(&redis.store(), group).expect("the server answers");
    let elector = start(redis, group);
    wait_until(|| elector.is_leader() || status().standbys.iter().any(|it| it.name() == Some("next")));

    let lease = status().lease;
    assert!(lease.leader.is_none() && lease.remaining > Some(HOUR / 2), "{lease:?}");
}
