//! A leader's write is held up after its check, until another instance leads.

use std::thread;

use harness::electors::{MS, builder, leads, long_lease};
use harness::{CAP, Proxy, Server, rounds};
use redis::{Connection, ConnectionLike, RedisResult, Value, pipe};
use taskrunner::election::{ErrorKind, Fence, Leadership, RenewErrorPolicy};

/// Groups that play their rounds at the same time, since a round mostly waits for a lease to expire.
const LANES: usize = 10;

/// A connection that calls `pause` before it sends a command.
struct Paused<F> {
    connection: Connection,
    pause: F,
}

impl<F: FnMut()> ConnectionLike for Paused<F> {
    fn req_packed_command(&mut self, command: &[u8]) -> RedisResult<Value> {
        (self.pause)();
        self.connection.req_packed_command(command)
    }

    fn req_packed_commands(
        &mut self,
        commands: &[u8],
        offset: usize,
        count: usize,
    ) -> RedisResult<Vec<Value>> {
        (self.pause)();
        self.connection.req_packed_commands(commands, offset, count)
    }

    fn get_db(&self) -> i64 {
        self.connection.get_db()
    }

    fn check_connection(&mut self) -> bool {
        self.connection.check_connection()
    }

    fn is_open(&self) -> bool {
        self.connection.is_open()
    }
}

fn connect(server: &Server) -> Connection {
    let connection =
        redis::Client::open(server.url()).and_then(|it| it.get_connection()).expect("it connects");
    connection.set_read_timeout(Some(CAP)).expect("a socket");
    connection
}

/// Plays one round. With `elsewhere`, the data is on that server and the successor writes before the old leader does.
/// Returns false if a stall of the machine ended the term before the write began.
fn round(leases: &Server, elsewhere: Option<&Server>, group: &str) -> bool {
    let data = elsewhere.unwrap_or(leases);
    let write = |term: &Leadership, connection: &mut dyn ConnectionLike, text: &str| {
        let fence = match elsewhere {
            Some(_) => Fence::by_key(term, format!("{group}:fence")),
            None => Fence::by_lease(term),
        };
        fence.exec(connection, &[group], pipe().rpush(group, text))
    };
    let proxy = Proxy::to(leases);
    let old = builder(&proxy.url(), group).ttl(300 * MS).renew_error(RenewErrorPolicy::Retry);
    let old = old.start().expect("good options");
    let mut successor = None;
    let pause = || {
        proxy.hold();
        let new = successor.insert(long_lease(&leases.url(), group).start().expect("good options"));
        let term = leads(new);
        if elsewhere.is_some() {
            write(&term, &mut connect(data), "current").expect("the successor writes");
        }
        proxy.pass();
    };
    let stale = write(&leads(&old), &mut Paused { connection: connect(data), pause }, "stale");
    assert_eq!(stale.expect_err("the term has ended").kind(), ErrorKind::NotLeading);
    drop(old);
    let Some(new) = successor else { return false };
    if elsewhere.is_none() {
        write(&leads(&new), &mut connect(data), "current").expect("the successor writes");
    }
    true
}

fn no_stale_write_lands(leases: &Server, elsewhere: Option<&Server>) {
    let per_lane = rounds(500, 50) / LANES;
    thread::scope(|scope| {
        for lane in 0..LANES {
            scope.spawn(move || {
                let group = format!("fenced-{lane}");
                let played =
                    (0..2 * per_lane).filter(|_| round(leases, elsewhere, &group)).take(per_lane).count();
                assert_eq!(played, per_lane);
                let written = elsewhere.unwrap_or(leases).command(&["LRANGE", &group, "0", "-1"]);
                let written: Vec<_> = written.list().iter().map(|it| it.text()).collect();
                assert_eq!(written, vec!["current"; per_lane]);
            });
        }
    });
}

#[test]
fn beside_the_lease_no_write_lands_once_another_instance_leads() {
    no_stale_write_lands(&Server::start(), None);
}

#[test]
fn on_another_server_no_write_lands_after_the_successors_first() {
    no_stale_write_lands(&Server::start(), Some(&Server::start()));
}
