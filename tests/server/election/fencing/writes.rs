//! A fence runs commands only for the current term.

use std::{io, thread};

use harness::cluster::join;
use harness::electors::{LONG, MS, SAFE_TTL, builder, leads, long_lease, store_at, term_of};
use harness::{CAP, Proxy, Reply, Server, eventually, prefix};
use redis::{Connection, ConnectionLike, RedisResult, Value, pipe};
use taskrunner::election::{Elector, ErrorKind, Fence, Leadership, MemoryStore, Shards, WorkResult};

use crate::connections::logins::{rights, set_user};

pub(crate) fn connect(url: &str) -> Connection {
    let connection = redis::Client::open(prefix::unrestricted(url))
        .and_then(|it| it.get_connection())
        .expect("it connects");
    connection.set_read_timeout(Some(CAP)).expect("a socket");
    connection
}

/// Checks that a write fails and names a failover. Returns the message.
#[track_caller]
pub(crate) fn names_failover(fence: &Fence, connection: &mut Connection, key: &str) -> String {
    let error = fence.exec(connection, &[key], pipe().set(key, "lost")).expect_err("not the primary");
    assert!(error.kind() == ErrorKind::Transient && error.to_string().contains("failover"), "{error}");
    error.to_string()
}

#[test]
fn replies_are_those_of_a_pipeline_under_the_documented_acl() {
    let server = Server::start();
    set_user(&server, "svc", &[&rights()[..], &["~data:*"]].concat());
    let url = server.url().replace("//", "//svc:svc@");
    let elector = long_lease(&url, "replies").start().expect("good options");
    let (term, mut connection) = (leads(&elector), connect(&url));
    let bytes = b"\0\xff') --\r\n".to_vec();
    let mut commands = pipe();
    commands.set("data:a", &bytes).ignore().get("data:none").get("data:a").del("data:a");
    for fence in [Fence::by_lease(&term), Fence::by_key(&term, "data:fence")] {
        for commands in [&commands, commands.clone().atomic()] {
            let replies: (Option<String>, Vec<u8>, u8) =
                fence.query(&mut connection, &["data:a", "data:none"], commands).expect("it leads");
            assert_eq!(replies, (None, bytes.clone(), 1));
        }
    }
}

#[test]
fn a_leader_that_has_not_noticed_its_loss_writes_nothing_and_steps_down() {
    let server = Server::start();
    let mut connection = connect(&server.url());
    for (group, loss) in [
        ("expired", "redis.call('DEL', KEYS[1])"),
        ("go", "redis.call('SET', KEYS[1], 'GO')"),
        ("later-term", "redis.call('HINCRBY', KEYS[2], 'token', 1)"),
        ("parked", "redis.call('SET', KEYS[1], 'hold/x') redis.call('HSET', KEYS[2], 'holder', 'hold/x')"),
    ] {
        let elector = long_lease(&server.url(), group).start().expect("good options");
        let term = leads(&elector);
        server.command(&["EVAL", loss, "2", elector.key(), &term_of(elector.key())]);
        let result = Fence::by_lease(&term).exec(&mut connection, &["data"], pipe().set("data", 1));
        let error = result.expect_err(group);
        assert!(error.kind() == ErrorKind::NotLeading && error.to_string().contains("failover"), "{error}");
        assert_eq!(server.command(&["EXISTS", "data"]), Reply::Int(0));
        assert!(term.lost().recv_timeout(CAP).is_err_and(|error| error.is_disconnected()), "{group}");
    }
}

#[test]
fn a_key_admits_a_term_until_a_later_one_has_passed() {
    let server = Server::start();
    let mut connection = connect(&server.url());
    let [old, new] = [9, 10].map(|token| Fence::by_key(&Leadership::for_test(token), "fence"));
    old.exec(&mut connection, &["data"], pipe().set("data", "early")).expect("the highest so far");
    new.exec(&mut connection, &[], &pipe()).expect("an empty write raises the fence");
    let late = old.exec(&mut connection, &["data"], pipe().set("data", "late"));
    assert_eq!(late.expect_err("stale").kind(), ErrorKind::NotLeading);
    assert_eq!(server.command(&["GET", "data"]).text(), "early");
}

#[test]
fn errors_say_what_is_wrong_and_leave_the_term_alone() {
    let mut server = Server::start();
    let (term, mut connection) = (Leadership::for_test(1), connect(&server.url()));
    let fence = Fence::by_key(&term, "fence");
    server.command(&["SET", "text", "precious"]);
    fence.exec(&mut connection, &["list"], pipe().rpush("list", vec![0; 6998])).expect("the longest command");
    for (fence, commands, message) in [
        (&fence, pipe().set("data", 1).rpush("list", vec![0; 6999]), "7001 arguments"),
        (&fence, pipe().rpush("text", 1).set("data", 1), "WRONGTYPE"),
        (&Fence::by_key(&term, "text"), pipe().set("data", 1), "a key of its own"),
        (&Fence::by_lease(&term), pipe().set("data", 1).rpush("list", vec![0; 6999]), "7001 arguments"),
        (&Fence::by_lease(&term), pipe().rpush("text", 1), "WRONGTYPE"),
    ] {
        let error = fence.exec(&mut connection, &["data", "list", "text"], commands).expect_err(message);
        assert!(error.kind() == ErrorKind::Permanent && error.to_string().contains(message), "{error}");
    }
    let error = fence.query::<(u8,)>(&mut connection, &["text"], pipe().get("text")).expect_err("no number");
    assert_eq!(error.kind(), ErrorKind::Permanent, "{error}");
    assert_eq!(server.command(&["EXISTS", "data"]), Reply::Int(0));
    assert_eq!(server.command(&["GET", "text"]).text(), "precious");
    server.kill();
    assert_eq!(
        fence.exec(&mut connection, &[], &pipe()).expect_err("it is down").kind(),
        ErrorKind::Transient
    );
    assert!(term.is_valid());
}

#[test]
fn work_saves_a_checkpoint_during_a_handover_but_not_after_it() {
    let server = Server::start();
    let mut connection = connect(&server.url());
    let elector = long_lease(&server.url(), "checkpoint").start().expect("good options");
    let term = leads(&elector);
    let fences = [Fence::by_lease(&term), Fence::by_key(&term, "fence")];
    let mut save =
        || fences.each_ref().map(|it| it.exec(&mut connection, &["n"], pipe().incr("n", 1)).is_ok());
    let ended = elector.run(|term| {
        elector.stop()?;
        assert!(term.lost().recv_timeout(CAP).is_err_and(|error| error.is_disconnected()));
        assert_eq!(save(), [true; 2]);
        Ok(())
    });
    ended.expect("a clean stop");
    assert_eq!(save(), [false; 2]);
    assert_eq!(server.command(&["GET", "n"]).text(), "2");
}

#[test]
fn a_guard_lets_a_checkpoint_through_until_it_is_dropped() {
    let server = Server::start();
    let mut connection = connect(&server.url());
    let builders =
        [long_lease(&server.url(), "guarded"), Elector::builder(MemoryStore::new(), "guarded").ttl(LONG)];
    let electors = builders.map(|it| it.start().expect("good options"));
    for term in electors.iter().map(leads).chain([Leadership::for_test(1)]) {
        let guard = term.hold_release().expect("it leads");
        let mut save = || {
            Fence::by_lease(&term).exec(&mut connection, &["n"], pipe().incr("n", 1)).map_err(|it| it.kind())
        };
        term.step_down();
        assert!(term.lost().recv_timeout(CAP).is_err_and(|error| error.is_disconnected()));
        term.step_down();
        assert_eq!(save(), Ok(()));
        drop(guard);
        assert_eq!(save(), Err(ErrorKind::NotLeading));
    }
}

#[test]
fn a_checkpoint_is_refused_by_a_server_whose_lease_has_missed_a_renewal() {
    let (server, stale) = (Server::start(), Server::start());
    let elector = long_lease(&server.url(), "stale").start().expect("good options");
    let term = leads(&elector);
    let _guard = term.hold_release().expect("it leads");
    term.step_down();
    assert!(term.lost().recv_timeout(CAP).is_err_and(|error| error.is_disconnected()));
    let (token, term_key) = (term.token().to_string(), term_of(elector.key()));
    stale.command(&["SET", elector.key(), elector.id(), "PX", &(LONG / 2).as_millis().to_string()]);
    stale.command(&["HSET", &term_key, "token", &token, "holder", elector.id()]);
    names_failover(&Fence::by_lease(&term), &mut connect(&stale.url()), "n");
}

#[test]
fn a_replica_names_the_failover_and_does_not_end_the_term() {
    let (server, empty, replica) = (Server::start(), Server::start(), Server::start());
    replica.command(&["REPLICAOF", "127.0.0.1", &empty.port().to_string()]);
    let elector = long_lease(&server.url(), "replica").start().expect("good options");
    let term = leads(&elector);
    for hdel in ["+hdel", "-hdel"] {
        replica.command(&["ACL", "SETUSER", "default", hdel]);
        for fence in [Fence::by_lease(&term), Fence::by_key(&term, "fence")] {
            names_failover(&fence, &mut connect(&replica.url()), "n");
        }
    }
    elector.current_leader().expect("it has handled any request to step down");
    assert!(term.is_valid());
}

#[test]
fn only_a_database_that_never_had_the_lease_suggests_a_fence_by_key() {
    let server = Server::start();
    let elector = long_lease(&server.url(), "elsewhere").start().expect("good options");
    let fence = Fence::by_lease(&leads(&elector));
    let mut other = connect(&format!("redis://{}/1?ephemeral=true", server.address()));
    assert!(names_failover(&fence, &mut other, "n").contains("Fence::by_key"));
    // An old primary, as a term that began after the failover finds it.
    redis::cmd("HSET").arg(term_of(elector.key())).arg("token").arg(1).exec(&mut other).expect("it runs");
    assert!(!names_failover(&fence, &mut other, "n").contains("Fence::by_key"));
}

#[test]
fn a_leader_steps_down_if_its_elector_cannot_refute_the_rejection() {
    let (server, other) = (Server::start(), Server::start());
    let (proxy, mut connection) = (Proxy::to(&server), connect(&other.url()));
    for (group, is_cut_off) in [("later-term", false), ("cut-off", true)] {
        let elector = long_lease(&proxy.url(), group).start().expect("good options");
        let term = leads(&elector);
        if is_cut_off {
            proxy.hold();
        } else {
            other.command(&["HSET", &term_of(elector.key()), "token", &(term.token() + 1).to_string()]);
        }
        let result = Fence::by_lease(&term).exec(&mut connection, &["n"], pipe().set("n", 1));
        assert_eq!(result.expect_err(group).kind(), ErrorKind::NotLeading);
        assert!(term.lost().recv_timeout(CAP).is_err_and(|error| error.is_disconnected()), "{group}");
        proxy.pass();
    }
}

#[test]
fn a_write_that_is_slower_than_the_safety_margin_runs_once() {
    let server = Server::start();
    let elector = builder(&server.url(), "slow").ttl(SAFE_TTL).safety_margin(100 * MS);
    let elector = elector.start().expect("good options");
    let (fence, proxy) = (Fence::by_lease(&leads(&elector)), Proxy::to(&server));
    let mut connection = connect(&proxy.url());
    proxy.hold();
    thread::scope(|scope| {
        let write = scope.spawn(|| fence.query(&mut connection, &["n"], pipe().incr("n", 1)));
        thread::sleep(300 * MS);
        proxy.pass();
        assert_eq!(write.join().expect("no panic").map_err(|error| error.to_string()), Ok((1,)));
    });
}

#[test]
fn a_fence_by_lease_needs_no_permission_for_pttl() {
    let server = Server::start();
    set_user(&server, "app", &["~*", "+eval", "+get", "+hmget", "+set"]);
    let elector = long_lease(&server.url(), "minimal").start().expect("good options");
    let mut connection = connect(&server.url().replace("//", "//app:app@"));
    Fence::by_lease(&leads(&elector)).exec(&mut connection, &["n"], pipe().set("n", 1)).expect("it leads");
}

#[test]
fn leader_work_on_a_cluster_writes_under_its_own_hash_tag() {
    let node = Server::with(&["--cluster-enabled", "yes"]);
    join(&[(&node, node.port())]);
    let (cluster, url) = (node.cluster_url(), node.url());
    let (sender, results) = crossbeam_channel::unbounded();
    let work = move |name: &str, term: Leadership| -> WorkResult {
        let write = |key: &str| Fence::by_lease(&term).exec(&mut connect(&url), &[key], pipe().set(key, 1));
        sender.send((write(&format!("{{{}}}:{name}", term.hash_tag())), write("untagged")))?;
        Ok(term.sleep(LONG)?)
    };
    let shards = Shards::builder(store_at(&cluster), "feeds", ["{a}"]).ttl(LONG).lead(work.clone());
    let shards = shards.start().expect("good options");
    let elector = long_lease(&cluster, "job").lead(move |term| work("n", term));
    let elector = elector.start().expect("good options");
    for _ in 0..2 {
        let (tagged, untagged) = results.recv_timeout(CAP).expect("the work runs");
        tagged.expect("the lease's slot");
        let error = untagged.expect_err("another slot");
        assert!(error.to_string().contains("Leadership::hash_tag"), "{error}");
    }
    for key in [format!("{{{}}}:{{a}}", shards.hash_tag()), format!("{{{}}}:n", elector.key())] {
        assert_eq!(node.command(&["GET", &key]).text(), "1");
    }
}

#[test]
fn a_term_made_for_a_test_writes_until_it_steps_down() {
    let server = Server::start();
    let (term, mut connection) = (Leadership::for_test(1), connect(&server.url()));
    let (fence, mut count) = (Fence::by_lease(&term), pipe());
    count.incr("n", 1).ignore().get("n");
    fence.exec(&mut connection, &[], &pipe()).expect("an empty write");
    for (commands, expected) in [(&count, 1), (count.clone().atomic(), 2)] {
        assert_eq!(fence.query::<(u8,)>(&mut connection, &["n"], commands).expect("it leads"), (expected,));
    }
    term.step_down();
    let error = fence.exec(&mut connection, &["n"], &count).expect_err("the term has ended");
    assert_eq!(error.kind(), ErrorKind::NotLeading);
    assert_eq!(server.command(&["GET", "n"]).text(), "2");
    assert_eq!(server.command(&["DBSIZE"]), Reply::Int(1), "the fence stores nothing");
}

#[test]
fn a_term_from_a_memory_store_writes_until_it_loses_its_lease() {
    let (server, store) = (Server::start(), MemoryStore::with_manual_clock());
    let mut connection = connect(&server.url());
    let elector = Elector::builder(store.clone(), "job").ttl(LONG).start().expect("good options");
    let shards = Shards::builder(store.clone(), "feeds", ["a"]).ttl(LONG).start().expect("good options");
    let terms = [leads(&elector), eventually(CAP, || shards.held().into_values().next().ok_or("no shard"))];
    let mut write = |term| Fence::by_lease(term).exec(&mut connection, &["n"], pipe().incr("n", 1));
    terms.iter().for_each(|term| write(term).expect("it leads"));
    store.advance(2 * LONG);
    for term in &terms {
        assert_eq!(write(term).expect_err("the lease has expired").kind(), ErrorKind::NotLeading);
    }
    assert_eq!(server.command(&["GET", "n"]).text(), "2");
}

#[test]
fn a_fence_key_has_no_expiry_and_a_write_restores_it_after_a_deletion() {
    let server = Server::start();
    let mut connection = connect(&server.url());
    let [old, new] = [9, 10].map(|token| Fence::by_key(&Leadership::for_test(token), "fence"));
    new.exec(&mut connection, &[], &pipe()).expect("the highest so far");
    assert_eq!(server.command(&["PTTL", "fence"]), Reply::Int(-1));

    server.command(&["DEL", "fence"]);
    old.exec(&mut connection, &[], &pipe()).expect("the fence has lost its token");
    new.exec(&mut connection, &[], &pipe()).expect("the highest so far");
    assert_eq!(old.exec(&mut connection, &[], &pipe()).expect_err("stale").kind(), ErrorKind::NotLeading);
}

/// A connection on which every call times out.
struct LostReplies {
    calls: u32,
}

impl ConnectionLike for LostReplies {
    fn req_packed_command(&mut self, _: &[u8]) -> RedisResult<Value> {
        self.calls += 1;
        Err(io::Error::from(io::ErrorKind::TimedOut).into())
    }

    fn req_packed_commands(&mut self, sent: &[u8], _: usize, _: usize) -> RedisResult<Vec<Value>> {
        Ok(vec![self.req_packed_command(sent)?])
    }

    fn get_db(&self) -> i64 {
        0
    }

    fn check_connection(&mut self) -> bool {
        true
    }

    fn is_open(&self) -> bool {
        true
    }
}

#[test]
fn a_write_whose_reply_is_lost_is_not_repeated() {
    let server = Server::start();
    let elector = long_lease(&server.url(), "lost").start().expect("good options");
    let term = leads(&elector);
    for fence in [Fence::by_lease(&term), Fence::by_key(&term, "fence")] {
        let mut connection = LostReplies { calls: 0 };
        let error = fence.exec(&mut connection, &["n"], pipe().incr("n", 1)).expect_err("no reply");
        assert_eq!((error.kind(), connection.calls), (ErrorKind::Transient, 1));
    }
}
