//! The rule with real electors and servers. Instead of waiting, these tests backdate the lockout and the standby's answer.

use servers::{CAP, Proxy, Replicas, Reply, Server, eventually, wait_until};

use super::*;
use crate::election::{Builder, Elector, Group, IntoLeaseStore, Shards, Strict};
use crate::jobs::RunLog;

const GROUP: &str = "shop";
const HOUR: Duration = Duration::from_secs(3600);
/// The shortest that is allowed, so that a standby sees a request at once.
const WAIT: Duration = Duration::from_millis(10);

fn candidate(store: impl IntoLeaseStore) -> Builder {
    Elector::builder(store, GROUP).ttl(HOUR).wait(WAIT)
}

fn group() -> Group {
    Group::new(GROUP).expect("a good name")
}

/// Whether this leader makes way if it has been locked out since its machine started.
fn makes_way(leadership: &Leadership) -> bool {
    let lockout = Lockout { since: Instant::from_millis(0), ask_at: Instant::now() };
    let cause = CallError::not_sent("connection refused");
    LockoutWatch { lockout: Some(lockout) }.should_make_way(leadership, Some(&cause))
}

/// Makes the volunteer's answer 10 s older. Returns whether there is one.
fn backdate_answer(server: &Server) -> bool {
    // The `HDEL` lets the script write on a full server.
    let script = "redis.call('HDEL', KEYS[1], '')
        local time, rest = (redis.call('HGET', KEYS[1], 'volunteer') or ''):match('^(%d+)(.*)')
        return time and redis.call('HSET', KEYS[1], 'volunteer', string.format('%.0f', time - 10e6) .. rest)";
    server.command(&["EVAL", script, "1", group().term()]) == Reply::Int(0)
}

/// Checks that the leader keeps its term while it is alone, and then hands over to the standby.
#[track_caller]
fn check_handover(primary: &Server, leader: Builder, standby: Builder) {
    let leader = leader.wait(HOUR).start().expect("it starts");
    let leadership = eventually(CAP, || leader.leadership().ok_or("no leader"));
    assert!(!makes_way(&leadership), "it makes way for nobody");

    let standby = standby.start().expect("it starts");
    eventually(CAP, || {
        let has_answer = backdate_answer(primary);
        (makes_way(&leadership) && has_answer).then_some(()).ok_or(("has an answer", has_answer))
    });
    leadership.fail(LockoutWatch::MESSAGE);
    wait_until(|| standby.is_leader());
}

#[test]
fn a_leader_asks_every_four_seconds_and_a_success_restarts_the_lockout() {
    let mut watch = LockoutWatch::default();
    let mut requests = Vec::new();
    for second in 0..16 {
        if second == 10 {
            watch.reset();
            continue;
        }
        watch.note_failure(Instant::from_millis(1000 * second), 0.5, |lasted| {
            requests.push((second, lasted.as_secs()));
            None
        });
    }
    assert_eq!(requests, [(4, 4), (8, 8), (15, 4)]);
}

#[test]
#[ignore = "needs a server"]
fn a_preferred_leader_makes_way_only_once_a_standby_has_connected() {
    let server = Server::start();
    let standby = candidate(server.unix_url()).name("web 2").priority(-1);
    check_handover(&server, candidate(server.url()).priority(1), standby);
}

#[test]
#[ignore = "needs a server"]
fn a_standby_volunteers_with_the_minimal_permissions_and_without_notifications() {
    let server = Server::start();
    let user = "ACL SETUSER leases on >password resetchannels -@all ~taskrunner:leader:* ~{taskrunner:leader:* \
                +eval +get +set +del +pttl +pexpire +hset +hdel +hmget +time";
    server.command(&Vec::from_iter(user.split(' ')));
    let url = format!("redis://leases:password@{}?ephemeral=true", server.address());
    check_handover(&server, candidate(&url), candidate(&url));
}

#[test]
#[ignore = "needs a server"]
fn a_standby_volunteers_on_a_server_that_is_full_or_may_evict() {
    for (limit, policy) in [("1", "noeviction"), ("1gb", "allkeys-lru")] {
        let server = Server::with(&["--maxmemory", limit, "--maxmemory-policy", policy]);
        check_handover(&server, candidate(server.url()), candidate(server.url()));
    }
}

#[test]
#[ignore = "needs a server"]
fn a_standby_volunteers_if_connecting_takes_most_of_its_call_limit() {
    let server = Server::start();
    let proxy = Proxy::to(&server);
    // The call limit is 500 ms, and the handshake and the call take one reply each.
    proxy.delay_replies(Duration::from_millis(180));
    check_handover(&server, candidate(server.url()), candidate(proxy.url()).ttl(Duration::from_secs(1)));
}

#[test]
#[ignore = "needs a server"]
fn a_standby_volunteers_in_strict_mode() {
    let replicas = Replicas::start(1);
    let primary = &replicas.master;
    let strict = || candidate(primary.url()).strict(Strict::replicas(1));

    // The first instance parks the lease for a ttl, which this cuts short.
    let first = strict().start().expect("it starts");
    wait_until(|| primary.command(&["HEXISTS", group().term(), "acknowledged"]).int() == 1);
    drop(first);
    primary.command(&["HDEL", group().term(), "lost_at"]);

    check_handover(primary, strict(), strict());
}

#[test]
#[ignore = "needs a server"]
fn a_standby_volunteers_through_a_sentinel() {
    let server = Server::start();
    let monitor = format!("sentinel monitor leases 127.0.0.1 {} 1\n", server.port());
    let sentinel = Server::configured(&monitor, &["--sentinel"]);
    let url = format!("redis-sentinel://{}/leases?ephemeral=true", sentinel.address());
    check_handover(&server, candidate(&url), candidate(&url));
}

#[test]
#[ignore = "needs a server"]
fn a_standby_volunteers_on_a_cluster() {
    let node = Server::with(&["--cluster-enabled", "yes", "--cluster-require-full-coverage", "no"]);
    let slot = node.command(&["CLUSTER", "KEYSLOT", group().lease()]).int();
    node.command(&["CLUSTER", "ADDSLOTS", &slot.to_string()]);
    wait_until(|| node.command(&["CLUSTER", "INFO"]).text().contains("cluster_state:ok"));
    let url = node.cluster_url();
    check_handover(&node, candidate(&url), candidate(&url));
}

#[cfg(feature = "tls")]
#[test]
#[ignore = "needs a server"]
fn a_standby_volunteers_over_tls() {
    use harness::tls::{self, Authority, TlsServer};

    use crate::election::{RedisStore, Tls};

    if !tls::is_here() {
        return;
    }
    let authority = Authority::new();
    let server = TlsServer::start(&authority, &[]);
    let trust = Tls::default().with_ca(authority.pem()).expect("a valid certificate");
    let store = RedisStore::open(&server.url()).expect("a valid URL").with_tls(trust);
    check_handover(&server.server, candidate(store.clone()), candidate(store));
}

#[test]
#[ignore = "needs a server"]
fn a_machine_of_a_crontab_volunteers_for_a_shard_even_on_a_full_server() {
    let server = Server::with(&["--maxmemory", "1"]);
    let shards = Shards::builder(server.url(), GROUP, ["job"]).start().expect("it starts");
    let leadership = eventually(CAP, || shards.leadership("job").ok_or("no holder"));
    let other_machine = RunLog::open(&server.url(), GROUP).expect("a valid URL");
    let record = eventually(CAP, || {
        assert!(!makes_way(&leadership), "it makes way for nobody");
        other_machine.read_crontab(false).ok().filter(|record| record.seeks_volunteer).ok_or("no request")
    });

    other_machine.volunteer_for_crontab("other", record.now - Duration::from_secs(10)).expect("it answers");
    wait_until(|| makes_way(&leadership));
}
