//! Metadata and observers on a real server.

use harness::electors::{LONG, MS, builder, expect_listeners, holder, leads, long_lease, store_at, term_of};
use harness::go::GoInstance;
use harness::procfs::our_threads;
use harness::{CAP, Proxy, Server, eventually, in_own_process, prefix};
use taskrunner::election::{Strict, inspect};

/// The permissions that the last release documents for an election.
pub(crate) const RELEASED: &str =
    "+eval +get +set +del +pttl +pexpire +hset +hdel +hmget +time +publish +subscribe";

/// Creates a user who may run these commands on the election's keys, and returns its URL.
pub(crate) fn login(server: &Server, user: &str, commands: &str) -> String {
    let keys = prefix::acl("~taskrunner:leader:* ~{taskrunner:leader:* &taskrunner:leader:*");
    let line = format!("ACL SETUSER {user} on >secret resetchannels -@all {keys} {commands}");
    assert_eq!(server.command(&Vec::from_iter(line.split(' '))).text(), "OK");
    format!("redis://{user}:secret@{}?ephemeral=true", server.address())
}

#[test]
fn metadata_reaches_a_read_only_observer_and_is_never_attributed_to_a_later_leader() {
    let server = Server::start();
    let (url, mut admin) = (login(&server, "leases", RELEASED), server.admin());
    let read_only = login(&server, "reader", "+eval +get +pttl +hmget +subscribe");
    let observer = builder(&read_only, "api").wait(20 * MS).observe().expect("valid options");
    let metadata_of = |id: &str| {
        eventually(CAP, || {
            observer.leader().filter(|it| it.id == id).ok_or_else(|| observer.status().last_error)
        })
        .metadata
    };
    let text = "{\"address\": \"größe:80\"}\n\0";
    let first = long_lease(&url, "api").metadata(text).start().expect("valid options");
    let (token, key) = (leads(&first).token(), first.key());
    assert_eq!(metadata_of(first.id()).as_deref(), Some(text));
    assert_eq!(holder(&mut admin, key).as_deref(), Some(first.id()), "Go compares the whole value");
    first.stop().expect("a clean stop");

    let mut go = GoInstance::new(server.admin(), key, "go", LONG);
    assert!(go.acquire());
    assert_eq!(metadata_of("go"), None);
    assert!(go.release());

    // The stored metadata is that of an earlier term.
    admin.command(&["HSET", &term_of(key), "holder", "other", "token", &(token + 1).to_string()]);
    admin.command(&["SET", key, "other", "PX", "120000"]);
    assert_eq!(metadata_of("other"), None);
    admin.command(&["DEL", key]);

    let plain = long_lease(&url, "api").start().expect("valid options");
    assert_eq!(metadata_of(plain.id()), None);
}

#[test]
fn a_strict_leader_publishes_metadata_too() {
    let server = Server::start();
    let strict = builder(&server.url(), "api").ttl(300 * MS).wait(50 * MS).strict(Strict::replicas(0));
    let _leader = strict.metadata("one:80").start().expect("valid options");
    let store = store_at(&server.url());
    let leader = eventually(CAP, || inspect(&store, "api").expect("it answers").leader.ok_or(()));
    assert_eq!(leader.metadata.as_deref(), Some("one:80"));
}

#[test]
#[cfg(target_os = "linux")]
fn a_plain_elector_has_three_threads_two_connections_and_one_script_per_operation() {
    in_own_process(|| {
        let server = Server::start();
        let (proxy, mut admin) = (Proxy::to(&server), server.admin());
        let elector = long_lease(&proxy.url(), "api").ttl(100 * LONG).start().expect("valid options");
        leads(&elector);
        expect_listeners(&mut admin, elector.key(), 1);
        assert_eq!(our_threads(), ["tr-driver", "tr-io", "tr-releases"]);
        elector.stop().expect("a clean stop");
        assert_eq!((proxy.traffic().connections, admin.scripts()), (2, 2));
        assert_eq!(admin.command(&["HEXISTS", &term_of(elector.key()), "metadata_by"]).int(), 0);
    });
}
