//! Planned moves of the primary: electors, runners and clients follow it, and the leader keeps its term.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use harness::cluster::join;
use harness::electors::{
    LONG, MS, SAFE_TTL, expect_listeners, key_of, leads, long_lease, renews_when_due, side_by_side,
};
use harness::leaks::{counts, expect_counts};
use harness::replicas::{ARGS, acknowledge, wait_for_replicas};
use harness::warnings::warnings;
use harness::{CAP, Cluster, Gate, Reply, Server, eventually, in_own_process, wait_until};
use taskrunner::election::{Elector, Fence, Leadership, RedisStore, Shards};
use taskrunner::runner::{Client, Task, TaskRunner};

use crate::election::fencing::writes::{connect, names_failover};
use crate::tasks::noting;

/// An elector, a runner and a client. Their leases and fetches outlast the test, so no timer makes them move.
struct App {
    elector: Elector,
    client: Client,
    ran: Receiver<(u32, u32)>,
    _runner: TaskRunner,
}

impl App {
    fn start(store: impl Fn() -> RedisStore) -> Self {
        let (note, ran) = noting();
        let runner = TaskRunner::builder(store(), "tasks").block(LONG).task(Task::new("note"), note);
        let app = Self {
            elector: Elector::builder(store(), "job").ttl(10 * LONG).start().expect("good options"),
            client: Client::builder(store(), "tasks")
                .task("note")
                // A Sentinel that hangs uses up a quarter of this.
                .call_limit(Duration::from_secs(8))
                .connect()
                .expect("good options"),
            ran,
            _runner: runner.start().expect("good options"),
        };
        leads(&app.elector);
        app.runs_task(0);
        app
    }

    #[track_caller]
    fn runs_task(&self, number: u32) {
        self.client.dispatch("note", &number).expect("it is dispatched");
        while self.ran.recv_timeout(CAP).expect("the task runs").0 != number {}
    }

    #[track_caller]
    fn still_has_its_first_term(&self) {
        assert_eq!(
            self.elector.current_leader().expect("an answer").leader.expect("a leader").id,
            self.elector.id()
        );
        let counters = self.elector.status().counters;
        assert_eq!((counters.promotions, counters.demotions), (1, 0));
    }
}

pub(super) fn primary_and_replica() -> (Server, Server) {
    let (primary, replica) = (Server::with(&ARGS), Server::with(&ARGS));
    replica.command(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
    wait_for_replicas(&primary, 1);
    (primary, replica)
}

/// A Sentinel whose user `watch` has the permissions that the guide gives.
pub(super) fn sentinel_of(primary: &Server) -> Server {
    let port = primary.port();
    let sentinel = Server::configured(&format!("sentinel monitor m 127.0.0.1 {port} 1\n"), &["--sentinel"]);
    let acl = "ACL SETUSER watch on >pw -@all +sentinel|get-master-addr-by-name +sentinel|master +sentinel|replicas";
    assert_eq!(sentinel.command(&acl.split(' ').collect::<Vec<_>>()).text(), "OK");
    sentinel
}

fn store_of(sentinels: &[&Server]) -> RedisStore {
    RedisStore::sentinel(
        sentinels.iter().map(|it| format!("redis://watch:pw@{}?ephemeral=true", it.address())),
        "m",
    )
    .expect("a good URL")
}

fn store_by_name(addresses: &Arc<Mutex<Vec<SocketAddr>>>) -> RedisStore {
    let addresses = Arc::clone(addresses);
    RedisStore::open("redis://primary.test?ephemeral=true")
        .expect("a good URL")
        .with_resolver(move |_, _| Ok(addresses.lock().expect("no panic").clone()))
}

fn role(server: &Server) -> String {
    server.command(&["ROLE"]).list()[0].text().to_owned()
}

#[track_caller]
fn wait_for_role(server: &Server, expected: &str) {
    eventually(CAP, || (role(server) == expected).then_some(()).ok_or("the other role"));
}

/// Makes a cluster's replica take over from its primary. Redis abandons a request after 5 s, as when the primary has not
/// yet heard of this replica, so it is then repeated.
fn fail_over(primary: &Server, replica: &Server) {
    let mut ask_at = Instant::now();
    wait_until(|| {
        if ask_at <= Instant::now() && role(replica) == "slave" {
            replica.command(&["CLUSTER", "FAILOVER"]);
            ask_at += Duration::from_secs(6);
        }
        role(primary) == "slave"
    });
}

/// Waits until the leader has put its lease on this server.
#[track_caller]
fn expect_restore(server: &Server, leader: &Elector, term: &Leadership) {
    wait_until(|| server.command(&["EXISTS", leader.key()]).int() == 1);
    assert!(term.is_valid());
}

fn our_connections(server: &Server) -> usize {
    server.command(&["CLIENT", "LIST"]).text().matches("name=taskrunner").count()
}

#[test]
fn everything_leaves_a_primary_that_a_sentinel_has_replaced_even_if_another_sentinel_hangs() {
    let (old, new) = primary_and_replica();
    let [hanging, lagging, deciding] = [(); 3].map(|()| sentinel_of(&old));
    let app = App::start(|| store_of(&[&hanging, &lagging, &deciding]));
    expect_listeners(&mut old.admin(), app.elector.key(), 1);
    wait_until(|| new.command(&["EXISTS", app.elector.key()]).int() == 1);
    eventually(CAP, || acknowledge(&old, 1).then_some(()).ok_or("the replica lags"));
    // The Sentinels can neither demote the old primary nor disconnect its clients.
    old.command(&["ACL", "SETUSER", "default", "-slaveof", "-replicaof"]);
    hanging.freeze();
    eventually(CAP, || match deciding.command(&["SENTINEL", "FAILOVER", "m"]) {
        Reply::Text(_) => Ok(()),
        refused => Err(refused),
    });

    eventually(CAP, || (our_connections(&old) == 0).then_some(()).ok_or("the old primary is still in use"));
    eventually(CAP, || (app.elector.status().counters.renewals > 0).then_some(()).ok_or("no renewal"));
    app.runs_task(1);
    app.still_has_its_first_term();
    expect_listeners(&mut new.admin(), app.elector.key(), 1);
    assert_eq!((role(&old), our_connections(&old)), ("master".to_owned(), 0));
    assert_eq!(deciding.command(&["ACL", "LOG"]).list(), []);
}

#[test]
fn fenced_writes_to_the_old_primary_name_the_failover_and_keep_the_term() {
    let (old, new) = primary_and_replica();
    let sentinel = sentinel_of(&old);
    let elector = Elector::builder(store_of(&[&sentinel]), "job").ttl(LONG).start().expect("good options");
    let (term, mut connection) = (leads(&elector), connect(&old.url()));
    let fences = [Fence::by_lease(&term), Fence::by_key(&term, "fence")];
    let write =
        |fence: &Fence, to: &mut redis::Connection| fence.exec(to, &["n"], redis::pipe().set("n", "kept"));
    fences.iter().for_each(|fence| write(fence, &mut connection).expect("the primary"));
    expect_listeners(&mut old.admin(), elector.key(), 1);
    wait_until(|| new.command(&["EXISTS", elector.key()]).int() == 1);
    // The test decides when the old primary becomes a replica.
    old.command(&["ACL", "SETUSER", "default", "-slaveof", "-replicaof"]);
    eventually(CAP, || match sentinel.command(&["SENTINEL", "FAILOVER", "m"]) {
        Reply::Text(_) => Ok(()),
        refused => Err(refused),
    });
    wait_until(|| elector.status().counters.renewals > 0);

    // Nobody renews the old primary's copy of the lease. It ages, and then expires.
    for left in [LONG / 2, Duration::ZERO] {
        old.command(&["PEXPIRE", elector.key(), &left.as_millis().to_string()]);
        let message = names_failover(&fences[0], &mut connection, "n");
        assert!(!message.contains("by_key"), "{message}");
        assert_eq!(old.command(&["GET", "n"]).text(), "kept");
    }
    // Redis 6.2 ignores this setting in scripts.
    if !old.is_redis_6() {
        old.command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
        names_failover(&fences[1], &mut connection, "n");
    }

    old.command(&["ACL", "SETUSER", "default", "+replicaof"]);
    old.command(&["REPLICAOF", "127.0.0.1", &new.port().to_string()]);
    old.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    wait_for_replicas(&new, 1);
    for fence in &fences {
        names_failover(fence, &mut connection, "n");
        names_failover(fence, &mut connect(&old.url()), "n");
        write(fence, &mut connect(&new.url())).expect("the same term goes on");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn electors_of_one_store_share_the_polling_which_ends_with_the_last_of_them() {
    in_own_process(|| {
        let primary = Server::start();
        let sentinel = sentinel_of(&primary);
        let (store, before) = (store_of(&[&sentinel]), counts());
        let electors = ["a", "b", "c"]
            .map(|group| Elector::builder(store.clone(), group).start().expect("good options"));
        electors.iter().for_each(|elector| expect_listeners(&mut primary.admin(), elector.key(), 1));
        let mut admin = sentinel.admin();
        eventually(CAP, || match admin.command(&["CLIENT", "LIST"]).text().matches("user=watch").count() {
            1 => Ok(()),
            connections => Err(connections),
        });
        drop((electors, admin));
        expect_counts("after the stop", before);
    });
}

#[test]
fn without_any_sentinel_open_connections_stay_and_the_log_warns() {
    in_own_process(|| {
        let (warnings, primary) = (warnings(), Server::start());
        let mut sentinel = sentinel_of(&primary);
        let client =
            Client::builder(store_of(&[&sentinel]), "tasks").task("note").connect().expect("good options");
        client.dispatch("note", &0).expect("it is dispatched");
        sentinel.kill();
        let warning = eventually(CAP, || warnings.lock().expect("no panic").pop().ok_or("no warning"));
        assert!(warning.starts_with("no Sentinel answers"), "{warning}");
        client.dispatch("note", &1).expect("it is dispatched");
    });
}

#[test]
fn the_failover_command_fails_no_call_if_the_name_leads_to_the_new_primary() {
    let (old, new) = primary_and_replica();
    let addresses = Arc::new(Mutex::new(vec![old.address(), new.address()]));
    let app = App::start(|| store_by_name(&addresses));
    let renewing =
        Elector::builder(store_by_name(&addresses), "renewing").ttl(SAFE_TTL).start().expect("good options");
    let term = leads(&renewing);
    assert_eq!(old.command(&["FAILOVER"]).text(), "OK");
    wait_for_role(&new, "master");
    app.runs_task(1);
    app.still_has_its_first_term();
    renews_when_due(&renewing, SAFE_TTL);
    assert!(term.is_valid());
}

#[test]
fn a_runners_on_demote_keeps_the_lease_through_a_planned_failover() {
    let ((old, new), gate) = (primary_and_replica(), Gate::new());
    let addresses = Arc::new(Mutex::new(vec![old.address(), new.address()]));
    let start = |gate: Option<Gate>| {
        let builder = TaskRunner::builder(store_by_name(&addresses), "tasks")
            // The failover holds up the stop's own calls.
            .call_limit(CAP)
            .task(Task::<u32>::new("note"), noting().0);
        let builder = builder.election(|election| {
            let election = election.ttl(SAFE_TTL).grace_period(CAP).wait_for_callbacks(true);
            election.on_demote(move |_| _ = gate.as_ref().map(Gate::pass))
        });
        builder.start().expect("good options")
    };
    let one = start(Some(gate.clone()));
    leads(one.elector());
    let two = start(None);
    std::thread::scope(|scope| {
        let stop = scope.spawn(|| one.stop(CAP));
        gate.hold(|| {
            assert_eq!(old.command(&["FAILOVER"]).text(), "OK");
            wait_for_role(&new, "master");
            renews_when_due(one.elector(), SAFE_TTL);
            assert_eq!(new.command(&["GET", one.elector().key()]).text(), one.elector().id());
        });
        stop.join().expect("no panic").expect("a clean stop");
    });
    leads(two.elector());
}

#[test]
fn a_cluster_failover_fails_no_call_of_ours_and_a_fenced_write_names_it() {
    let cluster = Cluster::start();
    let app = App::start(|| RedisStore::open(&cluster.url()).expect("a good URL"));
    let (term, key) = (leads(&app.elector), format!("{{{}}}:n", app.elector.key()));
    let mut connection = connect(&cluster.node(cluster.master_of(cluster.slot(&key))).url());
    // The replicas of the primary N are N + 3 and N + 6.
    for primary in 0..3 {
        fail_over(cluster.node(primary), cluster.node(primary + 3));
        app.runs_task(primary as u32 + 1);
        app.still_has_its_first_term();
    }
    // A former primary can learn of its new role before it learns who has its slots.
    wait_until(|| {
        let reply = redis::cmd("GET").arg(&key).query::<redis::Value>(&mut connection);
        reply.is_err_and(|error| error.code() == Some("MOVED"))
    });
    // The application's own connection follows no redirect.
    for fence in [Fence::by_lease(&term), Fence::by_key(&term, format!("{key}:fence"))] {
        names_failover(&fence, &mut connection, &key);
    }
}

#[test]
fn connections_follow_a_host_name_although_the_old_server_still_accepts_writes() {
    let (old, new) = (Server::start(), Server::start());
    let addresses = Arc::new(Mutex::new(vec![old.address()]));
    let elector = Elector::builder(store_by_name(&addresses), "job").start().expect("good options");
    let client =
        Client::builder(store_by_name(&addresses), "tasks").task("note").connect().expect("good options");
    let term = leads(&elector);
    expect_listeners(&mut old.admin(), elector.key(), 1);
    client.dispatch("note", &0).expect("it is dispatched");

    *addresses.lock().expect("no panic") = vec![new.address()];
    expect_restore(&new, &elector, &term);
    expect_listeners(&mut new.admin(), elector.key(), 1);
    eventually(CAP, || {
        client.dispatch("note", &1).expect("it is dispatched");
        (our_connections(&old) == 0).then_some(()).ok_or("the old server is still in use")
    });
    assert!(new.command(&["XLEN", "tasks:queue"]).int() > 0);
}

#[test]
fn a_leader_notices_an_empty_restart_right_after_its_win_before_the_next_renewal_is_due() {
    let mut server = Server::start();
    // Half of this ttl is longer than the test waits.
    let elector = long_lease(&server.url(), "job").ttl(CAP * 7 / 3).start().expect("good options");
    let term = leads(&elector);
    server.restart();
    expect_restore(&server, &elector, &term);
}

#[test]
fn on_a_cluster_a_leader_verifies_its_lease_when_the_node_that_has_it_drops_its_connections() {
    let nodes = [(); 2].map(|()| Server::with(&["--cluster-enabled", "yes"]));
    join(&nodes.each_ref().map(|node| (node, node.port())));
    let key = key_of("job");
    let owner = usize::from(nodes[0].command(&["CLUSTER", "KEYSLOT", &key]).int() >= 8192);
    let url = nodes[1 - owner].cluster_url();
    let elector = long_lease(&url, "job").start().expect("good options");
    let term = leads(&elector);
    let mut admin = nodes[owner].admin();
    expect_listeners(&mut admin, &key, 1);
    // An empty restart, too quick for a failover.
    admin.command(&["FLUSHALL"]);
    admin.command(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    expect_restore(&nodes[owner], &elector, &term);
}

#[test]
#[ignore = "slow"]
fn a_name_that_leads_to_no_primary_or_whose_look_up_hangs_fails_neither_renewals_nor_the_stop() {
    /// How long a connection is used before its name is looked up again.
    const NAME_CHECK: Duration = Duration::from_secs(5);
    in_own_process(|| {
        let warnings = warnings();
        side_by_side([false, true], |hangs| {
            let (primary, replica) = (Server::start(), Server::with(&["--replicaof", "127.0.0.1", "1"]));
            let addresses = Arc::new(Mutex::new(vec![primary.address()]));
            // The second renewal comes just after the check is due.
            let elector = Elector::builder(store_by_name(&addresses), "job").ttl(NAME_CHECK + 500 * MS);
            let elector = elector.start().expect("good options");
            let term = leads(&elector);
            expect_listeners(&mut primary.admin(), elector.key(), 1);
            // The connection was made before this answer.
            let renewed_at = || elector.status().renewed_at.expect("it has led");
            let connected_at = renewed_at() + renewed_at().elapsed();
            let mut locked = addresses.lock().expect("no panic");
            *locked = vec![replica.address()];
            let _hanging = hangs.then_some(locked);
            wait_until(|| renewed_at() >= connected_at + NAME_CHECK);
            assert!(hangs || replica.admin().calls("hello") > 0, "the name was not checked");
            let warning =
                format!("primary.test no longer points to {}, which stays in use", primary.address());
            assert!(term.is_valid());
            elector.stop().expect("a clean stop");
            assert_eq!(warnings.with(&warning).is_empty(), hangs, "only an unusable address is logged");
        });
    });
}

#[test]
fn a_stop_waits_for_a_look_up_that_is_only_slow() {
    side_by_side([false, true], |is_sharded| {
        let (server, (began, looking_up)) = (Server::start(), crossbeam_channel::unbounded());
        let address = server.address();
        let store = RedisStore::open("redis://redis.test?ephemeral=true").expect("a good URL").with_resolver(
            move |_, _| {
                began.send(()).ok();
                std::thread::sleep(300 * MS);
                Ok(vec![address])
            },
        );
        let stop: Box<dyn Fn() -> _> = if is_sharded {
            let shards = Shards::builder(store, "job", ["a"]).start().expect("good options");
            wait_until(|| shards.leadership("a").is_some());
            Box::new(move || shards.stop())
        } else {
            let elector = Elector::builder(store, "job").start().expect("good options");
            leads(&elector);
            Box::new(move || elector.stop())
        };
        // Only the subscription connects again, and a stop interrupts that.
        wait_until(|| {
            looking_up.try_iter().count();
            server.command(&["CLIENT", "KILL", "TYPE", "pubsub"]).int() > 0
        });
        looking_up.recv_timeout(CAP).expect("it connects again");
        stop().expect("a clean stop");
    });
}
