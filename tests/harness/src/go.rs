//! The commands of the Go implementation.

use std::time::Duration;

use taskrunner::election::Elector;

use super::{Admin, Reply};

/// Sends what a worker of the Go implementation sends once every reclaim delay: it claims the oldest entries that
/// have been idle for that long. Returns the id of each, and how often it was delivered before.
#[track_caller]
pub fn go_reclaims(
    connection: &mut Admin,
    stream: &str,
    group: &str,
    reclaim_delay: Duration,
) -> Vec<(String, i64)> {
    let idle = reclaim_delay.as_millis().to_string();
    let pending = connection.command(&["XPENDING", stream, group, "IDLE", &idle, "-", "+", "10"]);
    let mut claimed = Vec::new();
    for entry in pending.list() {
        let (id, count) = (entry.list()[0].text(), entry.list()[3].int());
        let claim = connection.command(&["XCLAIM", stream, group, "go_host_1", &idle, id]);
        if !claim.list().is_empty() {
            claimed.push((id.to_owned(), count));
        }
    }
    claimed
}

pub const GO_RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) else return 0 end";

/// The Go implementation's renewal. Like its release, it checks the lease's value and nothing else.
pub const GO_RENEW: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('PEXPIRE', KEYS[1], ARGV[2]) else return 0 end";

/// An instance of the Go implementation. It knows the lease key, but neither the term key nor release notifications.
pub struct GoInstance {
    pub connection: Admin,
    pub key: String,
    pub id: &'static str,
    pub ttl: Duration,
}

impl GoInstance {
    pub fn new(connection: Admin, key: &str, id: &'static str, ttl: Duration) -> Self {
        Self { connection, key: key.to_owned(), id, ttl }
    }

    #[track_caller]
    pub fn acquire(&mut self) -> bool {
        let ttl = self.ttl.as_millis().to_string();
        match self.connection.command(&["SET", &self.key, self.id, "NX", "PX", &ttl]) {
            Reply::Nil => false,
            reply => reply.text() == "OK",
        }
    }

    #[track_caller]
    pub fn renew(&mut self) -> bool {
        let ttl = self.ttl.as_millis().to_string();
        self.connection.command(&["EVAL", GO_RENEW, "1", &self.key, self.id, &ttl]).int() == 1
    }

    #[track_caller]
    pub fn release(&mut self) -> bool {
        self.connection.command(&["EVAL", GO_RELEASE, "1", &self.key, self.id]).int() == 1
    }
}

/// Checks that two Go instances can elect a leader and hand over on a server on which `elector` cannot lead.
#[track_caller]
pub fn others_elect(elector: &Elector, connect: impl Fn() -> Admin) {
    let [mut one, mut two] =
        ["one", "two"].map(|id| GoInstance::new(connect(), elector.key(), id, Duration::from_secs(60)));
    assert!(one.acquire() && !two.acquire());
    assert!(one.renew() && !two.renew() && !two.release());
    assert!(!elector.is_leader());
    assert!(one.release() && two.acquire() && !one.acquire() && two.release());
}
