//! The helpers that need a test server, and therefore Unix.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use taskrunner::election::{Builder, Elector};

use super::super::{Admin, CAP, Proxy, Reply, Server, eventually, wait_until};
use super::{key_of, store_at, term_of};
use crate::unique_group;

/// Makes a leader renew at once: it verifies its lease when it loses its subscription. Waits until the group has this
/// many subscriptions, and closes all that the server has. Another early renewal in the term takes a tenth of the ttl.
#[track_caller]
pub fn prompt_renewal(admin: &mut Admin, key: &str, listeners: i64) {
    expect_listeners(admin, key, listeners);
    admin.command(&["CLIENT", "KILL", "TYPE", "pubsub"]);
}

/// Makes the only elector of a group renew at once, and waits until that has succeeded.
#[track_caller]
pub fn renews_now(admin: &mut Admin, leader: &Elector) {
    let before = leader.status().counters.renewals;
    prompt_renewal(admin, leader.key(), 1);
    wait_until(|| leader.status().counters.renewals > before);
}

/// Makes the only elector of a group, which follows a foreign holder, send an attempt that the proxy holds. Then deletes
/// the lease, so that the attempt wins once it is forwarded.
#[track_caller]
pub fn hold_winning_attempt(admin: &mut Admin, key: &str, proxy: &Proxy) {
    expect_listeners(admin, key, 1);
    proxy.hold_requests();
    notify(admin, key);
    proxy.wait_for_held_script();
    admin.command(&["DEL", key]);
}

/// Publishes the release of a term that never was. Every follower makes an attempt.
pub fn notify(admin: &mut Admin, key: &str) {
    admin.command(&["PUBLISH", &format!("{key}:wake"), "1"]);
}

/// A group that has had a term, so that it gets a leader at once without an ephemeral URL.
pub fn known_group(admin: &mut Admin, name: &str) -> String {
    let group = unique_group(name);
    admin.command(&["HSET", &term_of(&key_of(&group)), "token", "1"]);
    group
}

/// Lets the lease end in a moment. Returns when, in µs of the server's clock.
pub fn expire_soon(admin: &mut Admin, key: &str) -> u64 {
    let time = admin.command(&["TIME"]);
    let [seconds, micros] = [0, 1].map(|at| time.list()[at].text().parse::<u64>().expect("a number"));
    let end_ms = seconds * 1000 + micros / 1000 + 200;
    assert_eq!(end_lease_at(admin, key, end_ms), 1, "there is a lease");
    end_ms * 1000
}

/// Ends the lease as if it had expired. If it were only deleted, it would be parked, and its leader would put it back.
pub fn expire(admin: &mut Admin, key: &str) {
    end_lease_at(admin, key, 1);
}

/// Moves the lease's end, and the record's copy of it. Returns 1 if there was a lease.
fn end_lease_at(admin: &mut Admin, key: &str, unix_ms: u64) -> i64 {
    const SCRIPT: &str = "redis.call('HSET', KEYS[2], 'until', ARGV[1])
        redis.call('HDEL', KEYS[2], 'lost_at')
        return redis.call('PEXPIREAT', KEYS[1], ARGV[1])";
    // A shard's lease has a hash tag already.
    let term = if key.contains("}:shard:") { format!("{key}:term") } else { term_of(key) };
    admin.command(&["EVAL", SCRIPT, "2", key, &term, &unix_ms.to_string()]).int()
}

/// The number in a field of the term key.
pub fn term_field(admin: &mut Admin, key: &str, field: &str) -> u64 {
    let value = admin.command(&["HGET", &term_of(key), field]);
    value.text().parse().expect("a number")
}

/// The holder of the lease, according to the server.
pub fn holder(admin: &mut Admin, key: &str) -> Option<String> {
    match admin.command(&["GET", key]) {
        Reply::Nil => None,
        reply => Some(reply.text().to_owned()),
    }
}

/// When the lease ends, in µs of the server's clock; `None` if there is no lease or if it has no expiry.
pub fn lease_end_us(admin: &mut Admin, key: &str) -> Option<u64> {
    // For Redis before 7.0. The clock does not advance while a script runs.
    const LEASE_END: &str = "local left, now = redis.call('PTTL', KEYS[1]), redis.call('TIME')
        return left < 0 and left or now[1] * 1000 + math.floor(now[2] / 1000) + left";
    let end = match admin.command(&["PEXPIRETIME", key]) {
        Reply::Error(_) => admin.command(&["EVAL", LEASE_END, "1", key]),
        end => end,
    };
    u64::try_from(end.int()).ok().map(|ms| ms * 1000)
}

/// Waits until the lease ends later than `end_us`, that is, until Redis has executed a renewal. Returns the new end.
#[track_caller]
pub fn renewed_after(admin: &mut Admin, key: &str, end_us: u64) -> u64 {
    // Two readings of the same end can differ by a millisecond. A renewal adds far more.
    const SAME: u64 = 5_000;
    eventually(CAP, || match lease_end_us(admin, key) {
        Some(end) if end > end_us + SAME => Ok(end),
        other => Err(other),
    })
}

/// Waits until this many connections listen for release notifications of the group.
#[track_caller]
pub fn expect_listeners(admin: &mut Admin, key: &str, count: i64) {
    let channel = format!("{key}:wake");
    eventually(CAP, || match admin.command(&["PUBSUB", "NUMSUB", &channel]).list()[1].int() {
        listeners if listeners == count => Ok(()),
        listeners => Err(listeners),
    });
}

/// Waits until a follower has no attempt left to make for its subscription. It must be subscribed and have no jitter.
/// This costs it one notification.
#[track_caller]
pub fn settles(admin: &mut Admin, follower: &Elector) {
    let before = follower.status().counters.notifications;
    notify(admin, follower.key());
    wait_until(|| follower.status().counters.notifications > before);
    // Requests are answered in order. One attempt may be in flight, and one more may follow it.
    for _ in 0..2 {
        follower.current_leader().expect("the server answers");
    }
}

/// A host name that can move to another server, as in a failover.
#[derive(Clone)]
pub struct Name {
    address: Arc<Mutex<SocketAddr>>,
    url: &'static str,
}

impl Name {
    pub fn of(server: &Server) -> Self {
        Self { address: Arc::new(Mutex::new(server.address())), url: "redis://leases.test?ephemeral=true" }
    }

    /// The same name in a URL with default options.
    pub fn plain(self) -> Self {
        Self { url: "redis://leases.test", ..self }
    }

    pub fn move_to(&self, server: &Server) {
        *self.address.lock().expect("no panic") = server.address();
    }

    pub fn builder(&self, group: &str) -> Builder {
        let address = Arc::clone(&self.address);
        let store = store_at(self.url);
        let resolve = move |_: &str, _: u16| Ok(vec![*address.lock().expect("no panic")]);
        Elector::builder(store.with_resolver(resolve), group)
    }
}

/// Waits until the lease was renewed after this call began.
#[track_caller]
pub fn wait_for_renewal(admin: &mut Admin, key: &str) {
    let end_us = lease_end_us(admin, key).unwrap_or_default();
    renewed_after(admin, key, end_us);
}

/// Lets a plain elector that leads stand in for a task runner, which would otherwise be refused in its group.
pub fn pose_as_runner(server: &crate::Server, leader: &Elector) {
    server.command(&["HSET", &term_of(leader.key()), "kind", "queue"]);
}
