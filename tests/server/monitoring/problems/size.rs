//! Servers with very many groups.

use std::time::Duration;

use harness::electors::{LONG, key_of, leads, term_of};
use harness::{Proxy, Server, cluster};
use taskrunner::election::{Elector, RedisStore, groups, once_per};
use taskrunner::runner::{Monitor, Problem, ProblemKind, Severity};

use super::Shop;
use crate::connections::logins::set_user;

/// Reading this many one by one takes longer than a snapshot may.
const COPIES: usize = 300;
const ROUND_TRIP: Duration = Duration::from_millis(100);

/// Copies the record of the group `old`. One that was forgotten has no name.
fn copy_old_group(server: &Server) {
    let mut admin = server.admin();
    let original = term_of(&key_of("old"));
    let has_name = admin.command(&["HEXISTS", &original, "name"]).int() == 1;
    for name in (0..COPIES).map(|number| format!("old-{number}")) {
        let key = term_of(&key_of(&name));
        admin.command(&["COPY", &original, &key, "REPLACE"]);
        if has_name {
            admin.command(&["HSET", &key, "name", &name]);
        }
    }
}

/// What one scrape of many groups has read.
struct Scrape {
    page: String,
    bytes_per_group: u64,
    /// A large request can count more than once.
    requests: u64,
}

/// Copies the group `old`, and scrapes the server with the dashboard's minimal permissions, which lack `EVALSHA`.
fn scrape_copies(server: &Server) -> Scrape {
    copy_old_group(server);
    set_user(server, "dashboard", &["~*", "-@all", "+@read", "+eval", "+time", "+info"]);
    let proxy = Proxy::to(server);
    let url = format!("redis://dashboard:dashboard@{}?ephemeral=true", proxy.address());
    let page = Monitor::new(RedisStore::open(&url).expect("a URL")).metrics().expect("a page");

    let traffic = proxy.traffic();
    let bytes = traffic.to_server.bytes + traffic.to_client.bytes;
    Scrape { page, bytes_per_group: bytes / COPIES as u64, requests: traffic.to_server.chunks }
}

/// Copies the group `old`, whose name sorts first, and returns the problems that a distant monitor finds. The queue is paused.
fn problems_among_copies(shop: &Shop) -> Vec<Problem> {
    copy_old_group(&shop.server);
    let _runner = shop.instance().start().expect("it starts");
    shop.wait_until(|stats| stats.leader.is_some());
    shop.client.inspector().pause("queue").expect("it pauses");

    let proxy = Proxy::to(&shop.server);
    proxy.delay_replies(ROUND_TRIP);
    let monitor = Monitor::new(RedisStore::open(&proxy.url()).expect("a URL"));
    monitor.snapshot().expect("a snapshot").problems()
}

#[test]
#[ignore = "slow"]
fn finished_jobs_take_no_time_from_a_snapshot() {
    let shop = Shop::new();
    once_per(&shop.server.url(), "old", Duration::ZERO, |_| Ok(())).expect("it runs");
    let problems = problems_among_copies(&shop);
    assert_eq!(Vec::from_iter(problems.iter().map(|problem| problem.kind)), [ProblemKind::Paused]);
}

#[test]
#[ignore = "slow"]
fn a_finished_job_costs_a_scrape_only_its_status_and_a_forgotten_one_only_its_keys() {
    // Without persistence, it matters whether all groups are strict.
    let server = Server::with(&["--appendonly", "no"]);
    let monitor = Monitor::new(RedisStore::open(&server.url()).expect("a URL"));
    for _ in 0..50 {
        once_per(monitor.store(), "old", Duration::ZERO, |_| Ok(())).expect("it runs");
    }
    server.command(&["HSET", &term_of(&key_of("old")), "replicas", "0"]);
    let Scrape { page, bytes_per_group, requests } = scrape_copies(&server);
    assert_eq!(page.matches("\ntaskrunner_job_last_success_timestamp_seconds{").count(), COPIES + 1);
    assert!(!page.contains(r#"kind="server""#), "strict mode excuses the server");
    assert!(bytes_per_group < 1200 && requests < 60, "{bytes_per_group} bytes, {requests} requests");

    monitor.forget("old").expect("it is unused");
    let Scrape { page, bytes_per_group, requests } = scrape_copies(&server);
    assert!(!page.contains(r#"name="old"#), "{page}");
    assert!(bytes_per_group < 500 && requests < 60, "{bytes_per_group} bytes, {requests} requests");
}

#[test]
#[ignore = "slow"]
fn a_stopped_election_costs_a_scrape_no_more_for_having_had_many_terms() {
    let shop = Shop::new();
    let builder = Elector::builder(shop.server.url(), "old").ttl(LONG).wait(Duration::from_millis(10));
    let elector = builder.start().expect("it starts");
    (0..50).for_each(|_| leads(&elector).step_down());
    elector.stop().expect("it stops");
    let bytes_per_group = scrape_copies(&shop.server).bytes_per_group;
    assert!(bytes_per_group < 9500, "{bytes_per_group} bytes");
}

#[test]
#[ignore = "slow"]
fn a_sharded_server_that_calls_itself_standalone_lists_all_its_groups() {
    // Without HELLO, a cluster node with all slots looks like a sharded proxy.
    let server = Server::configured("cluster-enabled yes\nrename-command HELLO \"\"\n", &[]);
    cluster::join(&[(&server, server.port())]);
    once_per(&server.url(), "old", Duration::ZERO, |_| Ok(())).expect("it runs");
    once_per(&server.url(), "other", Duration::ZERO, |_| Ok(())).expect("it runs");
    let listed = groups(&server.url()).expect("a list");
    assert_eq!(Vec::from_iter(listed.iter().flat_map(|group| &group.name)), ["old", "other"]);
}

#[test]
#[ignore = "slow"]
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
