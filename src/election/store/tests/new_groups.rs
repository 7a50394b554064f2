//! When a missing record counts as a new group.

use servers::wait_until;

use super::*;

#[test]
#[ignore = "slow"]
fn a_new_group_wins_at_once_only_on_an_old_server_that_cannot_have_lost_its_record() {
    const AGE: u64 = 3;
    let evict = |policy| {
        format!(
            "SET key 1 EX 999,CONFIG SET maxmemory-policy {policy},CONFIG SET maxmemory 1,GET key,CONFIG SET maxmemory 0"
        )
    };
    let cases = [
        ("PING".to_owned(), true),
        (evict("volatile-lru"), true),
        ("CONFIG SET maxmemory-policy allkeys-lru".to_owned(), true),
        (evict("allkeys-lru"), false),
        ("FLUSHALL".to_owned(), false),
        ("FLUSHDB".to_owned(), false),
        ("SWAPDB 0 1".to_owned(), false),
        ("REPLICAOF 127.0.0.1 1,REPLICAOF NO ONE".to_owned(), false),
    ];
    let wins = |server: &Server, ttl| {
        let mut caller = instance(&server.plain_url(), "a");
        caller.ttl = ttl;
        matches!(caller.acquire_above(0).expect("an answer"), Answer::Won { .. })
    };

    for (server, (commands, is_new_group)) in cases.map(|case| (Server::start(), case)) {
        assert!(!wins(&server, TTL), "it has just started");
        let is_young = |info: &str| (0..AGE).any(|age| info.contains(&format!("uptime_in_seconds:{age}\r")));
        wait_until(|| !is_young(server.command(&["INFO", "server"]).text()));
        for command in commands.split(',') {
            server.command(&Vec::from_iter(command.split(' ')));
        }
        assert_eq!(wins(&server, Duration::from_secs(AGE - 1)), is_new_group, "{commands}");
    }
}
