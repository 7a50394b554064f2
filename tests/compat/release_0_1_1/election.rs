//! Programs that select on a term's end without a dependency of their own, and give a term up.

use taskrunner::crossbeam_channel::{never, select};
use taskrunner::election::{Elector, MemoryStore};

use super::HOUR;
use crate::harness::LIMIT;

fn start() -> Elector {
    Elector::builder(MemoryStore::new(), "example")
        .ttl(HOUR)
        .wait(HOUR / 2)
        .grace_period(LIMIT)
        .start()
        .unwrap()
}

#[test]
fn the_reexported_select_waits_for_the_end_of_a_term() {
    let elector = start();
    let leadership = elector.wait_for_leadership(LIMIT).unwrap();
    let (lost, work) = (leadership.lost(), never::<()>());
    elector.stop().unwrap();
    select! {
        recv(lost) -> _ => assert!(!leadership.is_valid()),
        recv(work) -> _ => unreachable!(),
        default(LIMIT) => panic!("the term has not ended"),
    }
}

#[test]
fn a_term_has_ended_when_fail_returns() {
    let elector = start();
    let leadership = elector.wait_for_leadership(LIMIT).unwrap();
    leadership.fail("disk full");
    assert!(!leadership.is_valid());
}

#[test]
fn a_term_has_ended_when_step_down_returns() {
    let elector = start();
    let leadership = elector.wait_for_leadership(LIMIT).unwrap();
    leadership.step_down();
    assert!(!leadership.is_valid());
}
