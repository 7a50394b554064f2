//! Servers with very many groups.

use std::time::Duration;

use taskrunner::election::{Elector, RedisStore, once_per};
use taskrunner::runner::{Monitor, Problem, ProblemKind, Severity};

use super::Shop;
use crate::support::Proxy;
use crate::support::electors::{key_of, leads, term_of};

/// Reading this many one by one takes longer than a snapshot may.
const COPIES: usize = 300;
const ROUND_TRIP: Duration = Duration::from_millis(100);

/// Copies the group `old`, whose name sorts first, and returns the problems that a distant monitor finds. The queue is paused.
fn problems_among_copies(shop: &Shop) -> Vec<Problem> {
    for name in (0..COPIES).map(|number| format!("old-{number}")) {
        let key = term_of(&key_of(&name));
        shop.server.command(&["COPY", &term_of(&key_of("old")), &key]);
        shop.server.command(&["HSET", &key, "name", &name]);
    }
    let _runner = shop.instance().start().expect("it starts");
    shop.wait_until(|stats| stats.leader.is_some());
    shop.client.inspector().pause("queue").expect("it pauses");

    let proxy = Proxy::to(&shop.server);
    proxy.delay_replies(ROUND_TRIP);
    let monitor = Monitor::new(RedisStore::open(&proxy.url()).expect("a URL"));
    monitor.snapshot().expect("a snapshot").problems()
}

#[test]
fn finished_jobs_take_no_time_from_a_snapshot() {
    let shop = Shop::new();
    once_per(&shop.server.url(), "old", Duration::ZERO, |_| Ok(())).expect("it runs");
    let problems = problems_among_copies(&shop);
    assert_eq!(Vec::from_iter(problems.iter().map(|problem| problem.kind)), [ProblemKind::Paused]);
}

#[test]
fn groups_in_use_are_read_first_and_those_that_are_not_reached_are_one_warning() {
    let shop = Shop::new();
    leads(&Elector::builder(shop.server.url(), "old").start().expect("it starts"));
    let mut problems = problems_among_copies(&shop);
    problems.retain(|problem| problem.kind != ProblemKind::NoLeader);
    let found = Vec::from_iter(problems.iter().map(|problem| (problem.kind, problem.severity)));
    assert_eq!(
        found,
        [(ProblemKind::Unreadable, Severity::Warning), (ProblemKind::Paused, Severity::Warning)]
    );
}
