//! A fence runs commands only for the current term.

use redis::{Connection, pipe};
use taskrunner::election::{ErrorKind, Fence, Leadership};

use crate::logins::{rights, set_user};
use crate::support::electors::{leads, long_lease, term_of};
use crate::support::{CAP, Reply, Server};

fn connect(url: &str) -> Connection {
    let connection = redis::Client::open(url).and_then(|it| it.get_connection()).expect("it connects");
    connection.set_read_timeout(Some(CAP)).expect("a socket");
    connection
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
        assert_eq!(result.expect_err(group).kind(), ErrorKind::NotLeading);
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
        (&Fence::by_lease(&term), pipe().set("data", 1), "use Fence::by_key"),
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
fn a_stale_replica_does_not_end_the_term() {
    let (server, empty, replica) = (Server::start(), Server::start(), Server::start());
    replica.command(&["REPLICAOF", "127.0.0.1", &empty.port().to_string()]);
    let elector = long_lease(&server.url(), "replica").start().expect("good options");
    let term = leads(&elector);
    let result = Fence::by_lease(&term).exec(&mut connect(&replica.url()), &["n"], pipe().set("n", 1));
    assert_eq!(result.expect_err("read-only").kind(), ErrorKind::Transient);
    assert!(term.is_valid());
}
