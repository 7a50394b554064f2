//! Strict mode: when a win or a renewal counts, and when a lease is parked.

mod replicas;

use servers::wait_until;

use super::*;
use crate::checks::Finding;
use crate::election::model::FollowUpScript;

/// The longest ttl of a group in which the test waits for a parked lease to expire.
const LONGEST: Duration = Duration::from_millis(100);

impl TestInstance {
    fn strict(mut self, replicas: u32) -> Self {
        self.strict = Some(Strictness { replicas, longest: self.ttl });
        self
    }

    /// Strict, in a group whose leases and parked leases are short.
    fn with_short_ttl(mut self) -> Self {
        self.ttl = LONGEST;
        self.strict(0)
    }

    /// Parks the lease. Returns for how long.
    #[track_caller]
    fn park(&mut self) -> Duration {
        let lease = expect_held(self.acquire_above(0));
        assert!(lease.is_lost(), "{lease:?}");
        lease.remaining.expect("a parked lease expires")
    }

    /// Parks a short lease. Returns for how long, or `None` if the machine was so slow that the lease may have expired
    /// before it was confirmed. The next attempt would then park it again.
    #[track_caller]
    fn park_in_time(&mut self) -> Option<Duration> {
        let begun = Instant::now();
        let parked_for = self.park();
        (begun.elapsed() < LONGEST).then_some(parked_for)
    }

    /// Parks the lease, lets it expire at once, and wins.
    #[track_caller]
    fn win_at_once(&mut self, server: &Server) -> u64 {
        self.park();
        self.end(server);
        self.win()
    }

    #[track_caller]
    fn keeps_term(&mut self, token: u64) {
        let result: Result = self.renew(token);
        assert!(matches!(result, Ok(Answer::Renewed { .. })), "{result:?}");
    }

    /// Lets the longest ttl pass for a replica that is missing.
    fn backdate_missing_replica(&self, server: &Server) {
        server.command(&["HINCRBY", self.group.term(), "missing", &format!("-{}", TTL.as_millis())]);
    }

    /// Lets the lease expire now, whether it is parked or not.
    fn end(&self, server: &Server) {
        server.command(&["DEL", self.group.lease()]);
        server.command(&["HSET", self.group.term(), "until", "0"]);
        server.command(&["HDEL", self.group.term(), "lost_at"]);
    }
}

/// The part of the contract for strict mode.
pub(super) fn contract(store: &TestStore<'_>) {
    the_first_lease_of_a_group_is_parked_and_the_next_one_is_not(store);
    nobody_can_win_a_parked_lease_until_it_expires(store);
    after_an_instance_that_is_not_strict_the_lease_is_parked(store);
}

fn the_first_lease_of_a_group_is_parked_and_the_next_one_is_not(store: &TestStore<'_>) {
    let group = group();
    let (mut a, mut b) =
        (store.instance(&group, "a").with_short_ttl(), store.instance(&group, "b").with_short_ttl());
    let Some(parked_for) = a.park_in_time() else { return };
    (store.elapse)(parked_for);
    let token = a.win();
    a.release(token).expect("it is released, or has expired");
    // This lease must not expire by itself.
    a.ttl = TTL;
    a = a.strict(0);
    let first = a.win();
    assert_eq!(expect_held(b.acquire_above(0)).strict, a.strict);
    expect_answer(a.release(first), Answer::Released);
    let second = b.win();
    assert!(second > first);
    (store.elapse)(LONGEST);
    assert!(a.win() > second, "a lease that ended by itself");
}

fn nobody_can_win_a_parked_lease_until_it_expires(store: &TestStore<'_>) {
    let group = group();
    let (mut a, mut b) = (store.instance(&group, "a").with_short_ttl(), store.instance(&group, "b"));
    let begun = Instant::now();
    let parked_for = a.park();
    assert!(parked_for <= LONGEST && parked_for + begun.elapsed() >= LONGEST / 2, "{parked_for:?}");
    let results = [a.acquire_above(0), a.look(), b.acquire_above(0), b.look()];
    if begun.elapsed() >= LONGEST {
        // On a slow machine the parked lease may have expired meanwhile.
        return;
    }
    results.into_iter().for_each(|result| assert!(expect_held(result).is_parked()));
    (store.elapse)(parked_for);
    a.win();
}

fn after_an_instance_that_is_not_strict_the_lease_is_parked(store: &TestStore<'_>) {
    let group = group();
    let (mut a, mut b) = (store.instance(&group, "a").with_short_ttl(), store.instance(&group, "b"));
    let Some(parked_for) = a.park_in_time() else { return };
    (store.elapse)(parked_for);
    let token = a.win();
    a.release(token).expect("it is released, or has expired");
    let token = b.win();
    assert_eq!(expect_held(a.acquire_above(0)).strict, None);
    expect_answer(b.release(token), Answer::Released);
    a.park();
}

/// Gives the server a new data set with the same data, as a restart or a promotion does.
fn change_data_set(server: &Server) {
    server.command(&["REPLICAOF", "127.0.0.1", "1"]);
    server.command(&["REPLICAOF", "NO", "ONE"]);
}

/// A replica of this server that is up to date.
fn replica_of(server: &Server) -> Server {
    // By default the server waits 5 s for more replicas.
    server.command(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
    let replica = Server::with(&["--replicaof", "127.0.0.1", &server.port().to_string()]);
    let is_up = || replica.command(&["INFO", "replication"]).text().contains("master_link_status:up");
    wait_until(is_up);
    // The primary counts a replica only after its first acknowledgement. Without a write, WAIT can return before that.
    wait_until(|| {
        let mut admin = server.admin();
        admin.command(&["INCR", "writes"]);
        admin.command(&["WAIT", "1", "100"]).int() >= 1
    });
    replica
}

/// A replica of this server that waits for its snapshot until the test ends.
fn syncing_replica_of(server: &Server) -> Server {
    server.command(&["CONFIG", "SET", "repl-diskless-sync", "yes"]);
    server.command(&["CONFIG", "SET", "repl-diskless-sync-delay", "3600"]);
    Server::with(&["--replicaof", "127.0.0.1", &server.port().to_string()])
}

/// Waits until the server lists exactly this number of replicas, and each has acknowledged a write.
fn wait_for_synced(server: &Server, count: usize) {
    // A write from before the first replica has no offset, so even a replica that is still loading would confirm it.
    wait_until(|| lists_replicas(server, count));
    wait_until(|| {
        let mut admin = server.admin();
        admin.command(&["INCR", "writes"]);
        let acknowledged: i64 = admin.command(&["WAIT", &count.to_string(), "100"]).int();
        acknowledged == count as i64 && lists_replicas(server, count)
    });
}

fn lists_replicas(server: &Server, count: usize) -> bool {
    server.command(&["INFO", "replication"]).text().contains(&format!("connected_slaves:{count}\r"))
}

/// A primary and its replicas, which are up to date.
fn primary_with<const REPLICAS: usize>() -> (Server, [Server; REPLICAS]) {
    let server: Server = Server::with(&["--repl-diskless-sync-delay", "0"]);
    let port: String = server.port().to_string();
    let replicas: [Server; REPLICAS] = std::array::from_fn(|_| {
        Server::with(&["--repl-diskless-sync-delay", "0", "--replicaof", "127.0.0.1", &port])
    });
    wait_for_synced(&server, REPLICAS);
    (server, replicas)
}

/// What `check` says if the group has a problem with its replicas.
fn replica_problem(server: &Server, group: &Group) -> Option<String> {
    let findings: Vec<Finding> =
        store(&server.url()).check_settings(group.name()).expect("the server answers");
    findings.iter().find(|it| it.subject == "quorum").map(Finding::to_string)
}

fn data_set(server: &Server) -> String {
    let info = server.command(&["INFO", "replication"]);
    let id = info.text().lines().find_map(|line| line.strip_prefix("master_replid:"));
    id.expect("every server has one").to_owned()
}

#[test]
#[ignore = "needs a server"]
pub(super) fn in_another_data_set_even_the_own_lease_is_parked() {
    let server = Server::start();
    let mut a = instance(&server.url(), "a").strict(0);
    let first = a.win_at_once(&server);
    change_data_set(&server);
    // The usual rule for a new server would park it too.
    server.command(&["HDEL", a.group.term(), "server"]);
    a.park();
    a.end(&server);
    assert!(a.win() > first);
}

#[test]
#[ignore = "needs a server"]
fn a_renewal_confirms_a_new_data_set_and_the_next_term_waits_from_then() {
    let server = Server::start();
    let mut a = instance(&server.url(), "a").strict(0);
    let token = a.win_at_once(&server);
    let (term, old) = (a.group.term().to_owned(), data_set(&server));
    change_data_set(&server);
    a.keeps_term(token);
    assert_eq!(server.command(&["HGET", &term, "acknowledged"]).text(), data_set(&server));
    assert_eq!(
        server.command(&["HGET", &term, "lineage"]).text(),
        old,
        "a lease in the old data set may last"
    );

    expect_answer(a.release(token), Answer::Released);
    assert!(a.park() > TTL / 2);
    // Only that attempt has asked the server who it is. This one records the answer.
    a.park();
    a.end(&server);
    a.win();
}

#[test]
#[ignore = "needs a server"]
pub(super) fn only_the_present_data_set_is_confirmed_and_only_once() {
    let server = Server::start();
    let mut a = instance(&server.url(), "a").strict(0);
    let mut confirm = |data_set: &str| {
        a.act(LeaseScript::FollowUp(FollowUpScript::ConfirmDataSet { data_set: data_set.into() }))
    };
    expect_answer(confirm("other"), Answer::Outdated);
    expect_answer(confirm(&data_set(&server)), Answer::Recorded);
    expect_answer(confirm(&data_set(&server)), Answer::Outdated);
    a.park();
}

#[test]
#[ignore = "needs a server"]
fn a_strict_leader_puts_its_lease_back_only_with_a_quorum() {
    let (server, [replica]) = primary_with();
    let mut a = instance(&server.plain_url(), "a").strict(1);
    let token = a.win_at_once(&server);
    let restore =
        Action::Restore { token, attempt: 9, rank: Rank::DEFAULT, has_lapsed: false, ends_parking: None };
    server.command(&["FLUSHALL"]);
    assert!(matches!(a.act(restore), Ok(Answer::Renewed { .. })));
    assert_eq!(expect_held(a.look()).strict, a.strict);

    server.command(&["FLUSHALL"]);
    replica.freeze();
    a.act(restore).expect_err("no replica acknowledges it");
}

#[test]
#[ignore = "needs a server"]
pub(super) fn a_renewal_records_when_the_lease_expires() {
    let server = Server::start();
    let mut a = instance(&server.url(), "a").strict(0);
    let token = a.win_at_once(&server);
    server.command(&["HSET", a.group.term(), "until", "1"]);
    assert!(matches!(a.renew(token), Ok(Answer::Renewed { .. })));
    assert_ne!(server.command(&["HGET", a.group.term(), "until"]).text(), "1");
}

#[test]
#[ignore = "needs a server"]
pub(super) fn a_lease_that_vanished_is_parked_by_everyone_but_its_holder() {
    let server = Server::start();
    let mut a = instance(&server.url(), "a").strict(0);
    let mut b = instance(&server.url(), "b").strict(0);
    b.group = a.group.clone();
    let first = a.win_at_once(&server);
    server.command(&["DEL", a.group.lease()]);
    let left = b.park();
    assert!(left <= TTL && left > TTL / 2, "what was left of the lease: {left:?}");
    b.end(&server);
    let second = b.win();
    assert!(second > first);

    // The holder itself knows that it no longer leads.
    server.command(&["DEL", b.group.lease()]);
    let third = b.win();
    assert!(third > second);

    // After a renewal has shown it that the lease is gone, its release lets the others win at once.
    server.command(&["DEL", b.group.lease()]);
    expect_answer(b.renew(third), Answer::Vacant);
    assert_ne!(server.command(&["HGET", b.group.term(), "until"]).text(), "0", "a reply can be lost");
    expect_answer(b.release(third), Answer::Released);
    assert!(a.win() > third);
}

#[test]
#[ignore = "needs a server"]
fn after_the_clock_was_set_back_no_lease_lasts_longer_than_the_longest_ttl() {
    let server = Server::start();
    let (mut a, mut b) = (instance(&server.url(), "a"), instance(&server.url(), "b"));
    b.group = a.group.clone();
    (a, b) = (a.strict(0), b.strict(0));
    a.park();
    for other in [false, true] {
        server.command(&["HINCRBY", a.group.term(), "lost_at", "7200000"]);
        let lease = expect_held(if other { b.acquire_above(0) } else { a.acquire_above(0) });
        assert!(lease.is_parked() && lease.remaining.is_some_and(|left| left <= TTL), "{lease:?}");
    }
    a.end(&server);
    a.win();
    set_clock_back(&server, &a.group);
    assert!(expect_held(b.acquire_above(0)).remaining.is_some_and(|left| left <= TTL));
    // Otherwise the next instance would park the lease after it has expired.
    let now: i64 = server.command(&["TIME"]).list()[0].text().parse().expect("a time");
    let until: i64 = server.command(&["HGET", a.group.term(), "until"]).text().parse().expect("a time");
    assert!(until <= now * 1000 + 1000 + TTL.as_millis() as i64, "{until} at {now}");
}

#[test]
#[ignore = "needs a server"]
fn a_win_without_a_quorum_is_released_without_a_notification() {
    let server = Server::start();
    let replica = replica_of(&server);
    let mut a = instance(&server.url(), "a").strict(1);
    let token = a.win_at_once(&server);
    replica.freeze();
    let error = a.renew(token).expect_err("no replica acknowledges it");
    assert_eq!((error.outcome(), error.class()), (Outcome::Unknown, ErrorClass::Transient));
    assert!(error.to_string().contains("1 of the 1 replicas"), "{error}");

    let group = a.group.clone();
    let mut listener = listen(&store(&server.url()));
    expect_event(&mut *listener, &group, ListenerEvent::Listening);
    let message = expect_refused(a.acquire_above(0), ErrorClass::Transient);
    assert!(message.contains("only 0 did in time"), "{message}");
    assert_absent(&server, a.group.lease());
    expect_no_event(&mut *listener, &group);
    replica.thaw();
    wait_until(|| matches!(a.acquire_above(0), Ok(Answer::Won { .. })));
}

#[test]
#[ignore = "needs a server"]
fn a_new_data_set_without_a_quorum_is_an_error_and_can_be_confirmed_later() {
    let server = Server::start();
    let replica = replica_of(&server);
    let mut a = instance(&server.url(), "a").strict(1);
    replica.freeze();
    for _ in 0..2 {
        let message = expect_refused(a.acquire_above(0), ErrorClass::Transient);
        assert!(message.contains("only 0 did in time"), "{message}");
        let handshakes = server.admin().calls("hello");
        a.look().expect("an answer");
        // It must connect again, since the primary may have been replaced.
        assert_eq!(server.admin().calls("hello"), handshakes + 1);
        assert_eq!(server.command(&["HEXISTS", a.group.term(), "acknowledged"]), Reply::Int(0));
    }
    // The wait begins once the replica acknowledges an attempt.
    replica.thaw();
    wait_until(|| matches!(a.acquire_above(0), Ok(Answer::Held(_))));
    assert!(expect_held(a.look()).remaining > Some(TTL / 2));
    a.end(&server);
    a.win();
    assert_eq!(server.command(&["HGET", a.group.term(), "lineage"]).text(), data_set(&server));
}

#[test]
#[ignore = "needs a server"]
pub(super) fn a_replica_is_refused_if_none_is_configured() {
    let server: Server = Server::start();
    let mut a: TestInstance = instance(&server.url(), "a").strict(0);
    let token: u64 = a.win_at_once(&server);
    let _replica: Server = syncing_replica_of(&server);
    wait_until(|| lists_replicas(&server, 1));
    expect_refused(a.renew(token), ErrorClass::Permanent);
    a.end(&server);
    let message: String = expect_refused(a.acquire_above(0), ErrorClass::Permanent);
    assert!(message.contains("configured for 0"), "{message}");
    assert_absent(&server, a.group.lease());
    assert!(replica_problem(&server, &a.group).is_some_and(|problem| problem.contains("--strict 1")));
}

#[test]
#[ignore = "needs a server"]
fn a_replica_counts_before_it_has_synced() {
    let (server, [_stays, cut_off]) = primary_with();
    let mut a: TestInstance = instance(&server.url(), "a").strict(2);
    let token: u64 = a.win_at_once(&server);
    let _new: Server = syncing_replica_of(&server);
    wait_until(|| lists_replicas(&server, 3));
    a.keeps_term(token);

    cut_off.freeze();
    let error: CallError = a.renew(token).expect_err("the other two servers could have a leader");
    assert!(error.to_string().contains("2 of the 3 replicas"), "{error}");
}

#[test]
#[ignore = "needs a server"]
fn a_second_extra_replica_is_refused() {
    let (server, [_configured, _extra]) = primary_with();
    let mut a: TestInstance = instance(&server.url(), "a").strict(1);
    let token: u64 = a.win_at_once(&server);
    assert_eq!(replica_problem(&server, &a.group), None);
    let _second: Server = syncing_replica_of(&server);
    wait_until(|| lists_replicas(&server, 3));
    expect_refused(a.renew(token), ErrorClass::Permanent);
    a.end(&server);
    let message: String = expect_refused(a.acquire_above(0), ErrorClass::Permanent);
    assert!(message.contains("has 3 replicas") && message.contains("at most 2"), "{message}");
    assert_absent(&server, a.group.lease());
    assert!(replica_problem(&server, &a.group).is_some_and(|problem| problem.contains("--strict 3")));
}

#[test]
#[ignore = "needs a server"]
fn a_term_outlasts_the_replacement_of_a_replica_and_then_the_loss_of_another() {
    let (server, [old, other]) = primary_with();
    let mut a: TestInstance = instance(&server.url(), "a").strict(2);
    let token: u64 = a.win_at_once(&server);
    let _new: Server = replica_of(&server);
    wait_for_synced(&server, 3);
    a.keeps_term(token);

    drop(old);
    wait_for_synced(&server, 2);
    a.keeps_term(token);
    a.keeps_term(token);
    assert_eq!(server.command(&["HGET", a.group.term(), "counted"]).text(), "3", "it may return");
    a.backdate_missing_replica(&server);
    a.keeps_term(token);

    drop(other);
    wait_for_synced(&server, 1);
    a.keeps_term(token);
    assert_eq!(replica_problem(&server, &a.group), None);
}

#[test]
#[ignore = "needs a server"]
fn a_renewal_waits_for_the_quorum_of_the_counted_replicas() {
    let (server, [_prompt, slow, hung]) = primary_with();
    let mut a: TestInstance = instance(&server.url(), "a").strict(2);
    let token: u64 = a.win_at_once(&server);
    slow.freeze();
    hung.freeze();
    server.command(&["CONFIG", "RESETSTAT"]);
    thread::scope(|scope| {
        let renewal = scope.spawn(|| a.keeps_term(token));
        // From Redis 7.2 on, a WAIT is in the statistics only once it has returned.
        let waits_again = || {
            let info: Reply = server.command(&["INFO", "all"]);
            info.text().contains("cmdstat_wait:") && info.text().contains("blocked_clients:1")
        };
        wait_until(|| renewal.is_finished() || waits_again());
        slow.thaw();
    });
}

#[test]
#[ignore = "needs a server"]
fn with_one_more_replica_neither_half_of_a_partition_has_a_quorum() {
    let (server, [stays, promoted, moved]) = primary_with();
    let mut a: TestInstance = instance(&server.url(), "a").strict(2);
    let mut b: TestInstance = instance(&promoted.url(), "b").strict(2);
    b.group = a.group.clone();
    let token: u64 = a.win_at_once(&server);
    wait_for_synced(&server, 3);
    promote(&promoted);
    follow(&moved, &promoted);
    wait_for_synced(&server, 1);
    wait_for_synced(&promoted, 1);

    b.end(&promoted);
    let message: String = expect_refused(b.acquire_above(0), ErrorClass::Transient);
    assert!(message.contains("2 of the 3 replicas"), "{message}");
    a.renew(token).expect_err("two of four servers are no majority");
    a.backdate_missing_replica(&server);
    let error: CallError = a.renew(token).expect_err("however long the partition lasts");

    // Only an operator can know that the other half is gone for good.
    let advice: String = format!("HDEL {} counted", a.group.term());
    assert!(error.to_string().contains(&advice), "{error}");
    assert!(replica_problem(&server, &a.group).is_some_and(|problem| problem.contains(&advice)));
    stays.freeze();
    let error: CallError = a.renew(token).expect_err("no replica answers");
    assert!(!error.to_string().contains("HDEL"), "the configured quorum is missing, too: {error}");
    stays.thaw();
    server.command(&advice.split(' ').collect::<Vec<_>>());
    a.keeps_term(token);
}

/// Makes a replica leave its primary's history, so that it needs a full sync to return.
fn promote(replica: &Server) {
    replica.command(&["REPLICAOF", "NO", "ONE"]);
}

fn follow(replica: &Server, primary: &Server) {
    replica.command(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
}

#[test]
#[ignore = "needs a server"]
fn an_old_primary_that_gets_a_replica_back_parks_the_lease() {
    let (old, [new, moved]) = primary_with();
    let (mut a, mut b) = (instance(&old.url(), "a").strict(2), instance(&new.url(), "b").strict(2));
    b.group = a.group.clone();
    a.win_at_once(&old);
    promote(&new);
    follow(&moved, &new);
    wait_for_synced(&new, 1);
    a.end(&old);
    b.end(&new);
    b.win_at_once(&new);

    // A second Sentinel failover does this if it comes before the old primary is demoted.
    follow(&moved, &old);
    wait_for_synced(&old, 1);
    assert!(a.park() > TTL / 2, "b still leads");
    a.end(&old);
    a.win();
}

#[test]
#[ignore = "needs a server"]
fn a_replica_that_returns_during_the_wait_does_not_confirm_a_win() {
    let (server, [replica]) = primary_with();
    // After a diskless sync, the first acknowledgement can take a second.
    server.command(&["CONFIG", "SET", "repl-diskless-sync", "no"]);
    let mut a = instance(&server.url(), "a").strict(1);
    a.win_at_once(&server);
    a.end(&server);
    promote(&replica);
    thread::scope(|scope| {
        let attempt = scope.spawn(|| a.acquire_above(0));
        let is_waiting = || server.command(&["INFO", "clients"]).text().contains("blocked_clients:1");
        wait_until(|| attempt.is_finished() || is_waiting());
        follow(&replica, &server);
        expect_refused(attempt.join().expect("no panic"), ErrorClass::Transient);
    });
    assert_absent(&server, a.group.lease());
}

#[test]
#[ignore = "needs a server"]
fn the_largest_longest_ttl_of_a_group_counts() {
    let server = Server::start();
    let mut a = instance(&server.url(), "a").strict(0);
    let mut b = instance(&server.url(), "b").with_short_ttl();
    b.group = a.group.clone();
    a.win_at_once(&server);
    assert_eq!(expect_held(b.acquire_above(0)).strict, a.strict, "and the settings can be compared");
    server.command(&["DEL", a.group.lease()]);
    assert!(b.park() > TTL / 2, "a lease that vanished");
    b.end(&server);
    change_data_set(&server);
    assert!(b.park() > TTL / 2, "another data set");
}

#[test]
#[ignore = "needs a server"]
fn without_a_right_for_strict_mode_the_error_names_it_and_nobody_wins() {
    let server = Server::start();
    let _replica = replica_of(&server);
    let mut a = instance(&server.url(), "a").strict(1);
    a.win_at_once(&server);
    for (right, named) in [("info", "master_replid"), ("wait", "refused WAIT")] {
        let without = format!("-{right}");
        let user = ["ACL", "SETUSER", right, "on", ">pass", "~*", "&*", "+@all", &without];
        server.command(&user);
        let url = server.url().replace("redis://", &format!("redis://{right}:pass@"));
        let mut b = instance(&url, "b").strict(1);
        b.group = a.group.clone();
        b.end(&server);
        let message = expect_refused(b.acquire_above(0), ErrorClass::Permanent);
        assert!(message.contains(named), "{message}");
        assert_absent(&server, b.group.lease());
    }
}

#[test]
#[ignore = "needs a server"]
fn an_unconfirmed_win_is_no_leader_and_no_term() {
    use crate::election::inspect;
    use crate::records::history;

    let (server, [replica]) = primary_with();
    let mut a = instance(&server.url(), "a").strict(1);
    let (url, group) = (server.url(), a.group.clone());
    let shown = || {
        let history = history(&url, group.name()).expect("the server answers");
        let leader = inspect(&url, group.name()).expect("the server answers").leader;
        assert_eq!(leader, history.status.lease.leader);
        (leader.and_then(|it| it.token), Vec::from_iter(history.terms.iter().map(|term| term.token)))
    };
    let first = a.win_at_once(&server);
    expect_answer(a.release(first), Answer::Released);
    replica.freeze();
    thread::scope(|scope| {
        let attempt = scope.spawn(|| expect_refused(a.acquire_above(0), ErrorClass::Transient));
        wait_until(|| attempt.is_finished() || server.command(&["EXISTS", group.lease()]).int() == 1);
        assert_eq!(shown(), (None, vec![first]));
    });
    assert_eq!(shown(), (None, vec![first]));
    replica.thaw();
    wait_for_synced(&server, 1);
    let second = a.win();
    assert_eq!(shown(), (Some(second), vec![second, first]));
}

#[test]
#[ignore = "needs a server"]
fn a_renewal_that_is_repeated_after_script_flush_still_needs_its_replicas() {
    let (server, [replica]) = primary_with::<1>();
    let mut a = instance(&server.url(), "a").strict(1);
    let token = a.win_at_once(&server);
    (0..4).for_each(|_| a.keeps_term(token));
    server.command(&["SCRIPT", "FLUSH"]);
    a.keeps_term(token);
    assert!(
        server.command(&["INFO", "errorstats"]).text().contains("NOSCRIPT:count=2"),
        "the probe and one digest"
    );

    server.command(&["SCRIPT", "FLUSH"]);
    replica.freeze();
    a.renew(token).expect_err("no replica has the renewal");
}
