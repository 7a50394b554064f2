//! The README's programs, whose groups and tasks have the same names as those in the fixtures.

use rustix::process::Signal;

use super::{CAP, Fixture};
use crate::examples::{output_of, start};
use crate::support::eventually;

pub(super) fn the_election_program_leads(fixture: Fixture) {
    let redis = fixture.load();
    let program = start("election", &redis.url);
    // By the second round of its work, the program has installed its signal handlers.
    eventually(CAP, || match program.printed() {
        printed if printed.matches("sending the invoices that are due").count() > 1 => Ok(()),
        printed => Err(printed),
    });
    program.signal(Signal::TERM);
    let printed = output_of(program);
    assert!(printed.contains("no longer leads: stopped"), "{printed}");
}

pub(super) fn the_queue_program_runs_old_and_new_tasks(fixture: Fixture) {
    let redis = fixture.load();
    let old = ["shop waiting", "shop running", "shop failed", "shop delayed"];
    let new = ["ada@example.com", "grace@example.com"];
    let mails = |printed: &str, to: &str| printed.matches(&format!("sending a mail to {to}\n")).count();
    let mut printed = String::new();
    // The program stops after two seconds, whether or not tasks are left.
    eventually(CAP, || {
        printed += &output_of(start("tasks", &redis.url));
        let is_done = old.iter().chain(&new).all(|to| mails(&printed, to) > 0);
        is_done.then_some(()).ok_or_else(|| printed.clone())
    });
    assert_eq!(old.map(|to| mails(&printed, to)), [1; 4], "{printed}");
}
