//! The README's programs, whose groups and tasks have the same names as those in the fixtures.

use super::Fixture;
use crate::guide::examples::run_until;

pub(super) fn the_election_program_leads(fixture: Fixture) {
    let redis = fixture.load();
    let printed = run_until("election", &redis.url, &["sending the invoices that are due"]);
    assert!(printed.contains("no longer leads: stopped"), "{printed}");
}

pub(super) fn the_queue_program_runs_old_and_new_tasks(fixture: Fixture) {
    let redis = fixture.load();
    let old = ["shop waiting", "shop running", "shop failed", "shop delayed"];
    let new = ["ada@example.com", "grace@example.com"];
    let printed = run_until("tasks", &redis.url, &[&old[..], &new].concat());
    let mails = |printed: &str, to: &str| printed.matches(&format!("sending a mail to {to}\n")).count();
    assert_eq!(old.map(|to| mails(&printed, to)), [1; 4], "{printed}");
}
